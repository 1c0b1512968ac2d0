"""Tests that Slurm's clients print the same output for FLURM and mixed federations as for two Slurm clusters."""

import pytest

from tests.support.accounting.sandbox import accounting_skip_reason
from tests.support.federation.scenarios import cluster_specs, golden_path, run_scenario
from tests.support.multi_cluster.sandbox import FLURM, NEWER, OLDER, MultiClusterSandbox
from tests.support.slurm.sandbox import MUNGE_KEY
from tests.thorough import thorough_only

pytestmark = thorough_only


@pytest.mark.parametrize(
    ("alpha", "controllers", "beta", "backend", "clients"),
    [
        (FLURM, 3, FLURM, "flurmdbd", OLDER),
        (FLURM, 1, FLURM, NEWER, NEWER),
        (FLURM, 3, OLDER, OLDER, OLDER),
        (OLDER, 1, FLURM, "flurmdbd", OLDER),
        (FLURM, 1, NEWER, "flurmdbd", NEWER),
        (NEWER, 1, FLURM, NEWER, NEWER),
    ],
)
def test_federation_matches_recorded_slurm_output(alpha, controllers, beta, backend, clients):
    if reason := accounting_skip_reason(NEWER):
        pytest.skip(reason)
    with MultiClusterSandbox(cluster_specs(alpha, beta, controllers), backend, clients) as sandbox:
        assert run_scenario("shared", sandbox) == golden_path("shared", clients).read_text()
        if alpha == FLURM:
            sandbox.check_output(
                "grep -q 'cannot deliver messages to a federation sibling' /mnt/cluster/alpha*.out.log"
            )


def test_slurmctld_with_stale_address_finds_active_leader():
    if reason := accounting_skip_reason(NEWER):
        pytest.skip(reason)
    synced = "scontrol show federation | grep -q 'Recv:Yes/Yes Synced:Yes'"
    with MultiClusterSandbox(cluster_specs(FLURM, OLDER), OLDER) as sandbox:
        sandbox.check_output("sacctmgr -i modify cluster alpha set features=near")
        sandbox.federate("both", "alpha", "beta")
        sandbox.wait_until(synced)
        sandbox.check_output(f"python -m tests.support.federation.stale_address {MUNGE_KEY}", host=True)
        sandbox.wait_until("scontrol -M beta show federation | grep -q alpha:127.0.0.1:6816")
        sandbox.check_output("""flurm eval --config /mnt/cluster/alpha.toml 'system.kill("flurm_line_2")'""", host=True)
        sandbox.wait_until("scontrol -M beta show federation | grep -q 'alpha:127.0.0.1:6817 .* Features:near '")
        sandbox.wait_until(synced)
