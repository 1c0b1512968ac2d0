"""The user's login environment for `--get-user-env`, fetched by the task as the user inside the job.

A login profile is untrusted. It may hang, print endlessly, leave processes behind or kill its parent, so time and
output are bounded and it can affect only its own job. `su` is not used because it needs root, takes the groups from
this host instead of the job, and may open a session outside the job's cgroup.
"""

import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node.event_loop import wait_readable

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


LOGIN_TIMEOUT_S = 120.0
"""Matches slurmd's timeout."""

LOGIN_STAGE = "login"
"""The launch stage in which a task runs the user's login shell."""

NOT_FOUND = 127
NOT_FOUND_ADVICE = (
    "a program was not found; this job has the PATH of a login without a terminal, which skips most of ~/.bashrc, "
    "so set PATH in ~/.profile (or ~/.bash_profile if you have one) on the node, or in the job's script"
)
"""The notice for a job with a login environment that exits with the shell's status for a missing command."""

_MAX_OUTPUT_BYTES = 4 << 20
"""More than Linux accepts as a program's environment."""

_EXIT_TIMEOUT_S = 1.0
_SYSTEM_FILES = ("/etc/environment", "/etc/default/locale")
_BEGIN, _END = "flurm-environment-begins", "flurm-environment-ends"


class LoginEnvironmentError(Exception):
    """The user's login environment could not be retrieved."""


def login_environment(plan: StepPlan, timeout_s: float = LOGIN_TIMEOUT_S) -> dict[str, str]:
    """Run the user's login shell and return the variables it exports. Raises LoginEnvironmentError."""
    shell, home = plan["shell"] or "/bin/sh", plan["home"]
    base = {"PATH": "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"} | system_variables()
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
        raise LoginEnvironmentError(f"{shell} cannot be executed: {error}") from error
    assert process.stdout is not None
    with process.stdout as stream:
        try:
            output = _read_shell_output(stream.fileno(), timeout_s)
        except LoginEnvironmentError:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            raise
        finally:
            _reap(process)
    return extend_path(_parse_environment(output), plan["programs"].get("command_dir", ""))


def extend_path(variables: dict[str, str], directories: str) -> dict[str, str]:
    """Return the variables with some directories, separated by colons, at the end of PATH unless that is empty."""
    path = variables.get("PATH", "")
    missing = [directory for directory in directories.split(":") if directory and directory not in path.split(":")]
    return variables | {"PATH": ":".join([path, *missing])} if path and missing else variables


def _read_shell_output(fd: int, timeout_s: float) -> bytes:
    """Read the login shell's output up to the end marker, within the time and size limits."""
    output, end, deadline_s = bytearray(), f"\0{_END}".encode(), time.monotonic() + timeout_s
    while True:
        if not wait_readable([fd], deadline_s - time.monotonic()):
            raise LoginEnvironmentError(f"the login profile did not finish within {timeout_s:g} s")
        chunk = os.read(fd, 65536)
        if not chunk:
            raise LoginEnvironmentError("the login shell exited before printing its environment")
        searched = max(0, len(output) - len(end))
        output += chunk
        if output.find(end, searched) >= 0:
            return bytes(output)
        if len(output) > _MAX_OUTPUT_BYTES:
            raise LoginEnvironmentError(f"the login profile printed more than {_MAX_OUTPUT_BYTES >> 20} MiB")


def _reap(process: subprocess.Popen[bytes]) -> None:
    """Wait briefly for the `--get-user-env` login shell to exit, and kill it if it does not.

    Background processes, such as ssh-agent, stay with the job.
    """
    try:
        process.wait(_EXIT_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def _parse_environment(output: bytes) -> dict[str, str]:
    """Extract the variables from the login shell's output."""
    listing = output.partition(f"\n{_BEGIN}".encode())[2].rpartition(b"\0")[0]
    pairs = (os.fsdecode(item).partition("=") for item in listing.split(b"\0"))
    return {name: value for name, equals, value in pairs if equals and name != "_"}


def system_variables() -> dict[str, str]:
    """Return the system-wide login variables from the files that pam_env(8) reads."""
    variables: dict[str, str] = {}
    for path in _SYSTEM_FILES:
        with contextlib.suppress(OSError):
            for line in Path(path).read_text(errors="surrogateescape").splitlines():
                name, equals, value = line.strip().removeprefix("export ").partition("=")
                if equals and name and not name.startswith("#"):
                    variables[name.strip()] = value.strip().strip("\"'")
    return variables
