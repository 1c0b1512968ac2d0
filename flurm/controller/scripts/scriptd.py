"""The script runner: a small single-threaded process that runs programs for the controller.

A multithreaded daemon should not fork, and a program must not outlive the controller that reports its result. This
process only forks, waits and kills. It reads one JSON object per line, to start a program:

    {"run": 7, "argv": [...], "env": {...}, "names": {"VAR": ["user" | "group", number]},
     "files": {"VAR": "text"}, "answer": "VAR", "uid": null | number, "login": false, "limit_s": 0}

or to kill one without reporting a result:

    {"end": 7}

It writes one line for each program that exits or fails to start:

    {"run": 7, "status": 256, "error": null, "output": "the start of its output", "answer": "..."}

`names` lists variables to set to a user or group name. A slow lookup delays only that program. `files` lists variables
to set to the path of a temporary file with the given text, which exists while the program runs. The final content of
the file that `answer` names is returned. `login` sets the user's HOME, USER, LOGNAME and SHELL, and a PATH. Without
root, `uid` is ignored unless `login` is set.

Each program leads its own session and has only /dev/null and an output pipe open. Its process group is killed at the
time limit, on request, and when stdin closes because the controller has exited. The runner never blocks on a program's
start or death, since either can hang on a disk.

The process starts without site-packages, so it may import only the standard library.
"""

import ctypes
import grp
import json
import os
import pwd
import selectors
import signal
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, BinaryIO, NoReturn

MAX_OUTPUT_BYTES = 2000
MAX_RESULT_BYTES = 1 << 21
MAX_FINAL_READS = 16
KILL_TIMEOUT_S = 2.0
"""A timed-out program is reported after this long even if it has not died."""
LOGIN_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None)


class RunningProgram:
    """A forked program with its pipes, temporary files and deadline."""

    def __init__(self, request: dict[str, Any], resources: ExitStack) -> None:
        """Create the temporary files and pipes for a site program's start `request`, and fork the program.

        Their cleanup is registered on `resources`, and moves to `self.resources` once the fork succeeds.
        """
        self.run_id: int = request["run"]
        self.deadline_s = time.monotonic() + request["limit_s"] if request["limit_s"] else float("inf")
        self.output = b""
        self.error: str | None = None
        environment = dict(request["env"])
        owner = request["uid"] if _should_switch_user(request) else -1
        for variable, text in request.get("files", {}).items():
            environment[variable] = _write_temp_file(text, owner, resources)
        self.result_file: BinaryIO | None = None
        if "answer" in request:
            # `resources` closes it.
            self.result_file = resources.enter_context(Path(environment[request["answer"]]).open("rb"))  # noqa: SIM115
        with ExitStack() as child_fds:
            self.output_fd, output_writer = _pipe(resources, child_fds)
            self.error_fd, error_writer = _pipe(resources, child_fds)
            self.pid = os.fork()
            if not self.pid:
                _exec_child(request, environment, output_writer, error_writer)
        self.resources = resources.pop_all()

    def kill(self) -> None:
        """Kill the program and its process group.

        The group ID cannot be reused until the program has been reaped.
        """
        try:
            os.killpg(self.pid, signal.SIGKILL)
        except ProcessLookupError, PermissionError:  # It is not in the group, or (macOS) the group has only zombies.
            os.kill(self.pid, signal.SIGKILL)


class ScriptDaemon:
    """The event loop that starts, monitors and kills site programs for the controller."""

    def __init__(self) -> None:
        """Set up polling for requests on stdin and for SIGCHLD, for which a handler is installed."""
        self._selector = selectors.DefaultSelector()
        self._running: dict[int, RunningProgram] = {}
        self._input = b""
        self._selector.register(0, selectors.EVENT_READ, None)
        self._signal_fd, wakeup_fd = os.pipe()
        os.set_blocking(wakeup_fd, False)
        signal.set_wakeup_fd(wakeup_fd, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        self._selector.register(self._signal_fd, selectors.EVENT_READ, None)

    def serve(self) -> None:
        """Serve requests until stdin closes, then kill all remaining programs."""
        try:
            while True:
                for key, _ in self._selector.select(self._select_timeout_s()):
                    if key.fd == self._signal_fd:
                        self._reap_children()
                    elif key.data is None:
                        if not self._read_requests():
                            return
                    elif key.data in self._running.values():  # An earlier event in this batch may have removed it.
                        self._read_output(key.data, key.fd)
                self._kill_timed_out()
        finally:
            for program in list(self._running.values()):
                program.kill()
                program.resources.close()

    def _reap_children(self) -> None:
        """After a signal, reap all exited children and report the results of the programs still tracked."""
        os.read(self._signal_fd, 1 << 16)
        with suppress(ChildProcessError):
            while (reaped := os.waitpid(-1, os.WNOHANG))[0]:
                for program in [child for child in self._running.values() if child.pid == reaped[0]]:
                    self._finish(program, os.waitstatus_to_exitcode(reaped[1]))

    def _select_timeout_s(self) -> float | None:
        """Return the time until the earliest program deadline, or None if there is none."""
        soonest_s = min((child.deadline_s for child in self._running.values()), default=float("inf"))
        return None if soonest_s == float("inf") else max(0.0, soonest_s - time.monotonic())

    def _kill_timed_out(self) -> None:
        """Kill programs that are past their time limit, and report those that have survived the kill."""
        now_s = time.monotonic()
        for program in [child for child in self._running.values() if child.deadline_s <= now_s]:
            if program.error is None:
                program.error, program.deadline_s = "the program timed out and was killed", now_s + KILL_TIMEOUT_S
                program.kill()
            else:
                program.error = "the program timed out and cannot be killed"
                self._finish(program, -signal.SIGKILL)

    def _read_requests(self) -> bool:
        """Read and execute requests from stdin. Return False at end of file."""
        data = os.read(0, 1 << 16)
        *lines, self._input = (self._input + data).split(b"\n")
        for line in lines:
            request = json.loads(line)
            if "end" in request:
                self._cancel(request["end"])
            else:
                self._start(request)
        return bool(data)

    def _start(self, request: dict[str, Any]) -> None:
        """Fork the program that a controller's request describes, or report why it cannot start."""
        try:
            with ExitStack() as resources:
                program = RunningProgram(request, resources)
        except (OSError, KeyError, ValueError) as error:
            _report_result(request["run"], 0, _start_error_message(request, error), b"")
            return
        self._running[program.run_id] = program
        self._selector.register(program.output_fd, selectors.EVENT_READ, program)

    def _cancel(self, run_id: int) -> None:
        """Kill and forget a running program without reporting a result. An unknown ID is ignored."""
        program = self._running.get(run_id)
        if program is not None:
            program.kill()
            self._drop(program)

    def _read_output(self, program: RunningProgram, fd: int) -> bool:
        """Read a program's available output, and return whether there was any."""
        try:
            data = os.read(fd, 1 << 16)
        except BlockingIOError:
            return False
        program.output = (program.output + data)[:MAX_OUTPUT_BYTES]
        if not data:
            self._selector.unregister(fd)
        return bool(data)

    def _finish(self, program: RunningProgram, code: int) -> None:
        """Collect a finished program's output, release its resources and report its result."""
        for _ in range(MAX_FINAL_READS):  # Bounded, because its children may keep writing.
            if program.output_fd not in self._selector.get_map() or not self._read_output(program, program.output_fd):
                break
        status = -code if code < 0 else code << 8
        with suppress(BlockingIOError):
            if start_error := os.read(program.error_fd, MAX_OUTPUT_BYTES):
                status, program.error = 0, start_error.decode(errors="replace")
        result = program.result_file.read(MAX_RESULT_BYTES) if program.result_file is not None else b""
        self._drop(program)
        _report_result(program.run_id, status, program.error, program.output, result)

    def _drop(self, program: RunningProgram) -> None:
        """Stop tracking a program, close its pipes and delete its temporary files, without killing it."""
        del self._running[program.run_id]
        if program.output_fd in self._selector.get_map():
            self._selector.unregister(program.output_fd)
        program.resources.close()


def _pipe(readers: ExitStack, writers: ExitStack) -> tuple[int, int]:
    """Create a pipe with a non-blocking read end, and register each end for closing on its stack."""
    read_fd, write_fd = os.pipe()
    readers.callback(os.close, read_fd)
    writers.callback(os.close, write_fd)
    os.set_blocking(read_fd, False)
    return read_fd, write_fd


def _should_switch_user(request: dict[str, Any]) -> bool:
    """Return whether a site program must switch to the UID in its start request.

    That UID must differ from this process's. Without root, it is ignored unless the request has `login` set.
    """
    return request["uid"] not in (None, os.geteuid()) and (os.geteuid() == 0 or request["login"])


def _exec_child(
    request: dict[str, Any], environment: dict[str, str], output_writer: int, error_writer: int
) -> NoReturn:
    """In the forked child, execute the program, or write the failure to `error_writer` and exit."""
    try:
        os.setsid()
        signal.set_wakeup_fd(-1)
        for signum in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these signals.
            signal.signal(signum, signal.SIG_DFL)
        os.dup2(os.open(os.devnull, os.O_RDWR), 0)
        os.dup2(output_writer, 1)
        os.dup2(output_writer, 2)
        os.umask(0o022)
        environment |= _name_service_variables(request)
        if _should_switch_user(request):
            entry = pwd.getpwuid(request["uid"])
            os.setgroups(os.getgrouplist(entry.pw_name, entry.pw_gid))
            os.setregid(entry.pw_gid, entry.pw_gid)
            os.setreuid(entry.pw_uid, entry.pw_uid)
        _set_parent_death_signal()
        os.execvpe(request["argv"][0], request["argv"], environment)  # noqa: S606  # The site's own program.
    except Exception as error:
        os.write(error_writer, _start_error_message(request, error).encode(errors="replace")[:MAX_OUTPUT_BYTES])
    finally:
        os._exit(127)


def _start_error_message(request: dict[str, Any], error: Exception) -> str:
    """Return the "cannot run" message by which the controller recognizes a program that did not start."""
    return f"cannot run {request['argv'][0]}: {error}"


def _name_service_variables(request: dict[str, Any]) -> dict[str, str]:
    """Return the environment variables that require user or group lookups."""
    variables = {variable: _lookup_name(kind, numeric_id) for variable, (kind, numeric_id) in request["names"].items()}
    if request["login"]:
        entry = pwd.getpwuid(os.geteuid() if request["uid"] is None else request["uid"])
        variables |= {
            "HOME": entry.pw_dir, "USER": entry.pw_name, "LOGNAME": entry.pw_name, "SHELL": entry.pw_shell,
            "PATH": LOGIN_PATH,
        }  # fmt: skip
    return variables


def _write_temp_file(text: str, uid: int, resources: ExitStack) -> str:
    """Write `text` to a temporary file that only `uid` can read, and return its path."""
    descriptor, path = tempfile.mkstemp(prefix="flurm-program-")
    resources.callback(_remove, path)
    with open(descriptor, "w", encoding="utf-8", errors="surrogateescape") as file:
        file.write(text)
        os.fchown(descriptor, uid, -1)
    return path


def _remove(path: str) -> None:
    """Delete a temporary file, ignoring errors."""
    with suppress(OSError):  # The program may have removed it.
        Path(path).unlink()


def _set_parent_death_signal() -> None:
    """On Linux, have this child killed if the runner dies. Safe after fork, because the runner has one thread."""
    if sys.platform == "linux":
        _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _lookup_name(kind: str, numeric_id: int) -> str:
    """Return the name of a user or group, or its ID as a string if it is unknown."""
    try:
        return pwd.getpwuid(numeric_id).pw_name if kind == "user" else grp.getgrgid(numeric_id).gr_name
    except KeyError:
        return str(numeric_id)


def _report_result(run_id: int, status: int, error: str | None, output: bytes, result: bytes = b"") -> None:
    """Send a program's outcome to the controller as a JSON line on stdout.

    `status` is its wait status, and `result` the content of its result file.
    """
    message = {"run": run_id, "status": status, "error": error, "output": output.decode(errors="replace")}
    message |= {"answer": result.decode(errors="replace")} if result else {}
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(signum, lambda *_: None)  # Unlike SIG_IGN, a handler is not inherited by programs.
    ScriptDaemon().serve()
