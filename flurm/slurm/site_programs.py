"""Execution of site programs, such as Prolog and Epilog, as flurmd's own user.

Each program gets its own process group and /dev/null as input. Its output is quoted in the failure message. A
program is finished when its main process exits, and its background processes keep running.

The timeout also applies to finding and loading the program, which can hang on a file server. If the system is out of
processes or file descriptors, the start is retried for up to `SHORTAGE_TIMEOUT_S`.
"""

import contextlib
import glob
import os
import select
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from typing import IO

from flurm.portable import files
from flurm.portable.polling import open_exit_fd
from flurm.util.os_errors import is_resource_exhausted
from flurm.util.threads import run_in_thread

SHORTAGE_TIMEOUT_S, _RETRY_DELAY_S = 60.0, 0.2
_MIN_TMP_FREE_BYTES = 16 << 20
_TERM_GRACE_S = 1.0
_MAX_OUTPUT_BYTES = 2048
_MAX_RESULT_BYTES = 64 << 10
_MAX_VARIABLE_BYTES = 128 << 10
"""Linux's MAX_ARG_STRLEN: the limit on one NAME=value string, including its terminating NUL."""


def run_site_programs(
    patterns: tuple[str, ...], environment: Mapping[str, str], timeout_s: float | None = None
) -> str | None:
    """Run the programs of a Prolog or Epilog in order, each for at most `timeout_s`, until one fails.

    Return a description of the failure, or None on success.
    """
    try:
        paths = retry_on_shortage(
            lambda: run_in_thread("locates site-configured programs", lambda: expand_program_patterns(patterns)).result(
                timeout_s
            )
        )
    except ProgramNotFoundError as error:
        return str(error)
    except TimeoutError:
        return f"looking up {','.join(patterns)} timed out after {timeout_s:g} s: its file system is not responding"
    for path in paths:
        failure = run_site_program([path], environment, timeout_s)
        if failure is not None:
            return failure
    return None


def run_site_program(
    argv: Sequence[str], environment: Mapping[str, str], timeout_s: float | None = None, lines: list[str] | None = None
) -> str | None:
    """Run one program and return a description of its failure, or None if it exited with status 0.

    On success, the start of its output is appended to `lines`.
    """
    try:
        return retry_on_shortage(lambda: _run(argv, environment, timeout_s, lines))
    except OSError as error:
        return f"{argv[0]} cannot be executed: {error.strerror}"


def retry_on_shortage[T](attempt: Callable[[], T]) -> T:
    """Return `attempt()`, retrying for a limited time while processes, threads or descriptors run short."""
    deadline_s = time.monotonic() + SHORTAGE_TIMEOUT_S
    while True:
        try:
            return attempt()
        except (OSError, RuntimeError) as error:
            if not is_resource_exhausted(error) or time.monotonic() > deadline_s:
                raise
        time.sleep(_RETRY_DELAY_S)


def _run(
    argv: Sequence[str], environment: Mapping[str, str], timeout_s: float | None, lines: list[str] | None
) -> str | None:
    """Run a site program, such as a Prolog, once. Return a failure description, or None on success.

    Raises OSError or RuntimeError only if the program did not start.
    """
    with _open_capture_file() as output:
        loading = run_in_thread("starts a site-configured program", lambda: _spawn(argv, environment, output))
        if not wait([loading], timeout_s).done:
            loading.add_done_callback(_kill_late_process)
            return f"{argv[0]} did not start within {timeout_s:g} s: its file system is not responding"
        process = loading.result()
        try:
            status = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            with contextlib.suppress(OSError):
                retry_on_shortage(lambda: _kill_process_group(process))
            return f"{argv[0]} timed out and was killed after {timeout_s:g} s{_format_output(output)}"
        if status == 0:
            if lines is not None:
                output.seek(0)
                lines += output.read(_MAX_RESULT_BYTES).decode(errors="replace").splitlines()
            return None
        outcome = f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"
        return f"{argv[0]} {outcome}{_format_output(output)}"


def _open_capture_file() -> IO[bytes]:
    """Open a temporary file for a program's output, in memory if a full /tmp could make its writes fail."""
    with contextlib.suppress(OSError):
        if shutil.disk_usage(tempfile.gettempdir()).free >= _MIN_TMP_FREE_BYTES:
            return tempfile.TemporaryFile()
    return files.open_anonymous_file()


def _spawn(argv: Sequence[str], environment: Mapping[str, str], output: IO[bytes]) -> subprocess.Popen[bytes]:
    """Start a site program, such as a Prolog, in its own process group.

    Its stdout and stderr go to `output`. Variables that are too large for execve(2) are omitted.
    """
    return subprocess.Popen(
        argv,
        env=_within_exec_limits(_encode_environment(environment)),
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=subprocess.STDOUT,
        process_group=0,
    )


def _kill_late_process(loading: Future[subprocess.Popen[bytes]]) -> None:
    """Kill a program that started only after its timeout had expired."""
    if loading.exception() is None:
        _kill_process_group(loading.result())


def _encode_environment(environment: Mapping[str, str]) -> dict[str, bytes]:
    """Encode the values as UTF-8, regardless of the locale, and cut each at its first NUL.

    User-supplied text must not keep a site program from running, because a failed Prolog drains the node.
    """
    return {name: value.partition("\0")[0].encode("utf-8", "surrogateescape") for name, value in environment.items()}


def _within_exec_limits(environment: dict[str, bytes]) -> dict[str, bytes]:
    """Omit the longest variables until execve(2) accepts the rest.

    Users choose some of the values, and E2BIG from a Prolog would drain the node. Values are never truncated, because
    a truncated path names a different file.
    """
    sizes = {name: len(os.fsencode(name)) + len(value) + len(b"=\0") for name, value in environment.items()}
    free_bytes = os.sysconf("SC_ARG_MAX") // 2  # The other half is for the commands that the program runs.
    trimmed = dict(environment)
    for name in sorted(sizes, key=sizes.__getitem__):
        free_bytes -= sizes[name]
        if sizes[name] > _MAX_VARIABLE_BYTES or free_bytes < 0:
            del trimmed[name]
    return trimmed


def _kill_process_group(process: subprocess.Popen[bytes]) -> None:
    """Send SIGTERM and then SIGKILL to a program's process group, and reap the program.

    The group ID cannot be reused before the program is reaped.
    """
    exit_fd, poller = open_exit_fd(process.pid), select.poll()
    poller.register(exit_fd, select.POLLIN)
    try:
        for signum in (signal.SIGTERM, signal.SIGKILL):
            # macOS returns EPERM for a group of zombies.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signum)
            poller.poll(_TERM_GRACE_S * 1000)
    finally:
        os.close(exit_fd)
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(_TERM_GRACE_S)


def _format_output(output: IO[bytes]) -> str:
    """Return the start of the captured output as a suffix for a failure message, or "" if there is none."""
    output.seek(0)
    text = output.read(_MAX_OUTPUT_BYTES).decode(errors="replace").strip()
    return f": {text}" if text else ""


class ProgramNotFoundError(Exception):
    """A program path or pattern in slurm.conf matches nothing on this node."""


def expand_program_patterns(patterns: tuple[str, ...]) -> list[str]:
    """Expand glob patterns into program paths, each pattern's in reverse alphabetical order as in Slurm.

    Raises ProgramNotFoundError if a pattern matches nothing, and OSError if file descriptors are exhausted.
    """
    paths: list[str] = []
    for pattern in patterns:
        if not (matches := _glob_reversed(pattern)):
            os.close(os.open(os.devnull, os.O_RDONLY))  # glob hides a descriptor shortage; this raises it.
            matches = _glob_reversed(pattern)
        if not matches:
            raise ProgramNotFoundError(f"no program matches {pattern}")
        paths += matches
    return paths


def _glob_reversed(pattern: str) -> list[str]:
    """Return the paths that match a glob pattern in reverse alphabetical order."""
    return sorted(glob.glob(pattern), reverse=True)  # noqa: PTH207  # The patterns are absolute.
