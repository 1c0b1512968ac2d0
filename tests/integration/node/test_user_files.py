"""Tests that a user's files can block only that user's job, and are never opened as root."""

import array
import fcntl
import os
import signal
import subprocess
import termios
import time
from pathlib import Path

import pytest

from flurm.node import processes, spool
from flurm.node.launch.plan import StepdSettings
from flurm.node.step_events import StepEnded, StepFailedToStart, StepStarted
from flurm.node.stepd.manager import Stepd
from flurm.portable import kernel
from tests.support.node.harness import USER, LauncherHarness, batch_spec, wait_until

requires_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become another user")


def exit_code(ended: StepEnded) -> int:
    return os.waitstatus_to_exitcode(ended.wait_status)


def wait_for_blocked_task(node: LauncherHarness, job_id: int) -> int:
    """Return the pid of a task that blocks opening its files, once it has dropped privileges."""
    pids: list[int] = []

    def runs_as_user() -> bool:
        started = spool.read_record(node.spool / f"job{job_id:05d}.0.batch", spool.STARTED)
        pids[:] = [started["script_pid"]] if started else []
        try:
            status = Path(f"/proc/{pids[0]}/status").read_text() if pids else ""
        except FileNotFoundError, ProcessLookupError:  # This was the native starter, which declined and exited.
            return False
        return f"\nUid:\t{USER.pw_uid}\t" in status and "_starter" not in status

    wait_until(runs_as_user)
    return pids[0]


@pytest.mark.parametrize("stream", ["std_in", "std_out", "std_err"])
def test_job_blocked_opening_fifo_can_be_cancelled(node, stream):
    node.launcher.launch(batch_spec(1, "echo ran > ran", node.work, **{stream: str(node.fifo("pipe"))}))
    wait_for_blocked_task(node, 1)
    assert node.launcher.terminate(1, 20)
    assert exit_code(node.wait_for(StepEnded, 1)) == -signal.SIGTERM
    assert not (node.work / "ran").exists()


def test_job_with_fifo_output_starts_when_reader_opens_it(node):
    pipe = node.fifo("pipe")
    node.launcher.launch(batch_spec(1, "echo here", node.work, std_out=str(pipe)))
    assert pipe.read_text() == "here\n"
    assert exit_code(node.wait_for(StepEnded, 1)) == 0


def test_cancel_notice_to_full_pipe_does_not_block_termination(node):
    pipe, full = node.fifo("pipe"), node.fifo("full")
    script = f"trap 'echo > {full}' ALRM; (kill -ALRM $$; exec cat /dev/zero >&2) & wait; wait"
    node.launcher.launch(batch_spec(1, script, node.work, std_err=str(pipe)))
    reader = os.open(pipe, os.O_RDONLY)
    try:
        full.read_text()
        wait_until(lambda: unread_bytes(reader) >= 1 << 16)
        node.launcher.terminate(1, 0)
        assert exit_code(node.wait_for(StepEnded, 1)) == -signal.SIGKILL
    finally:
        os.close(reader)


@requires_root
def test_blocked_task_cannot_be_inspected_by_its_user(node):
    node.launcher.launch(batch_spec(1, "true", node.work, std_out=str(node.fifo("pipe"))))
    task = wait_for_blocked_task(node, 1)
    open_files = [str(entry.readlink()) for entry in Path(f"/proc/{task}/fd").iterdir()]
    assert [name for name in open_files if name != "/dev/null" and not name.startswith("socket:")] == []
    assert len([name for name in open_files if name.startswith("socket:")]) == 1
    node.run(2, f"ls /proc/{task}/fd && echo seen; cat /proc/{task}/environ && echo read", std_err="/dev/null")
    assert node.output(2) == ""


@requires_root
def test_no_job_shares_its_keyring_with_another(node):
    keyctl_syscall = kernel._KEYCTL.get(os.uname().machine, kernel._KEYCTL_DEFAULT)
    script = f"python3 -c 'import ctypes; print(ctypes.CDLL(None).syscall({keyctl_syscall}, 0, -3, 0))'"
    keyrings = [(node.run(job_id, script), int(node.output(job_id)))[1] for job_id in (1, 2)]
    assert keyrings[0] != keyrings[1]


def test_job_output_never_goes_to_daemon_stderr(node):
    assert exit_code(node.run(1, "echo lost", std_out="/dev/stderr")) == 0


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        (".", "Is a directory"),
        ("/dev/null/x", "Not a directory"),
        pytest.param("link", "Permission denied", marks=requires_root),
        ("a\0b", "embedded null character in path"),
    ],
)
def test_unwritable_output_fails_job_with_reason(node, output, reason):
    (node.directory / "roots").write_text("kept")
    (node.work / "link").symlink_to(node.directory / "roots")
    node.launcher.launch(batch_spec(1, "echo ran", node.work, std_out=output))
    failed = node.wait_for(StepFailedToStart, 1)
    assert (failed.stage, failed.wait_status) == ("io", 4021)
    assert failed.error.endswith(f": {reason}")
    assert (node.directory / "roots").read_text() == "kept"


@requires_root
def test_user_unknown_to_node_gets_groups_from_controller(node):
    node.work.chmod(0o777)
    identity = {"uid": 54321, "gid": 54322, "user_name": "stranger", "gids": (54322, 54323), "home": "/none"}
    node.run(1, "id -u; id -g; id -G", environment=("SLURM_GET_USER_ENV=1",), **identity)
    assert node.output(1) == "54321\n54322\n54322 54323\n"


def test_task_epilog_has_job_limits_and_no_daemon_fds(node):
    program = node.directory / "epilog"
    program.write_text("#!/bin/sh\nulimit -n >&2\nls /proc/self/fd | wc -l >&2\n")
    program.chmod(0o755)
    environment = ("PATH=/usr/bin:/bin", "SLURM_RLIMIT_NOFILE=77")
    node.launcher.launch(
        batch_spec(1, "true", node.work, environment=environment), StepdSettings(task_epilog=str(program))
    )
    node.wait_for(StepEnded, 1)
    assert node.output(1).split() == ["77", "4"]


def test_unkillable_script_is_abandoned(tmp_path, monkeypatch):
    """Imitates a script that hangs on a file system whose server is down."""
    plan = {
        "job_id": 7,
        "step": "batch",
        "node": "n1",
        "memory_mib": 0,
        "cpu_ids": [],
        "programs": {"unkillable_s": 0.1},
    }
    monkeypatch.chdir(tmp_path)
    stepd = Stepd(plan, tmp_path, None)
    monkeypatch.setattr(processes, "signal_all", lambda pids, signum: 0)
    with subprocess.Popen(["sleep", "1000"]) as stuck:
        monkeypatch.setattr(stepd, "_start", lambda: setattr(stepd.tasks[0], "pid", stuck.pid))
        monkeypatch.setattr(stepd, "_listen", lambda: None)
        stepd._handle_command({"do": "terminate", "grace_s": 0, "reason": ""})
        stepd.run()
        stuck.kill()
    status = spool.read_record(Path(), spool.STATUS)
    assert (status["unkillable"], status["wait_status"]) == (True, signal.SIGKILL)


def unread_bytes(pipe: int) -> int:
    """Return the number of bytes buffered in a pipe."""
    count = array.array("i", [0])
    fcntl.ioctl(pipe, termios.FIONREAD, count)
    return count[0]


def test_unread_job_notifications_do_not_block_node(node):
    """A job's owner can send notifications, and four used to be enough to hang the node."""
    err = node.fifo("err")
    node.launcher.launch(batch_spec(1, "exec sleep 60 2>/dev/null", node.work, std_err=str(err)))
    reader = os.open(err, os.O_RDONLY)
    node.wait_for(StepStarted, 1)
    start_s = time.monotonic()
    for _ in range(50):
        node.launcher.notify(1, "x" * 60_000)
    assert node.run(2, "true").wait_status == 0
    assert node.launcher.terminate(1, grace_s=0)
    assert node.wait_for(StepEnded, 1).wait_status != 0
    assert time.monotonic() - start_s < 10
    os.close(reader)
