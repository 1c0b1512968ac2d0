"""Tests that steps survive the death of the daemon, the zygote or both, and report their exit code."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import flurm
from flurm.node import processes, spool, step_results
from flurm.node.daemon_startup import SpoolLock
from flurm.node.event_loop import wait_readable
from flurm.node.launch.plan import make_plan
from flurm.node.step_events import FinishedStep, RunningStep, StepEnded, StepFailedToStart, StepStarted, WaitingStep
from flurm.portable import syscalls
from flurm.portable.machine import boot_id
from flurm.slurm.launch.spec import StepKey
from tests.support.deletion import delete_while_in_use
from tests.support.node.harness import (
    TIMEOUT_S,
    LauncherHarness,
    batch_spec,
    make_node_directory,
    wait_for_exit,
    wait_until,
)
from tests.thorough import thorough_only

ROOT = Path(flurm.__file__).parent.parent


class DaemonProcess:
    """A node daemon in a subprocess that a test can kill."""

    def __init__(self, node_dir: Path, *wrapper: str) -> None:
        self.process = subprocess.Popen(
            [*wrapper, sys.executable, "-m", "tests.support.node.killable_daemon", str(node_dir)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
        )

    def launch(self, job_id: int, script: str | None) -> None:
        """Make the daemon launch a script, or forget the job if `script` is None."""
        self.process.stdin.write(json.dumps([job_id, script]) + "\n")
        self.process.stdin.flush()

    def await_lines(self, *expected: str) -> None:
        """Read the daemon's output until every expected line has appeared, in any order."""
        missing = set(expected)
        while missing:
            line = self.process.stdout.readline()
            assert line, f"the daemon exited before it printed {missing}"
            missing.discard(line.strip())

    def zygote_pids(self) -> list[int]:
        """Return a list that holds the zygote's pid, or an empty list if there is no zygote."""
        return processes.descendants(self.process.pid)[:1]

    def kill(self) -> None:
        self.process.kill()
        self.process.communicate()


@pytest.fixture
def node_dir():
    """Yield a node directory. Afterwards, terminate its remaining jobs and delete it."""
    directory = make_node_directory()
    yield directory
    if (directory / "spool").exists():
        node = LauncherHarness(directory)
        node.launcher.recover()
        node.close()
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
def daemon(node_dir):
    daemon = DaemonProcess(node_dir)
    yield daemon
    daemon.kill()


def exit_code(event: StepEnded) -> int:
    return os.waitstatus_to_exitcode(event.wait_status)


@thorough_only
@pytest.mark.parametrize("victims", ["daemon", "zygote then daemon"])
def test_jobs_survive_daemon_kill_and_report_to_next_daemon(node_dir, daemon, victims):
    gates = {}
    for job_id in (1, 2, 3):
        gates[job_id] = node_dir / "work" / f"gate{job_id}"
        os.mkfifo(gates[job_id])
        gates[job_id].chmod(0o666)
        daemon.launch(job_id, f"read word < {gates[job_id]}; exit $word")
    daemon.await_lines(*(f"StepStarted {job_id}" for job_id in gates))
    if victims != "daemon":
        for pid in daemon.zygote_pids():
            os.kill(pid, signal.SIGKILL)
    daemon.kill()
    gates[1].write_text("41\n")

    node = LauncherHarness(node_dir)
    try:
        recovered = {step.key.job_id: step for step in node.launcher.recover()}
        assert all(isinstance(recovered[job_id], RunningStep) for job_id in (2, 3))
        gates[2].write_text("42\n")
        assert exit_code(node.wait_for(StepEnded, 2)) == 42
        node.launcher.terminate(3, 5)
        assert exit_code(node.wait_for(StepEnded, 3)) == -signal.SIGTERM
        first = recovered[1].event if isinstance(recovered[1], FinishedStep) else node.wait_for(StepEnded, 1)
        assert exit_code(first) == 41
    finally:
        node.close()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to mount a small file system of its own")
def test_exit_code_is_reported_when_spool_is_full(node_dir):
    (node_dir / "spool").mkdir()
    gate = node_dir / "work" / "gate"
    os.mkfifo(gate)
    gate.chmod(0o666)
    mount = f'mount -t tmpfs -o size=256k none "{node_dir}/spool" && exec "$@"'
    daemon = DaemonProcess(node_dir, "unshare", "-m", "sh", "-c", mount, "sh")
    try:
        daemon.launch(1, f"read word < {gate}; exit 5")
        daemon.await_lines("StepStarted 1")
        filler = Path(f"/proc/{daemon.process.pid}/root{node_dir}/spool/filler")
        with pytest.raises(OSError, match="No space"):
            filler.write_bytes(bytes(1 << 20))
        gate.write_text("go\n")
        daemon.await_lines("StepEnded 1 1280")
        filler.unlink()
        daemon.launch(1, None)
        daemon.await_lines("forgotten 1")
        daemon.launch(2, "exit 6")
        daemon.await_lines("StepEnded 2 1536")
    finally:
        daemon.kill()


@thorough_only
def test_job_that_ended_without_daemon_is_recovered_until_forgotten(node_dir, daemon):
    gate = node_dir / "work" / "gate"
    os.mkfifo(gate)
    gate.chmod(0o666)
    daemon.launch(1, f"read word < {gate}; exit 7")
    daemon.await_lines("StepStarted 1")
    started = spool.read_record(node_dir / "spool/job00001.0.batch", spool.STARTED)
    stepd_pidfd = syscalls.pidfd_open(started["manager_pid"])
    daemon.kill()
    gate.write_text("go\n")
    assert wait_for_exit(stepd_pidfd)

    node = LauncherHarness(node_dir)
    try:
        for _ in range(2):
            [recovered] = node.launcher.recover()
            assert isinstance(recovered, FinishedStep)
            assert exit_code(recovered.event) == 7
        node.launcher.purge(1)
        assert node.launcher.recover() == []
    finally:
        node.close()


def test_accepted_but_unstarted_step_is_started_on_recovery(node_dir):
    node = LauncherHarness(node_dir)
    try:
        spec = batch_spec(5, "exit 6", node.work)
        plan = make_plan(spec, "n1", "host")
        assert spool.create_step(node.spool, spec.key.name, plan, spec.script, spec.uid, spec.gid)
        assert [type(step) for step in node.launcher.recover()] == [RunningStep]
        assert exit_code(node.wait_for(StepEnded, 5)) == 6
    finally:
        node.close()


def test_a_killed_zygote_is_replaced_and_nothing_is_lost(node):
    gate = node.fifo("gate")
    node.launcher.launch(batch_spec(1, f"read word < {gate}; exit 5", node.work))
    node.wait_for(StepStarted, 1)
    os.kill(node.launcher.zygote.pid, signal.SIGKILL)
    assert exit_code(node.run(2, "exit 9")) == 9
    gate.write_text("go\n")
    assert exit_code(node.wait_for(StepEnded, 1)) == 5


def test_job_launches_despite_stopped_zygote(node):
    os.kill(node.launcher.zygote.pid, signal.SIGSTOP)
    assert exit_code(node.run(1, "exit 9")) == 9


def test_launches_queued_in_killed_zygote_are_retried(node, monkeypatch):
    monkeypatch.setattr(node.launcher.zygote._process, "send_signal", lambda number: None)
    os.kill(node.launcher.zygote.pid, signal.SIGSTOP)
    for job_id in (1, 2, 3):
        node.launcher.launch(batch_spec(job_id, "echo ran >> ran; exit 2", node.work))
    os.kill(node.launcher.zygote.pid, signal.SIGKILL)
    assert [exit_code(node.wait_for(StepEnded, job_id)) for job_id in (1, 2, 3)] == [2, 2, 2]
    assert (node.work / "ran").read_text() == "ran\n" * 3


def test_step_of_killed_stepd_is_reported_lost_and_cleaned_up(node):
    gate = node.fifo("gate")
    node.launcher.launch(batch_spec(1, f"sleep 1000 & echo $! > child; echo > {gate}; wait", node.work))
    script_pid = node.wait_for(StepStarted, 1).pid
    gate.read_text()
    child = int((node.work / "child").read_text())
    pidfds = [syscalls.pidfd_open(pid) for pid in (script_pid, child)]
    started = spool.read_record(node.spool / "job00001.0.batch", spool.STARTED)
    os.kill(started["manager_pid"], signal.SIGKILL)
    ended = node.wait_for(StepEnded, 1)
    assert (ended.lost, exit_code(ended)) == (True, -signal.SIGKILL)
    assert all(wait_for_exit(pidfd) for pidfd in pidfds)


@pytest.mark.parametrize("is_served", [True, False])
def test_recovery_from_spool_copy_spares_jobs_of_locked_original(node, tmp_path, is_served):
    node.launcher.launch(spec := batch_spec(1, "exec sleep 1000", node.work))
    script_pid = node.wait_for(StepStarted, 1).pid
    pidfd, copy, lock = syscalls.pidfd_open(script_pid), tmp_path / "copy" / spec.key.name, SpoolLock(node.spool)
    shutil.copytree(node.spool / spec.key.name, copy, ignore=shutil.ignore_patterns(spool.CONTROL))
    if is_served:
        lock.acquire()
    try:
        assert step_results.resolve_step_result(copy, spec.key, None).lost
        assert bool(wait_readable([pidfd], 0.1 if is_served else TIMEOUT_S)) != is_served
    finally:
        lock.release()
        with contextlib.suppress(ProcessLookupError):
            syscalls.pidfd_send_signal(pidfd, signal.SIGKILL)
        os.close(pidfd)


def test_step_from_earlier_boot_is_lost_without_killing_anything(node):
    bystander = subprocess.Popen(["sleep", "1000"], start_new_session=True)
    try:
        spec = batch_spec(1, "exit 0", node.work)
        spool.create_step(node.spool, spec.key.name, make_plan(spec, "n1", "h"), spec.script, spec.uid, spec.gid)
        record = {"boot": "another", "session": bystander.pid, "script_pid": bystander.pid}
        spool.write_record(node.spool / spec.key.name, spool.STARTED, record)
        [recovered] = node.launcher.recover()
        assert isinstance(recovered, FinishedStep)
        assert recovered.event.lost
        assert bystander.poll() is None
    finally:
        bystander.kill()
        bystander.wait()


def test_recovery_does_not_kill_process_with_reused_pid(node):
    bystander = subprocess.Popen(["sleep", "1000"])
    try:
        spec = batch_spec(1, "exit 0", node.work)
        spool.create_step(node.spool, spec.key.name, make_plan(spec, "n1", "h"), spec.script, spec.uid, spec.gid)
        record = {
            "boot": boot_id(),
            "session": 2**22 - 1,
            "script_pid": bystander.pid,
            "script_start": processes.start_time(bystander.pid) - 1,
        }
        spool.write_record(node.spool / spec.key.name, spool.STARTED, record)
        [recovered] = node.launcher.recover()
        assert recovered.event.lost
        assert bystander.poll() is None
    finally:
        bystander.kill()
        bystander.wait()


@pytest.mark.parametrize(("job_of_process", "is_killed"), [("1", True), ("2", False), (None, False)])
def test_recovery_kills_only_job_processes_in_possibly_reused_session(node, job_of_process, is_killed):
    environment = {"SLURM_JOB_ID": job_of_process} if job_of_process is not None else {}
    with subprocess.Popen(["/bin/sleep", "1000"], start_new_session=True, env=environment) as process:
        spec = batch_spec(1, "exit 0", node.work)
        spool.create_step(node.spool, spec.key.name, make_plan(spec, "n1", "h"), spec.script, spec.uid, spec.gid)
        record = {"boot": boot_id(), "session": process.pid, "script_pid": 0, "script_start": None}
        spool.write_record(node.spool / spec.key.name, spool.STARTED, record)
        assert node.launcher.recover()[0].event.lost
        assert (process.wait(TIMEOUT_S) if is_killed else process.poll()) == (-signal.SIGKILL if is_killed else None)
        process.kill()


def test_signal_skips_process_with_reused_pid():
    with subprocess.Popen(["sleep", "1000"]) as bystander:
        start = processes.start_time(bystander.pid)
        assert processes.signal_all([processes.Process.create(bystander.pid, start - 1)], signal.SIGKILL) == 0
        assert bystander.poll() is None
        assert processes.signal_all([processes.Process.create(bystander.pid, start)], signal.SIGKILL) == 1


def test_step_fails_after_retries_if_stepd_cannot_start(node):
    node.launcher.zygote.module = "flurm.node.no_such_module"
    os.kill(node.launcher.zygote.pid, signal.SIGKILL)
    node.launcher.launch(batch_spec(1, "exit 0", node.work))
    failed = node.wait_for(StepFailedToStart, 1)
    assert (failed.stage, failed.slurm_rc) == ("manager", 4019)


def test_partly_written_spool_entry_is_removed_and_not_run(node_dir):
    (node_dir / "spool" / ".new-job00001.0.batch-1").mkdir(parents=True)
    node = LauncherHarness(node_dir)
    try:
        assert node.launcher.recover() == []
        assert list(node.spool.iterdir()) == []
    finally:
        node.close()


def test_recovery_works_with_long_spool_path(node_dir):
    deep = node_dir / ("x" * 200)
    (deep / "work").mkdir(parents=True)
    (deep / "work").chmod(0o777)
    first = LauncherHarness(deep)
    gate = first.fifo("gate")
    first.launcher.launch(batch_spec(1, f"read word < {gate}; exit 3", first.work))
    first.wait_for(StepStarted, 1)
    first.launcher.stop()
    second = LauncherHarness(deep)
    try:
        assert [type(step) for step in second.launcher.recover()] == [RunningStep]
        gate.write_text("go\n")
        assert exit_code(second.wait_for(StepEnded, 1)) == 3
    finally:
        second.close()


@pytest.mark.parametrize("name", ["job00042.1.batch", "job1234567.0.batch", "job00007.0.3", "job00007.0.3+0"])
def test_a_spool_entry_is_named_after_its_step(name):
    assert StepKey.parse(name).name == name


@pytest.mark.parametrize(
    "name", ["job1", "lost+found", "job1.x.batch", "job1.0.interactive", ".new-job00001.0.batch-1"]
)
def test_unrelated_spool_entries_are_not_parsed_as_steps(name):
    assert StepKey.parse(name) is None


def test_stepd_exits_and_records_status_without_daemon(node):
    """The stepd's message to the daemon is lost, but its status file is not."""
    gate = node.fifo("gate")
    node.launcher.launch(batch_spec(1, f"read word < {gate}; exit 4", node.work))
    node.wait_for(StepStarted, 1)
    started = spool.read_record(node.spool / "job00001.0.batch", spool.STARTED)
    stepd_pidfd = syscalls.pidfd_open(started["manager_pid"])
    node.launcher.stop()
    gate.write_text("go\n")
    assert wait_for_exit(stepd_pidfd)
    status = spool.read_record(node.spool / "job00001.0.batch", spool.STATUS)
    assert os.waitstatus_to_exitcode(status["wait_status"]) == 4


def test_a_step_waits_for_its_prolog_across_a_restart_of_the_daemon(node):
    spec = batch_spec(9, "echo ran", node.work)
    assert node.launcher.launch(spec, prolog={"SLURM_JOB_ID": "9"})
    assert not node.launcher.launch(spec, prolog={"SLURM_JOB_ID": "9"})
    assert node.launcher.recover() == [WaitingStep(spec.key, {"SLURM_JOB_ID": "9"})]
    node.launcher.start_waiting_step(spec.key)
    node.wait_for(StepEnded, 9)
    assert node.output(9) == "ran\n"


def test_a_step_whose_prolog_failed_has_ended_and_never_runs(node):
    spec = batch_spec(9, "echo ran", node.work)
    node.launcher.launch(spec, prolog={})
    end_event = node.launcher.fail_waiting_step(spec.key, "the prolog ended with 3", wait_status=256, slurm_rc=4022)
    assert node.launcher.recover() == [FinishedStep(spec.key, end_event)]
    assert not (node.work / "slurm-9.out").exists()


def test_error_message_for_waiting_step_does_not_truncate_output(node):
    spec, output = batch_spec(9, "echo ran", node.work), node.work / "slurm-9.out"
    output.write_text("earlier\n")
    output.chmod(0o666)
    node.launcher.launch(spec, prolog={})
    node.launcher.write_job_error(spec.key, "no")
    wait_until(lambda: "no" in output.read_text())
    assert output.read_text() == "earlier\nslurmstepd: error: no\n"


@pytest.mark.parametrize("record", [spool.PLAN, spool.PENDING_PROLOG])
def test_step_with_empty_records_after_power_loss_is_recovered_as_lost(node, record):
    spec = batch_spec(9, "echo ran", node.work)
    node.launcher.launch(spec, prolog={"SLURM_JOB_ID": "9"})
    (node.spool / spec.key.name / record).write_bytes(b"")
    (recovered,) = node.launcher.recover()
    assert isinstance(recovered, FinishedStep) and isinstance(recovered.event, StepEnded) and recovered.event.lost
    assert not (node.work / "slurm-9.out").exists()


def test_deleted_spool_affects_neither_job_result_nor_next_launch(node):
    gate = node.fifo("go")
    node.launcher.launch(batch_spec(1, "cat go; exit 3", node.work))
    with gate.open("w"):  # Once this opens, the shell has read its script.
        delete_while_in_use(node.spool)
    assert node.wait_for(StepEnded, 1).wait_status == 3 << 8
    node.launcher.purge(1)
    assert node.run(2, "true").wait_status == 0
