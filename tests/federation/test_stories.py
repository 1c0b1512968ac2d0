"""Slurm's own commands print of FLURM's federations, and of mixed ones, what they print of two real clusters."""

import pytest

from tests.accounting.office import why_not
from tests.clusters.campus import FLURM, NEWER, OLDER, Campus
from tests.federation.story import golden, members, play
from tests.thorough import thorough_only

pytestmark = thorough_only


@pytest.mark.parametrize(
    ("alpha", "controllers", "beta", "keeper", "clients"),
    [
        (FLURM, 3, FLURM, "flurmdbd", OLDER),
        (FLURM, 1, FLURM, NEWER, NEWER),
        (FLURM, 3, OLDER, OLDER, OLDER),
        (OLDER, 1, FLURM, "flurmdbd", OLDER),
        (FLURM, 1, NEWER, "flurmdbd", NEWER),
        (NEWER, 1, FLURM, NEWER, NEWER),
    ],
)
def test_a_federation_does_what_two_real_clusters_do(alpha, controllers, beta, keeper, clients):
    if reason := why_not(NEWER):
        pytest.skip(reason)
    with Campus(members(alpha, beta, controllers), keeper, clients) as campus:
        assert play("shared", campus) == golden("shared", clients).read_text()
        if alpha == FLURM:
            campus.does("grep -q 'letters wait for a sibling' /mnt/cluster/alpha*.out.log")
