"""A manager takes one step after the other, of one user, and no step notices the one before."""

import os
import pwd
import signal
import socket
from pathlib import Path

import pytest

from actors.node_daemon.usage import step_pids
from flurm.node import spool, tenure
from flurm.node.resting import Resting
from flurm.node.spec import StepEnded, StepKey, StepStarted
from tests.node.node import batch, wait_until
from tests.node.test_recovery import ended_in_time
from tests.thorough import thorough_only

WHAT_IT_HAS = "ls /proc/self/fd; grep -E '^(Sig[BIC]|Umask)' /proc/self/status; ulimit -a; env | grep -c SECRET"


def manager_of(node, job_id):
    return spool.read_record(node.spool / StepKey(job_id).name, spool.STARTED)["manager_pid"]


def await_rest(node):
    last = node.launcher._resting._managers[-1]
    assert last.rests or last.channel.recv(1, socket.MSG_PEEK)


def rested(node, job_id, script="true", **changes):
    """Runs a job; its manager, once that rests."""
    node.run(job_id, script, **changes)
    await_rest(node)
    return manager_of(node, job_id)


def test_the_next_job_has_the_same_manager_and_nothing_of_the_job_before(node):
    first = rested(node, 1, WHAT_IT_HAS)
    limited = ("PATH=/usr/bin:/bin", "SECRET=1", "SLURM_RLIMIT_NOFILE=99", "SLURM_UMASK=0777")
    assert rested(node, 2, "sleep 1000 & exit 3", environment=limited) == first
    assert rested(node, 3, WHAT_IT_HAS) == first
    assert node.output(3) == node.output(1)


def test_what_a_job_has_used_is_not_counted_for_the_next(node):
    heavy = node.run(1, "dd if=/dev/zero of=/dev/null bs=64M count=2").usage
    await_rest(node)
    light = node.run(2, "true").usage
    assert manager_of(node, 2) == manager_of(node, 1)
    assert light.max_rss_kib < 64 << 10 < heavy.max_rss_kib


@pytest.mark.skipif(os.geteuid() != 0, reason="only root runs the jobs of two users")
def test_the_job_of_another_user_gets_another_manager(node):
    other = pwd.getpwnam("nobody")
    first = rested(node, 1)
    assert rested(node, 2, uid=other.pw_uid, gid=other.pw_gid, user_name="nobody", std_out="/dev/null") != first
    assert rested(node, 3) == first


def stop(manager):
    os.kill(manager, signal.SIGSTOP)
    wait_until(lambda: ") T " in Path(f"/proc/{manager}/stat").read_text())


def test_a_manager_that_somebody_has_stopped_takes_the_next_job_and_ends_it(node):
    manager = rested(node, 1)
    stop(manager)
    node.launcher.launch(batch(2, "exec sleep 1000", node.work))
    node.wait_for(StepStarted, 2)
    assert manager_of(node, 2) == manager
    stop(manager)
    node.launcher.terminate(2)
    assert node.wait_for(StepEnded, 2).wait_status == signal.SIGTERM


@pytest.fixture
def asleep(monkeypatch):
    """A resting manager that is stopped stays so."""
    monkeypatch.setattr("flurm.node.resting.wake", lambda pid: None)


def test_a_job_that_is_given_to_a_manager_who_dies_before_he_begins_it_runs_once(node, asleep):
    manager = rested(node, 1)
    stop(manager)
    node.launcher.launch(batch(2, "echo ran >> ran", node.work))
    os.kill(manager, signal.SIGKILL)
    assert node.wait_for(StepEnded, 2).wait_status == 0
    assert (node.work / "ran").read_text() == "ran\n"


def test_an_order_that_came_too_late_for_a_job_does_not_reach_the_next_and_an_early_one_is_not_lost(node, asleep):
    manager = rested(node, 1)
    node.launcher._resting._managers[-1].channel.sendall(b'{"do": "terminate", "grace_s": 0, "reason": ""}\n')
    os.kill(manager, signal.SIGSTOP)
    node.launcher.launch(batch(2, "exec sleep 1000", node.work))
    node.launcher.signal(2, signal.SIGUSR1)
    os.kill(manager, signal.SIGCONT)
    assert node.wait_for(StepEnded, 2).wait_status == signal.SIGUSR1
    assert manager_of(node, 2) == manager


def test_the_processes_of_the_next_job_are_not_shown_as_those_of_the_one_before(node):
    rested(node, 1)
    node.launcher.launch(batch(2, "exec sleep 1000", node.work))
    script = node.wait_for(StepStarted, 2).pid
    assert [step_pids(str(node.spool), StepKey(job_id)) for job_id in (1, 2)] == [[], [script]]


def synced(node):
    """The steps whose status is on the disk."""
    return (node.place / "synced").read_text().split()


def watch_syncs(node, *, reported_s):
    (node.place / "reported_s").write_text(str(reported_s))
    (node.place / "synced").touch()
    node.launcher.zygote.stop()
    node.launcher.zygote.module = "tests.node.watched_zygote"
    node.launcher.zygote.start()


def test_an_end_is_synced_unless_a_controller_knows_it_before_its_manager_goes_on(node):
    watch_syncs(node, reported_s=1000)
    manager = rested(node, 1)
    node.launcher.forget(1)
    assert (rested(node, 2), rested(node, 3)) == (manager, manager)
    assert synced(node) == [StepKey(2).name]
    node.launcher.stop()
    wait_until(lambda: synced(node) == [StepKey(2).name, StepKey(3).name])


def test_an_end_that_no_controller_hears_of_is_synced_while_its_manager_rests(node):
    watch_syncs(node, reported_s=tenure.REPORTED_S)
    rested(node, 1)
    wait_until(lambda: synced(node) == [StepKey(1).name])


def test_the_next_job_goes_to_a_manager_who_has_nothing_to_sync():
    resting, pairs = Resting(), [socket.socketpair() for _ in range(2)]
    for (ours, _), last in zip(pairs, ("known", "unknown"), strict=True):
        resting.add(1, ours, last, rests=True)
    resting.forget("known")
    assert [resting.engage(1, "next") for _ in pairs] == [ours for ours, _ in pairs]
    for end in (*pairs[0], *pairs[1]):
        end.close()


def test_a_manager_who_rests_ends_with_his_daemon(node):
    manager = os.pidfd_open(rested(node, 1))
    node.launcher.stop()
    assert ended_in_time(manager)


@thorough_only
def test_a_manager_who_gets_no_further_job_ends_and_another_takes_the_next(node):
    assert ended_in_time(os.pidfd_open(rested(node, 1)))
    assert node.run(2, "exit 1").wait_status == 256
