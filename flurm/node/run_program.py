"""Runs a site's programs one after the other, as the daemon's own user, and says what became of them.

Each is a process group of its own with /dev/null as its input. What it prints is kept for the message of a failure and
for nothing else. A program is over when its process has ended: what it leaves in the background lives on.
Its time also holds for finding and loading it, which may hang on a file server. One for which the system has no
process or open file has not failed: it is begun when there is one, within `SHORTAGE_S`.
"""

from __future__ import annotations

import contextlib
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from typing import IO, TypeVar

from flurm.node.programs import NoSuchProgram, matching
from flurm.os_errors import is_shortage
from flurm.portable import files
from flurm.portable.waiting import end_of
from flurm.threads import begun

__all__ = ["patiently", "run_all", "run_one"]

SHORTAGE_S, _AGAIN_S = 60.0, 0.2
_ROOM_BYTES = 16 << 20
_T = TypeVar("_T")
_TERM_GRACE_S = 1.0
_KEPT_BYTES = 2048
_MAX_VARIABLE_BYTES = 128 << 10
"""Linux's MAX_ARG_STRLEN: the limit on one NAME=value string, including its terminating NUL."""
_VFORK_STOPS_ALL = sys.version_info < (3, 11, 5)
"""These may keep the interpreter's lock until the program is loaded; where a user is named they fork instead."""


def run_all(patterns: tuple[str, ...], environment: Mapping[str, str], timeout_s: float | None = None) -> str | None:
    """Run all programs of a Prolog or Epilog, each for at most `timeout_s`; the first that fails ends the row.

    Returns what was wrong, None where nothing was.
    """
    try:
        paths = patiently(
            lambda: begun("locates site-configured programs", lambda: matching(patterns)).result(timeout_s)
        )
    except NoSuchProgram as error:
        return str(error)
    except TimeoutError:
        return f"looking up {','.join(patterns)} timed out after {timeout_s:g} s: its file system is not responding"
    for path in paths:
        failure = run_one([path], environment, timeout_s)
        if failure is not None:
            return failure
    return None


def run_one(argv: Sequence[str], environment: Mapping[str, str], timeout_s: float | None = None) -> str | None:
    """Run one program; returns what was wrong with it, None where it ended with 0."""
    try:
        return patiently(lambda: _run(argv, environment, timeout_s))
    except OSError as error:
        return f"{argv[0]} cannot be executed: {error.strerror}"


def patiently(attempt: Callable[[], _T]) -> _T:
    """What comes of an attempt, which is made again while the system is short of processes, threads or open files."""
    until_s = time.monotonic() + SHORTAGE_S
    while True:
        try:
            return attempt()
        except (OSError, RuntimeError) as error:
            if not is_shortage(error) or time.monotonic() > until_s:
                raise
        time.sleep(_AGAIN_S)


def _run(argv: Sequence[str], environment: Mapping[str, str], timeout_s: float | None) -> str | None:
    """Raises OSError and RuntimeError only where the program has not begun."""
    with _for_output() as output:
        loading = begun("starts a site-configured program", lambda: _started(argv, environment, output))
        if not wait([loading], timeout_s).done:
            loading.add_done_callback(_end_late_one)
            return f"{argv[0]} did not start within {timeout_s:g} s: its file system is not responding"
        process = loading.result()
        try:
            status = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            with contextlib.suppress(OSError):
                patiently(lambda: _end(process))
            return f"{argv[0]} timed out and was killed after {timeout_s:g} s{_printed(output)}"
        if status == 0:
            return None
        how = f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"
        return f"{argv[0]} {how}{_printed(output)}"


def _for_output() -> IO[bytes]:
    """In memory where jobs have filled /tmp: a program may fail of a line that it cannot print."""
    with contextlib.suppress(OSError):
        if shutil.disk_usage(tempfile.gettempdir()).free >= _ROOM_BYTES:
            return tempfile.TemporaryFile()
    return files.nameless()


def _started(argv: Sequence[str], environment: Mapping[str, str], output: IO[bytes]) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        argv,
        env=_within_exec_limits(_as_c_reads(environment)),
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=subprocess.STDOUT,
        process_group=0,
        user=os.getuid() if _VFORK_STOPS_ALL and os.getuid() == os.geteuid() else None,
    )


def _end_late_one(loading: Future[subprocess.Popen[bytes]]) -> None:
    if loading.exception() is None:
        _end(loading.result())


def _as_c_reads(environment: Mapping[str, str]) -> dict[str, bytes]:
    """The variables up to their first NUL, whatever this daemon's locale: a text that some user has written must not
    keep a site's program from running, as a node whose Prolog fails gets no further jobs."""
    return {name: value.partition("\0")[0].encode("utf-8", "surrogateescape") for name, value in environment.items()}


def _within_exec_limits(environment: dict[str, bytes]) -> dict[str, bytes]:
    """Omit the longest variables until execve(2) accepts the rest.

    Users choose some of the values, and E2BIG from a Prolog would drain the node. Values are never truncated, because
    a truncated path names a different file.
    """
    sizes = {name: len(os.fsencode(name)) + len(value) + len(b"=\0") for name, value in environment.items()}
    free_bytes = os.sysconf("SC_ARG_MAX") // 2  # The other half is for the commands that the program runs.
    kept = dict(environment)
    for name in sorted(sizes, key=sizes.__getitem__):
        free_bytes -= sizes[name]
        if sizes[name] > _MAX_VARIABLE_BYTES or free_bytes < 0:
            del kept[name]
    return kept


def _end(process: subprocess.Popen[bytes]) -> None:
    """End a program with its group, whose number nobody else gets before the program has been waited for."""
    handle, end = end_of(process.pid), select.poll()
    end.register(handle, select.POLLIN)
    try:
        for signum in (signal.SIGTERM, signal.SIGKILL):
            with contextlib.suppress(ProcessLookupError, PermissionError):  # a Mac's word for a group of zombies
                os.killpg(process.pid, signum)
            end.poll(_TERM_GRACE_S * 1000)
    finally:
        os.close(handle)
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(_TERM_GRACE_S)


def _printed(output: IO[bytes]) -> str:
    output.seek(0)
    text = output.read(_KEPT_BYTES).decode(errors="replace").strip()
    return f": {text}" if text else ""
