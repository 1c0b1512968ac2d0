"""A slurmctld whose connection breaks connects only when its sibling does, and may mistake what has got through."""

import time

import pytest

from tests.accounting.office import why_not
from tests.clusters.campus import FLURM, NEWER, OLDER, Campus
from tests.federation.story import members
from tests.thorough import thorough_only

pytestmark = thorough_only
FAR = "sbatch -o /dev/null --cluster-constraint=far --wrap 'echo ran >> {}'"
RESETS = "table inet cut { chain in { type filter hook input priority 0; tcp dport 6827 reject with tcp reset; }; }\n"
CONNECTS_AT = '__import__("threading").Timer({} - __import__("time").time(), system.kill, ["flurm_line_1"]).start()'


@pytest.fixture(params=[OLDER, NEWER])
def campus(request):
    if reason := why_not(NEWER):
        pytest.skip(reason)
    with Campus(members(request.param, FLURM), clients=request.param) as made:
        made.does("sacctmgr -i modify cluster beta set features=far")
        made.federate("both", "alpha", "beta")
        for name in made.members:
            made.until(f"scontrol -M {name} show federation | grep -q 'Recv:Yes/Yes Synced:Yes'")
        yield made


def runs_once(campus, name):
    campus.does(f"until test -s /mnt/alice/{name}; do sleep 0.2; done", timeout_s=90)
    assert campus.read(f"/mnt/alice/{name}") == "ran\n"


def test_a_job_arrives_that_was_sent_in_vain_in_the_second_in_which_the_sibling_is_back(campus):
    second = int(time.time()) + 5
    campus.write("/mnt/both", f"{CONNECTS_AT.format(second + 0.7)}\n")
    campus.write("/mnt/resets", RESETS)
    campus.does('flurm eval --config /mnt/cluster/beta.toml "$(cat /mnt/both)"', host=True)
    time.sleep(max(0, second - time.time()))
    campus.does("nft -f /mnt/resets", host=True)
    campus.does(FAR.format("first"), "alice")
    campus.does("sleep 0.1; nft delete table inet cut", host=True)
    runs_once(campus, "first")


def test_jobs_arrive_after_a_firewall_has_reset_the_connection_at_one_end(campus):
    campus.write("/mnt/resets", RESETS)
    campus.does("nft -f /mnt/resets", host=True)
    campus.does(FAR.format("first"), "alice")
    campus.does("sleep 1; nft delete table inet cut", host=True)
    runs_once(campus, "first")
