"""The helper process that runs scripts for the controller, tested with real programs."""

import os
import queue
import signal
import sys
from pathlib import Path

import pytest

from flurm.controller.scripts.runner import ProgramResult, ScriptdClient, ScriptdExited
from tests.support.hanging_file import hanging_program
from tests.support.waiting import wait_until

TIMEOUT_S = 20


@pytest.fixture
def events():
    return queue.Queue()


@pytest.fixture
def runner(events):
    process = ScriptdClient(1, events.put)
    yield process
    process.close()
    while events.get(timeout=TIMEOUT_S) != ScriptdExited(1):
        pass


def make_request(run_id, *argv, limit_s=0, env=None, names=None, login=False):
    return {
        "run": run_id, "argv": list(argv), "env": env or {}, "names": names or {}, "uid": None, "login": login,
        "limit_s": limit_s,
    }  # fmt: skip


def shell_request(run_id, text, **options):
    return make_request(run_id, "/bin/sh", "-c", text, **options)


def has_exited(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return "Z" in Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[:1]


def read_pid_file(path):
    wait_until(lambda: path.exists() and path.read_text().endswith("\n"))
    return int(path.read_text())


def test_exit_code_signal_and_output_are_reported(runner, events):
    runner.begin(shell_request(1, "echo out; echo err >&2; exit 3"))
    assert events.get(timeout=TIMEOUT_S) == ProgramResult(1, 3 << 8, None, "out\nerr\n")
    runner.begin(shell_request(2, "kill -TERM $$"))
    assert events.get(timeout=TIMEOUT_S) == ProgramResult(2, int(signal.SIGTERM))


def test_temporary_file_is_private_and_removed_after_run(runner, events):
    uid = 65534 if os.geteuid() == 0 else os.geteuid()
    runner.begin(shell_request(1, 'cat "$F"; stat -c " %a %u %n" "$F"') | {"files": {"F": "text"}, "uid": uid})
    *fields, path = events.get(timeout=TIMEOUT_S).output.split()
    assert fields == ["text", "600", str(uid)] and not Path(path).exists()


def test_missing_program_is_reported_and_next_one_runs(runner, events):
    runner.begin(make_request(1, "/nonexistent/program"))
    first = events.get(timeout=TIMEOUT_S)
    assert first.run == 1
    assert first.failed_to_start and first.error.startswith("cannot run /nonexistent/program")
    runner.begin(make_request(2, "/bin/true", env={"NAME": "with a \0 in it"}))
    assert events.get(timeout=TIMEOUT_S).error.startswith("cannot run /bin/true")
    runner.begin(shell_request(3, "exit 0"))
    assert events.get(timeout=TIMEOUT_S) == ProgramResult(3)


def test_environment_contains_only_requested_variables(runner, events):
    runner.begin(
        make_request(1, "/usr/bin/env", env={"A": "b c"}, names={"WHO": ["user", 0], "WHOSE": ["group", 987654]})
    )
    assert sorted(events.get(timeout=TIMEOUT_S).output.split("\n")) == ["", "A=b c", "WHO=root", "WHOSE=987654"]


def test_login_program_gets_user_environment(runner, events):
    runner.begin(make_request(1, "/usr/bin/env", login=True))
    names = {line.partition("=")[0] for line in events.get(timeout=TIMEOUT_S).output.split()}
    assert names == {"HOME", "USER", "LOGNAME", "SHELL", "PATH"}


def test_program_inherits_no_file_descriptors(runner, events):
    text = (
        "import os; link = '/proc/self/fd/{}'.format; "
        "print([n for n in range(99) if os.path.lexists(link(n))], os.readlink(link(0)))"
    )
    runner.begin(make_request(1, sys.executable, "-I", "-c", text))
    assert events.get(timeout=TIMEOUT_S).output == "[0, 1, 2] /dev/null\n"


def test_timed_out_program_is_killed_with_its_children(runner, events, tmp_path):
    child = tmp_path / "child"
    runner.begin(shell_request(1, f"sleep 1000 & echo $! > {child}; wait", limit_s=1))
    assert events.get(timeout=TIMEOUT_S) == ProgramResult(
        1, int(signal.SIGKILL), "the program timed out and was killed"
    )
    wait_until(lambda: has_exited(read_pid_file(child)))


def test_cancelled_program_reports_no_result(runner, events, tmp_path):
    runner.begin(shell_request(1, f"echo $$ > {tmp_path / 'pid'}; exec sleep 1000"))
    pid = read_pid_file(tmp_path / "pid")
    runner.end(1)
    runner.begin(shell_request(2, "exit 0"))
    assert events.get(timeout=TIMEOUT_S) == ProgramResult(2)
    wait_until(lambda: has_exited(pid))


def test_program_hanging_in_exec_blocks_no_other_and_times_out(runner, events, tmp_path):
    with hanging_program(tmp_path / "mail") as mail:
        runner.begin(make_request(1, mail))
        runner.begin(shell_request(2, "exit 0"))
        assert events.get(timeout=TIMEOUT_S) == ProgramResult(2)
        runner.begin(make_request(3, mail, limit_s=0.1))
        assert events.get(timeout=TIMEOUT_S) == ProgramResult(
            3, int(signal.SIGKILL), "the program timed out and was killed"
        )
        runner.end(1)


def test_large_output_does_not_block_and_is_truncated(runner, events):
    runner.begin(shell_request(1, "head -c 3000000 /dev/zero | tr '\\0' x"))
    ended = events.get(timeout=TIMEOUT_S)
    assert (ended.status, len(ended.output)) == (0, 2000)


def test_many_programs_run_concurrently(runner, events, tmp_path):
    os.mkfifo(tmp_path / "gate")
    for run in range(1, 41):
        runner.begin(shell_request(run, f"read line < {tmp_path / 'gate'}; exit 0", limit_s=TIMEOUT_S))
    with os.fdopen(os.open(tmp_path / "gate", os.O_RDWR), "wb", buffering=0) as gate:  # O_RDWR keeps a reader open
        gate.write(b"go\n" * 40)
        finished = {events.get(timeout=TIMEOUT_S).run for _ in range(40)}
    assert finished == set(range(1, 41))


def test_programs_are_killed_when_controller_closes_runner(events, tmp_path):
    process = ScriptdClient(1, events.put)
    process.begin(shell_request(1, f"echo $$ > {tmp_path / 'pid'}; sleep 1000"))
    pid = read_pid_file(tmp_path / "pid")
    process.close()
    assert events.get(timeout=TIMEOUT_S) == ScriptdExited(1)
    wait_until(lambda: has_exited(pid))


def test_programs_die_when_runner_is_killed(events, tmp_path):
    process = ScriptdClient(1, events.put)
    process.begin(shell_request(1, f"echo $$ $PPID > {tmp_path / 'pid'}; exec sleep 1000"))
    wait_until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text().endswith("\n"))
    pid, keeper_pid = map(int, (tmp_path / "pid").read_text().split())
    os.kill(keeper_pid, signal.SIGKILL)
    assert events.get(timeout=TIMEOUT_S) == ScriptdExited(1)
    wait_until(lambda: has_exited(pid))
