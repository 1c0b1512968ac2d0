"""Tests of reusing a stepd for consecutive steps of one user, with no state leaking between them."""

import os
import pwd
import signal
import socket
from pathlib import Path

import pytest

from flurm.node import spool
from flurm.node.daemon.usage import step_pids
from flurm.node.idle_stepds import IdleStepdPool
from flurm.node.step_events import StepEnded, StepStarted
from flurm.node.stepd import main
from flurm.portable import syscalls
from flurm.slurm.launch.spec import StepKey
from tests.support.node.harness import batch_spec, wait_for_exit, wait_until
from tests.thorough import thorough_only

DUMP_PROCESS_STATE = "ls /proc/self/fd; grep -E '^(Sig[BIC]|Umask)' /proc/self/status; ulimit -a; env | grep -c SECRET"


def stepd_pid(node, job_id):
    return spool.read_record(node.spool / StepKey(job_id).name, spool.STARTED)["manager_pid"]


def wait_until_idle(node):
    """Wait until the most recently used stepd is available for reuse."""
    stepd = node.launcher._idle_stepds._stepds[-1]
    assert stepd.is_idle or stepd.channel.recv(1, socket.MSG_PEEK)


def run_until_idle(node, job_id, script="true", **changes):
    """Run a job, wait for its stepd to become idle, and return the stepd's pid."""
    node.run(job_id, script, **changes)
    wait_until_idle(node)
    return stepd_pid(node, job_id)


def test_next_job_reuses_stepd_and_inherits_no_state(node):
    first = run_until_idle(node, 1, DUMP_PROCESS_STATE)
    limited = ("PATH=/usr/bin:/bin", "SECRET=1", "SLURM_RLIMIT_NOFILE=99", "SLURM_UMASK=0777")
    assert run_until_idle(node, 2, "sleep 1000 & exit 3", environment=limited) == first
    assert run_until_idle(node, 3, DUMP_PROCESS_STATE) == first
    assert node.output(3) == node.output(1)


def test_usage_does_not_carry_over_to_next_job(node):
    heavy = node.run(1, "dd if=/dev/zero of=/dev/null bs=64M count=2").usage
    wait_until_idle(node)
    light = node.run(2, "true").usage
    assert stepd_pid(node, 2) == stepd_pid(node, 1)
    assert light.max_rss_kib < 64 << 10 < heavy.max_rss_kib


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to run jobs as two users")
def test_other_user_gets_different_stepd(node):
    other = pwd.getpwnam("nobody")
    first = run_until_idle(node, 1)
    assert run_until_idle(node, 2, uid=other.pw_uid, gid=other.pw_gid, user_name="nobody", std_out="/dev/null") != first
    assert run_until_idle(node, 3) == first


def stop_process(pid):
    """Send SIGSTOP to a process and wait until it has stopped."""
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: ") T " in Path(f"/proc/{pid}/stat").read_text())


def test_stopped_stepd_is_woken_to_launch_and_terminate_job(node):
    stepd = run_until_idle(node, 1)
    stop_process(stepd)
    node.launcher.launch(batch_spec(2, "exec sleep 1000", node.work))
    node.wait_for(StepStarted, 2)
    assert stepd_pid(node, 2) == stepd
    stop_process(stepd)
    node.launcher.terminate(2)
    assert node.wait_for(StepEnded, 2).wait_status == signal.SIGTERM


@pytest.fixture
def no_wakeup(monkeypatch):
    """Keep the launcher from waking an idle stepd that has been stopped."""
    monkeypatch.setattr("flurm.node.idle_stepds.wake_stepd", lambda pid: None)


def test_job_runs_once_if_stepd_dies_before_starting_it(node, no_wakeup):
    stepd = run_until_idle(node, 1)
    stop_process(stepd)
    node.launcher.launch(batch_spec(2, "echo ran >> ran", node.work))
    os.kill(stepd, signal.SIGKILL)
    assert node.wait_for(StepEnded, 2).wait_status == 0
    assert (node.work / "ran").read_text() == "ran\n"


def test_reused_stepd_drops_stale_command_and_keeps_early_one(node, no_wakeup):
    stepd = run_until_idle(node, 1)
    node.launcher._idle_stepds._stepds[-1].channel.sendall(b'{"do": "terminate", "grace_s": 0, "reason": ""}\n')
    os.kill(stepd, signal.SIGSTOP)
    node.launcher.launch(batch_spec(2, "exec sleep 1000", node.work))
    node.launcher.signal(2, signal.SIGUSR1)
    os.kill(stepd, signal.SIGCONT)
    assert node.wait_for(StepEnded, 2).wait_status == signal.SIGUSR1
    assert stepd_pid(node, 2) == stepd


def test_pids_of_next_job_are_not_listed_for_previous_job(node):
    run_until_idle(node, 1)
    node.launcher.launch(batch_spec(2, "exec sleep 1000", node.work))
    script_pid = node.wait_for(StepStarted, 2).pid
    assert [step_pids(str(node.spool), StepKey(job_id)) for job_id in (1, 2)] == [[], [script_pid]]


def synced_steps(node):
    """Return the names of the steps whose status has been synced to disk."""
    return (node.directory / "synced").read_text().split()


def watch_syncs(node, *, reported_s):
    """Replace the node's zygote with one whose stepds log their syncs and wait `reported_s` to sync."""
    (node.directory / "reported_s").write_text(str(reported_s))
    (node.directory / "synced").touch()
    node.launcher.zygote.stop()
    node.launcher.zygote.module = "tests.support.node.instrumented_zygote"
    node.launcher.zygote.start()


def test_status_is_synced_before_reuse_or_exit_unless_acknowledged(node):
    watch_syncs(node, reported_s=1000)
    stepd = run_until_idle(node, 1)
    node.launcher.purge(1)
    assert (run_until_idle(node, 2), run_until_idle(node, 3)) == (stepd, stepd)
    assert synced_steps(node) == [StepKey(2).name]
    node.launcher.stop()
    wait_until(lambda: synced_steps(node) == [StepKey(2).name, StepKey(3).name])


def test_idle_stepd_syncs_unacknowledged_status(node):
    watch_syncs(node, reported_s=main.SYNC_DELAY_S)
    run_until_idle(node, 1)
    wait_until(lambda: synced_steps(node) == [StepKey(1).name])


def test_stepd_with_nothing_to_sync_is_reused_first():
    pool, pairs = IdleStepdPool(), [socket.socketpair() for _ in range(2)]
    for (channel, _), last_step in zip(pairs, ("known", "unknown"), strict=True):
        pool.add(1, channel, last_step, is_idle=True)
    pool.on_step_purged("known")
    assert [pool.assign(1, "next") for _ in pairs] == [channel for channel, _ in pairs]
    for end in (*pairs[0], *pairs[1]):
        end.close()


def test_idle_stepd_exits_with_daemon(node):
    pidfd = syscalls.pidfd_open(run_until_idle(node, 1))
    node.launcher.stop()
    assert wait_for_exit(pidfd)


@thorough_only
def test_idle_stepd_times_out_and_next_job_gets_new_one(node):
    assert wait_for_exit(syscalls.pidfd_open(run_until_idle(node, 1)))
    assert node.run(2, "exit 1").wait_status == 256
