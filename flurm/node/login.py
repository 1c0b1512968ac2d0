"""What a user's login shell exports, for `--get-user-env`: fetched by the task itself, as the user and inside the job.

A profile is the user's program. It may hang, print without end, leave processes behind or kill whoever runs it: time
and size are bounded, and all it can reach belongs to its own job. `su` is not used: it needs root, takes the groups
from this host instead of the job, and may open a session of its own, outside the job's control group. Standard library
only.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path
from typing import Any

from flurm.node.loop import with_input

__all__ = ["LOGIN_PATIENCE_S", "LOGIN_STAGE", "NoLoginError", "login_environment"]

LOGIN_PATIENCE_S = 120.0
"""As long as slurmd waits for it."""

LOGIN_STAGE = "login"
"""The launch stage in which a task runs the user's login shell."""

_MOST_BYTES = 4 << 20
"""More than Linux takes as the environment of a program."""

_EXIT_PATIENCE_S = 1.0
_SYSTEM_FILES = ("/etc/environment", "/etc/default/locale")
_BEGIN, _END = "flurm-environment-begins", "flurm-environment-ends"


class NoLoginError(Exception):
    """A login environment cannot be had; says why."""


def login_environment(plan: dict[str, Any], patience_s: float = LOGIN_PATIENCE_S) -> dict[str, str]:
    """The variables that the user's login shell exports; raises NoLoginError."""
    shell, home = plan["shell"] or "/bin/sh", plan["home"]
    base = {"PATH": "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"} | _system_variables()
    base |= {"HOME": home, "USER": plan["user"], "LOGNAME": plan["user"], "SHELL": shell}
    try:
        process = subprocess.Popen(
            [f"-{Path(shell).name}", "-c", f"echo; printf %s {_BEGIN}; /usr/bin/env -0; printf %s {_END}"],
            executable=shell,
            env=base,
            cwd=home if home and os.access(home, os.X_OK) else "/",
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            process_group=0,
        )
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        raise NoLoginError(f"{shell} cannot be executed: {error}") from error
    assert process.stdout is not None
    with process.stdout as stream:
        try:
            printed = _read(stream.fileno(), patience_s)
        except NoLoginError:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            raise
        finally:
            _reap(process)
    return _variables(printed)


def _read(handle: int, patience_s: float) -> bytes:
    """What a login shell prints up to the end of its environment."""
    printed, end, deadline_s = bytearray(), f"\0{_END}".encode(), time.monotonic() + patience_s
    while True:
        if not with_input([handle], deadline_s - time.monotonic()):
            raise NoLoginError(f"the login profile did not finish within {patience_s:g} s")
        piece = os.read(handle, 65536)
        if not piece:
            raise NoLoginError("the login shell exited before printing its environment")
        searched = max(0, len(printed) - len(end))
        printed += piece
        if printed.find(end, searched) >= 0:
            return bytes(printed)
        if len(printed) > _MOST_BYTES:
            raise NoLoginError(f"the login profile printed more than {_MOST_BYTES >> 20} MiB")


def _reap(process: subprocess.Popen[bytes]) -> None:
    """Waits for the shell alone: what a profile starts in the background, such as an agent for keys, is the job's."""
    try:
        process.wait(_EXIT_PATIENCE_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def _variables(printed: bytes) -> dict[str, str]:
    listing = printed.partition(f"\n{_BEGIN}".encode())[2].rpartition(b"\0")[0]
    pairs = (os.fsdecode(item).partition("=") for item in listing.split(b"\0"))
    return {name: value for name, equals, value in pairs if equals and name != "_"}


def _system_variables() -> dict[str, str]:
    """What this host sets for everybody who logs in, in the files that pam_env(8) reads."""
    variables: dict[str, str] = {}
    for path in _SYSTEM_FILES:
        with contextlib.suppress(OSError):
            for line in Path(path).read_text(errors="surrogateescape").splitlines():
                name, equals, value = line.strip().removeprefix("export ").partition("=")
                if equals and name and not name.startswith("#"):
                    variables[name.strip()] = value.strip().strip("\"'")
    return variables
