"""Slurm's own commands print of FLURM's federations, and of mixed ones, what they print of two real clusters."""

import pytest

from tests.accounting.office import why_not
from tests.clusters.campus import FLURM, NEWER, OLDER, Campus
from tests.federation.story import golden, members, play
from tests.slurm.sandbox import MUNGE_KEY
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
            campus.does("grep -q 'cannot deliver messages to a federation sibling' /mnt/cluster/alpha*.out.log")


def test_a_slurmctld_that_has_the_address_of_an_earlier_leader_finds_the_one_in_charge():
    if reason := why_not(NEWER):
        pytest.skip(reason)
    synced = "scontrol show federation | grep -q 'Recv:Yes/Yes Synced:Yes'"
    with Campus(members(FLURM, OLDER), OLDER) as campus:
        campus.does("sacctmgr -i modify cluster alpha set features=near")
        campus.federate("both", "alpha", "beta")
        campus.until(synced)
        campus.does(f"python -m tests.federation.stale_address {MUNGE_KEY}", host=True)
        campus.until("scontrol -M beta show federation | grep -q alpha:127.0.0.1:6816")
        campus.does("""flurm eval --config /mnt/cluster/alpha.toml 'system.kill("flurm_line_2")'""", host=True)
        campus.until("scontrol -M beta show federation | grep -q 'alpha:127.0.0.1:6817 .* Features:near '")
        campus.until(synced)
