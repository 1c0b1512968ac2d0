"""With the defaults of a joined cluster, two runs of a job never write at the same time."""

import pytest

from tests.support.hosts.network import TIMEOUT_S, Network
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = thorough_only
WRITER = "'while :; do echo ${SLURM_RESTART_COUNT:-0} >> runs; sleep 0.2; done'"


def runs_on(host):
    """Return the run number of each write so far, in order."""
    return host.run("cat runs", "alice").stdout.split()


@pytest.fixture
def lab():
    """Yield a controller and a node that it has set DOWN, on which job 1 still runs. Another node is free."""
    with Network(has_slurm=False) as network:
        controller, first, second = map(network.add, ("ctl", "n1", "n2"))
        join = controller.init().node
        first.check(join)
        controller.check(f"flurm submit {WRITER}", "alice")
        wait_until(lambda: runs_on(controller), TIMEOUT_S)
        second.check(join)
        first.check("ip link set eth0 down")
        controller.check("flurm scontrol update nodename=n1 state=down reason=unreachable")
        yield controller, first


def test_job_starts_again_after_its_node_has_ended_the_old_run(lab):
    controller, node = lab
    assert "n1 has not confirmed its end" in controller.check("flurm why 1", "alice")
    controller.check("flurm stop; flurm start")
    assert controller.check("flurm run echo other", "bob") == "other\n"
    assert set(runs_on(controller)) == {"0"}
    node.check("ip link set eth0 up")
    wait_until(lambda: runs_on(controller).count("1") > 5, 2 * TIMEOUT_S)
    assert (runs := runs_on(controller)) == sorted(runs)


def test_owner_restarts_the_job_with_the_command_that_why_gives(lab):
    controller, _ = lab
    command = controller.check("flurm why 1", "alice").split("`")[1]
    assert controller.run(command, "bob").exit == 1
    assert controller.check(command, "alice") == "Job 1 no longer waits for its previous run\n"
    wait_until(lambda: "1" in runs_on(controller), TIMEOUT_S)
    assert "is not waiting for a node" in controller.run(command, "alice").stderr


def test_job_with_retries_is_fenced_and_outlasts_the_stop_of_its_own_controller():
    with Network(has_slurm=False) as network:
        first, second, third = map(network.add, ("c1", "c2", "c3"))
        join = first.init("--with-node").controller
        second.check(join)
        third.check(join)
        first.check("flurm config set fence_lease=4")
        first.check(f"flurm submit --retries 1 {WRITER}", "alice")
        assert "--retries=1 --fence" in first.check("flurm show 1", "alice")
        wait_until(lambda: runs_on(first), TIMEOUT_S)
        first.check("flurm stop")
        writes = len(runs_on(first))
        wait_until(lambda: len(runs_on(first)) > writes + 40, TIMEOUT_S)  # That takes two leases.
        assert second.check("flurm squeue -h -O State,RestartCnt").split() == ["RUNNING", "0"]
        first.check("flurm leave --force")
        assert first.run("pgrep -f 'flurm[.]cli[.]flurmd'").exit == 1
