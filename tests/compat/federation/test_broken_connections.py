"""Tests of broken connections from a slurmctld sibling.

slurmctld reconnects only when its sibling does, and may be wrong about which messages were delivered.
"""

import time

import pytest

from tests.support.accounting.sandbox import accounting_skip_reason
from tests.support.federation.scenarios import cluster_specs
from tests.support.multi_cluster.sandbox import FLURM, NEWER, OLDER, MultiClusterSandbox
from tests.thorough import thorough_only

pytestmark = thorough_only
SUBMIT_TO_BETA = "sbatch -o /dev/null --cluster-constraint=far --wrap 'echo ran >> {}'"
RESET_RULES = (
    "table inet cut { chain in { type filter hook input priority 0; tcp dport 6827 reject with tcp reset; }; }\n"
)
RECONNECT_AT = '__import__("threading").Timer({} - __import__("time").time(), system.kill, ["flurm_line_1"]).start()'


@pytest.fixture(params=[OLDER, NEWER])
def sandbox(request):
    """Yield a synchronised federation in which alpha runs Slurm and beta runs FLURM."""
    if reason := accounting_skip_reason(NEWER):
        pytest.skip(reason)
    with MultiClusterSandbox(cluster_specs(request.param, FLURM), clients=request.param) as instance:
        instance.check_output("sacctmgr -i modify cluster beta set features=far")
        instance.federate("both", "alpha", "beta")
        for name in instance.members:
            instance.wait_until(f"scontrol -M {name} show federation | grep -q 'Recv:Yes/Yes Synced:Yes'")
        yield instance


def assert_runs_once(sandbox, name):
    sandbox.check_output(f"until test -s /mnt/alice/{name}; do sleep 0.2; done", timeout_s=90)
    assert sandbox.read(f"/mnt/alice/{name}") == "ran\n"


def test_job_arrives_if_send_failed_in_same_second_as_reconnect(sandbox):
    second = int(time.time()) + 5
    sandbox.write("/mnt/both", f"{RECONNECT_AT.format(second + 0.7)}\n")
    sandbox.write("/mnt/resets", RESET_RULES)
    sandbox.check_output('flurm eval --config /mnt/cluster/beta.toml "$(cat /mnt/both)"', host=True)
    time.sleep(max(0, second - time.time()))
    sandbox.check_output("nft -f /mnt/resets", host=True)
    sandbox.check_output(SUBMIT_TO_BETA.format("first"), "alice")
    sandbox.check_output("sleep 0.1; nft delete table inet cut", host=True)
    assert_runs_once(sandbox, "first")


def test_jobs_arrive_after_one_sided_connection_reset(sandbox):
    sandbox.write("/mnt/resets", RESET_RULES)
    sandbox.check_output("nft -f /mnt/resets", host=True)
    sandbox.check_output(SUBMIT_TO_BETA.format("first"), "alice")
    sandbox.check_output("sleep 1; nft delete table inet cut", host=True)
    assert_runs_once(sandbox, "first")
