"""The two-node torchrun job of examples/training resumes after each kind of fault, and its runs never overlap.

The tests share one job, because starting PyTorch takes most of their CPU time. The home directory stays writable on a
host that is cut off, as it does with a separate storage network.
"""

import pytest

from tests.support.faults.training import Training, needs_torch, process_states
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_torch]
CHECKPOINT_INTERVAL = 10


@pytest.fixture(scope="module")
def training():
    with Network() as network:
        training = Training(network)
        yield training
        print(training.read("train-1.out"), training.controller.run("flurm why 1").stdout)


@pytest.fixture
def run(training):
    """The number of the current run, which has saved a checkpoint."""
    training.wait_for_nodes()
    number = int(training.field("RestartCnt"))
    training.wait_for_checkpoint(number)
    return number


def assert_resumes_after(training, run, state):
    training.wait_for_checkpoint(run + 1)
    writes = training.writes()
    runs = [write.run for write in writes]
    assert runs == sorted(runs), "two runs wrote at once"

    (resumed,) = training.reported_steps(run + 1, "starts after")
    reached = max(write.step for write in writes if (write.run, write.rank) == (run, 0))
    assert max(reached - CHECKPOINT_INTERVAL, *training.reported_steps(run, "saved")) <= resumed <= reached
    losses = {}
    for write in writes:
        assert losses.setdefault((write.step, write.rank), write.loss) == write.loss, "a repeated step differs"
    assert training.controller.check("sacct -nDXP -j 1 -o state").split()[run:] == [state, "RUNNING"]


@pytest.mark.parametrize("rank", [0, 1], ids=["batch host", "other node"])
def test_power_loss(training, run, rank):
    host = training.hosts()[rank]
    host.power_off()
    try:
        assert_resumes_after(training, run, "NODE_FAIL")
    finally:
        training.boot(host)


@pytest.mark.parametrize("rank", [0, 1], ids=["batch host", "other node"])
def test_reboot(training, run, rank):
    host = training.hosts()[rank]
    host.power_off()
    training.boot(host)
    assert_resumes_after(training, run, "NODE_FAIL")


def test_partition_in_which_the_old_run_could_keep_training(training, run):
    hosts, route = training.hosts(), f"blackhole {training.controller.address}"
    for host in hosts:
        host.check(f"ip route add {route}")
    training.wait_for_checkpoint(run + 1)
    states = [process_states(host) for host in hosts]
    for host in hosts:
        host.check(f"ip route delete {route}")
    assert states == [{"T"}, {"T"}]
    wait_until(lambda: not any(map(process_states, hosts)), TIMEOUT_S)
    assert_resumes_after(training, run, "NODE_FAIL")


def test_stopped_rank(training, run):
    host = training.hosts()[1]
    pid = int(host.check("pgrep -u alice -f -- '-u train.py'"))
    host.check(f"kill -STOP {pid}")
    assert_resumes_after(training, run, "FAILED")
    assert "DUE TO STALL" in training.read("train-1.out")
    assert not host.path(f"/proc/{pid}").exists()
