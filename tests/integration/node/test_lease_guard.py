"""The guard of a fenced step, with real processes and a lease file that the test writes."""

import os
import signal
import time

import psutil
import pytest

from flurm.node import cgroups, processes, spool
from flurm.node.lease_files import LeaseFile, lease_clock_s
from flurm.node.lease_state import REVOKED, LeaseState, Verdict
from flurm.node.step_events import StepEnded, StepFailedToStart, StepStarted
from flurm.portable.processes import get_process_info
from flurm.slurm.launch.spec import StepKey
from tests.support.node.cgroup_tree import CAN_CREATE_CGROUPS, create_cgroup
from tests.support.node.harness import TIMEOUT_S, batch_spec
from tests.thorough import thorough_only

LEASE = "1.0.1"
EXPIRED = LeaseState(until_s=1.0)
SCRIPT = """
setsid -f sh -c 'trap "echo handled >> handled" TERM CONT HUP; sleep 1000 & echo $$ > pid; while :; do wait; done'
sleep 1000
"""


def wait_until(condition):
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)


def valid(**fields):
    return LeaseState(lease_clock_s() + 1000, **fields)


@pytest.fixture
def lease(node):
    with LeaseFile(node.spool, LEASE, create=True) as file:
        node.launcher.launch(batch_spec(1, SCRIPT, node.work, run={"lease": LEASE, "number": 0}))
        yield file
        file.write(REVOKED)
        wait_until(lambda: not node.launcher.running_steps())


@pytest.fixture
def frozen_pid(node, lease):
    """The PID of a frozen process that has left the step's session."""
    lease.write(valid())
    path = node.work / "pid"
    wait_until(lambda: path.exists() and path.read_text())
    lease.write(EXPIRED)
    pid = int(path.read_text())
    wait_until(lambda: get_process_info(pid).is_stopped)
    # A real lease never gets shorter. The stepd relies on this one until the guard has told it, and gone to sleep.
    guard = psutil.Process(spool.read_record(node.spool / StepKey(1).name, spool.STARTED)["session"])
    wait_until(lambda: guard.status() == psutil.STATUS_SLEEPING)
    return pid


def assert_killed_without_running(node, lease, pid):
    node.wait_for(StepEnded, 1)
    wait_until(lambda: processes.start_time(pid) is None and not lease.is_held())
    assert not (node.work / "handled").exists()
    assert node.output(1) == ""


def test_step_does_not_even_open_its_output_without_a_lease(node, lease):
    wait_until(lease.is_held)
    lease.write(REVOKED)
    assert node.wait_for(StepFailedToStart, 1).stage == "lease"
    assert not list(node.work.iterdir())


def test_renewal_thaws_the_step(lease, frozen_pid):
    lease.write(valid())
    wait_until(lambda: not get_process_info(frozen_pid).is_stopped)


def test_commands_do_not_thaw_a_step_whose_run_has_ended(node, lease, frozen_pid):
    node.launcher.signal(1, signal.SIGCONT)
    node.launcher.suspend(1)
    node.launcher.resume(1)
    node.launcher.terminate(1)
    lease.write(valid(is_ending=True))
    assert_killed_without_running(node, lease, frozen_pid)


@thorough_only
@pytest.mark.parametrize("victim", ["manager_pid", "session"], ids=["stepd", "guard"])
def test_step_is_killed_if_its_stepd_or_its_guard_dies_while_flurmd_is_down(node, lease, frozen_pid, victim):
    node.launcher.stop()
    os.kill(spool.read_record(node.spool / StepKey(1).name, spool.STARTED)[victim], signal.SIGKILL)
    wait_until(lambda: processes.start_time(frozen_pid) is None and not lease.is_held())
    node.restart()
    assert not (node.work / "handled").exists()


@thorough_only
def test_frozen_time_counts_toward_neither_stall_timeout_nor_time_limit(node):
    gate, options = node.fifo("go"), {"lease": LEASE, "number": 0, "stall_timeout_s": 4, "time_left_s": 4}
    with LeaseFile(node.spool, LEASE, create=True) as lease:
        lease.write(valid())
        node.launcher.launch(batch_spec(1, "cat go; sleep 1", node.work, run=options))
        node.wait_for(StepStarted, 1)
        lease.write(EXPIRED)
        time.sleep(6)
        lease.write(valid())
    gate.write_text("")
    assert node.wait_for(StepEnded, 1).wait_status == 0
    assert not node.seen  # An overdue step would have asked about its limit.


@thorough_only
def test_thaw_does_not_continue_a_process_that_was_already_stopped(node, lease, frozen_pid):
    script = node.wait_for(StepStarted, 1).pid
    lease.write(valid())
    wait_until(lambda: not get_process_info(script).is_stopped and not get_process_info(frozen_pid).is_stopped)
    os.kill(frozen_pid, signal.SIGSTOP)
    wait_until(lambda: get_process_info(frozen_pid).is_stopped)
    lease.write(EXPIRED)
    wait_until(lambda: get_process_info(script).is_stopped)
    lease.write(valid())
    wait_until(lambda: not get_process_info(script).is_stopped)
    assert get_process_info(frozen_pid).is_stopped


def test_lease_is_counted_from_the_request():
    lease = LeaseState().renewed(sent_s=100, duration_s=10, is_ending=False, now_s=109)
    assert [lease.verdict(now_s, is_running=True) for now_s in (109, 110)] == [Verdict.RUN, Verdict.FREEZE]
    assert lease.renewed(sent_s=140, duration_s=10, is_ending=False, now_s=141).frozen_s == 31


@thorough_only
def test_stepd_freezes_the_step_while_its_guard_is_blocked(node, lease, frozen_pid):
    guard = spool.read_record(node.spool / StepKey(1).name, spool.STARTED)["session"]
    wait_until(lambda: lease.write(LeaseState(lease_clock_s() + 2)) or not get_process_info(frozen_pid).is_stopped)
    node.launcher.notify(1, "the gate is open")
    wait_until(lambda: lease.write(LeaseState(lease_clock_s() + 2)) or node.output(1))
    os.kill(guard, signal.SIGSTOP)
    try:
        wait_until(lambda: get_process_info(frozen_pid).is_stopped)
        lease.write(valid())
    finally:
        os.kill(guard, signal.SIGCONT)
    wait_until(lambda: not get_process_info(frozen_pid).is_stopped)


@pytest.fixture
def cgroup(node):
    """The cgroup that the step will have. Request it before `lease`."""
    root = create_cgroup()
    node.launcher._cgroup_root = str(root)
    job = cgroups.Cgroup(root / "job_1")
    yield cgroups.Cgroup(job.path / "step_batch")
    job.remove()
    root.rmdir()


@thorough_only
@pytest.mark.skipif(not CAN_CREATE_CGROUPS, reason="needs a cgroup v2 to write to")
def test_frozen_cgroup_ignores_sigcont_and_is_thawed_or_killed(node, cgroup, lease):
    path, handled = node.work / "pid", node.work / "handled"
    lease.write(valid())
    wait_until(lambda: path.exists() and path.read_text())
    pid = int(path.read_text())
    assert pid in cgroup.pids()

    lease.write(EXPIRED)
    wait_until(lambda: cgroup.read_counter("cgroup.events", "frozen"))
    lease.write(valid())
    wait_until(handled.exists)
    handled.unlink()

    lease.write(EXPIRED)
    wait_until(lambda: cgroup.read_counter("cgroup.events", "frozen"))
    os.kill(pid, signal.SIGTERM)
    os.kill(pid, signal.SIGCONT)
    lease.write(REVOKED)
    assert_killed_without_running(node, lease, pid)
    assert not cgroup.path.exists()
