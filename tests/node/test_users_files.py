"""A user's files hold up nothing but the user's own job, and root opens none of them."""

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
from flurm.node.plan import StepPrograms
from flurm.node.spec import StepEnded, StepFailedToStart, StepStarted
from flurm.node.stepd import StepManager
from flurm.portable import kernel
from tests.node.node import USER, Node, batch, wait_until

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become another user")


def exit_code(ended: StepEnded) -> int:
    return os.waitstatus_to_exitcode(ended.wait_status)


def waiting_task(node: Node, job_id: int) -> int:
    """The process of a job that waits for its files, once it has become the user's."""
    found: list[int] = []

    def is_the_users() -> bool:
        started = spool.read_record(node.spool / f"job{job_id:05d}.0.batch", spool.STARTED)
        found[:] = [started["script_pid"]] if started else []
        try:
            status = Path(f"/proc/{found[0]}/status").read_text() if found else ""
        except (FileNotFoundError, ProcessLookupError):  # the starter, which has declined
            return False
        return f"\nUid:\t{USER.pw_uid}\t" in status and "_starter" not in status

    wait_until(is_the_users)
    return found[0]


@pytest.mark.parametrize("stream", ["std_in", "std_out", "std_err"])
def test_a_job_that_waits_at_a_named_pipe_can_be_cancelled(node, stream):
    node.launcher.launch(batch(1, "echo ran > ran", node.work, **{stream: str(node.fifo("pipe"))}))
    waiting_task(node, 1)
    assert node.launcher.terminate(1, 20)
    assert exit_code(node.wait_for(StepEnded, 1)) == -signal.SIGTERM
    assert not (node.work / "ran").exists()


def test_a_job_whose_output_is_a_named_pipe_begins_when_somebody_reads_it(node):
    pipe = node.fifo("pipe")
    node.launcher.launch(batch(1, "echo here", node.work, std_out=str(pipe)))
    assert pipe.read_text() == "here\n"
    assert exit_code(node.wait_for(StepEnded, 1)) == 0


def test_a_notice_that_nobody_reads_does_not_keep_a_job_from_its_end(node):
    pipe, full = node.fifo("pipe"), node.fifo("full")
    script = f"trap 'echo > {full}' ALRM; (kill -ALRM $$; exec cat /dev/zero >&2) & wait; wait"
    node.launcher.launch(batch(1, script, node.work, std_err=str(pipe)))
    reader = os.open(pipe, os.O_RDONLY)
    try:
        full.read_text()
        wait_until(lambda: unread(reader) >= 1 << 16)
        node.launcher.terminate(1, 0)
        assert exit_code(node.wait_for(StepEnded, 1)) == -signal.SIGKILL
    finally:
        os.close(reader)


@as_root
def test_a_task_that_waits_for_its_files_is_closed_to_its_users_other_processes(node):
    node.launcher.launch(batch(1, "true", node.work, std_out=str(node.fifo("pipe"))))
    task = waiting_task(node, 1)
    held = [str(entry.readlink()) for entry in Path(f"/proc/{task}/fd").iterdir()]
    assert [name for name in held if name != "/dev/null" and not name.startswith("socket:")] == []
    assert len([name for name in held if name.startswith("socket:")]) == 1
    node.run(2, f"ls /proc/{task}/fd && echo seen; cat /proc/{task}/environ && echo read", std_err="/dev/null")
    assert node.output(2) == ""


@as_root
def test_no_job_shares_its_keyring_with_another(node):
    number = kernel._KEYCTL.get(os.uname().machine, kernel._KEYCTL_ELSEWHERE)
    script = f"python3 -c 'import ctypes; print(ctypes.CDLL(None).syscall({number}, 0, -3, 0))'"
    keyrings = [(node.run(job_id, script), int(node.output(job_id)))[1] for job_id in (1, 2)]
    assert keyrings[0] != keyrings[1]


def test_a_jobs_output_is_never_the_daemons(node):
    assert exit_code(node.run(1, "echo lost", std_out="/dev/stderr")) == 0


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        (".", "Is a directory"),
        ("/dev/null/x", "Not a directory"),
        pytest.param("link", "Permission denied", marks=as_root),
        ("a\0b", "embedded null byte"),
    ],
)
def test_output_that_cannot_be_written_fails_the_job_and_says_why(node, output, reason):
    (node.place / "roots").write_text("kept")
    (node.work / "link").symlink_to(node.place / "roots")
    node.launcher.launch(batch(1, "echo ran", node.work, std_out=output))
    failed = node.wait_for(StepFailedToStart, 1)
    assert (failed.stage, failed.wait_status) == ("io", 4021)
    assert failed.error.endswith(f": {reason}")
    assert (node.place / "roots").read_text() == "kept"


@as_root
def test_a_user_that_only_the_controller_knows_has_the_groups_that_it_names(node):
    node.work.chmod(0o777)
    stranger = {"uid": 54321, "gid": 54322, "user_name": "stranger", "gids": (54322, 54323), "home": "/none"}
    node.run(1, "id -u; id -g; id -G", environment=("SLURM_GET_USER_ENV=1",), **stranger)
    assert node.output(1) == "54321\n54322\n54322 54323\n"


def test_a_task_epilog_has_the_jobs_limits_and_no_files_of_the_daemon(node):
    program = node.place / "epilog"
    program.write_text("#!/bin/sh\nulimit -n >&2\nls /proc/self/fd | wc -l >&2\n")
    program.chmod(0o755)
    environment = ("PATH=/usr/bin:/bin", "SLURM_RLIMIT_NOFILE=77")
    node.launcher.launch(batch(1, "true", node.work, environment=environment), StepPrograms(task_epilog=str(program)))
    node.wait_for(StepEnded, 1)
    assert node.output(1).split() == ["77", "4"]


def test_a_script_that_cannot_be_killed_is_given_up(tmp_path, monkeypatch):
    """As when it hangs in a file system whose server is gone."""
    plan = {
        "job_id": 7,
        "step": "batch",
        "node": "n1",
        "memory_mib": 0,
        "cpu_ids": [],
        "programs": {"unkillable_s": 0.1},
    }
    monkeypatch.chdir(tmp_path)
    manager = StepManager(plan, tmp_path, None)
    monkeypatch.setattr(processes, "signal_all", lambda pids, signum: 0)
    with subprocess.Popen(["sleep", "1000"]) as stuck:
        monkeypatch.setattr(manager, "_start", lambda: setattr(manager.tasks[0], "pid", stuck.pid))
        monkeypatch.setattr(manager, "_listen", lambda: None)
        manager._obey({"do": "terminate", "grace_s": 0, "reason": ""})
        manager.run()
        stuck.kill()
    status = spool.read_record(Path(), spool.STATUS)
    assert (status["unkillable"], status["wait_status"]) == (True, signal.SIGKILL)


def unread(pipe: int) -> int:
    """How many bytes wait in a pipe."""
    count = array.array("i", [0])
    fcntl.ioctl(pipe, termios.FIONREAD, count)
    return count[0]


def test_messages_that_a_job_does_not_take_hold_up_nobody_else(node):
    """Its owner sends them: four were enough to silence a node."""
    err = node.fifo("err")
    node.launcher.launch(batch(1, "exec sleep 60 2>/dev/null", node.work, std_err=str(err)))
    reader = os.open(err, os.O_RDONLY)
    node.wait_for(StepStarted, 1)
    began_s = time.monotonic()
    for _ in range(50):
        node.launcher.notify(1, "x" * 60_000)
    assert node.run(2, "true").wait_status == 0
    assert node.launcher.terminate(1, grace_s=0)
    assert node.wait_for(StepEnded, 1).wait_status != 0
    assert time.monotonic() - began_s < 10
    os.close(reader)
