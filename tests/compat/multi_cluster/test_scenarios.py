"""Tests that Slurm's and FLURM's clients print the same multi-cluster output as in an all-Slurm setup."""

import pytest

from tests.support.multi_cluster import scenarios
from tests.support.multi_cluster.sandbox import FLURM, NEWER, OLDER, MultiClusterSandbox
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


@pytest.mark.keys("FederationParameters")
@pytest.mark.parametrize(
    ("name", "alpha", "beta", "backend", "clients"),
    [
        ("several", FLURM, FLURM, "flurmdbd", OLDER),
        ("several", NEWER, FLURM, NEWER, NEWER),
        ("several", FLURM, OLDER, "flurmdbd", FLURM),
        ("federated", NEWER, NEWER, "flurmdbd", NEWER),
        ("federated", OLDER, OLDER, "flurmdbd", FLURM),
        ("federated", FLURM, FLURM, "flurmdbd", FLURM),
    ],
)
def test_output_matches_recorded_slurm_output(name, alpha, beta, backend, clients):
    release = OLDER if clients == FLURM else clients
    with MultiClusterSandbox(scenarios.cluster_specs(alpha, beta), backend, clients) as sandbox:
        assert scenarios.run_scenario(name, sandbox, release) == scenarios.golden_path(name, release).read_text()
