"""The handover of a daemon's process from one release to another, in a restart in place.

`Handover` and `CheckResult` are exchanged between releases. docs/internals/release-handover.md specifies them, and
every later release must keep reading format 1. The variables of this module describe the whole process.
"""

import contextlib
import os
import resource
import socket
import subprocess
import sys
import threading
from collections.abc import Iterable
from pathlib import Path
from typing import NoReturn

import msgspec

from flurm.config import munge_key
from flurm.otp.upgrade import UpgradeError
from flurm.upgrade import launcher
from flurm.util import inherited_fds, systemd
from flurm.util.interpreter import without_relative_paths

FORMAT = 1
CHECK_TIMEOUT_S = 300.0
_MAX_REPORT_BYTES = 4000


class ReleaseLocation(msgspec.Struct, frozen=True):
    """A release's version, and the directory that contains its `flurm` package."""

    version: str
    directory: str


class Handover(msgspec.Struct, frozen=True, kw_only=True):
    """The data with which a release continues as the daemon that another release has been running."""

    format: int
    command: tuple[str, ...]
    release: ReleaseLocation
    installed: str
    timeout_s: float
    previous: ReleaseLocation | None = None
    is_rollback: bool = False
    failure: str = ""
    title: tuple[str, ...] = ()
    descriptors: tuple[int, ...] = ()
    keys: dict[str, bytes] = {}
    node_pid: int = 0
    report_fd: int = -1


class CheckResult(msgspec.Struct, frozen=True):
    """A release's answer to the check that precedes a restart in place."""

    machine_versions: tuple[int, int]
    """The oldest and newest state machine versions under which the release can take over a running cluster."""
    warnings: tuple[str, ...] = ()


class Invocation(msgspec.Struct):
    """How this daemon was started, recorded before it changed its own limits."""

    command: tuple[str, ...]
    nofile_limits: tuple[int, int]
    launcher_source: str
    """A rollback needs the launcher even if the files of the running release have been deleted."""


invocation: Invocation | None = None
"""None if the daemon runs inside another program, which cannot be restarted in place."""
received: Handover | None = None
"""The handover with which this release was started, or None after an ordinary start."""
_unreported = threading.Lock()
_inherited_children: list[int] = []


def record_invocation(*command: str) -> None:
    """Record the command that starts this daemon again, the current open file limit and the launcher's source."""
    global invocation
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    invocation = Invocation(
        received.command if received else command, limits, Path(launcher.__file__).read_text(encoding="utf-8")
    )


def append_arguments(*arguments: str) -> None:
    """Override recorded options whose original values may not work a second time."""
    if invocation is not None and received is None:
        invocation.command += arguments


def read(fd: int) -> Handover:
    """Read a handover and close its descriptor. Raises UpgradeError if its format is unknown."""
    with open(fd, "rb") as file:
        document = msgspec.json.decode(file.read())
    if document["format"] != FORMAT:
        raise UpgradeError(f"this release cannot read handover format {document['format']}")
    return msgspec.convert(document, Handover)


def accept(handover: Handover) -> None:
    """Make the inherited descriptors and keys available to the daemon that is about to start."""
    global received
    received = handover
    inherited_fds.hold(handover.descriptors)
    munge_key.inherited_keys.update(handover.keys)
    with contextlib.suppress(OSError):
        children = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
        _inherited_children[:] = [pid for pid in map(int, children) if pid != handover.node_pid]


def report(failure: str = "") -> None:
    """Tell the launcher, once, whether this release stays. After a `failure`, it replaces this process."""
    if received is None or not _unreported.acquire(blocking=False):
        return
    inherited_fds.hold(())
    with socket.socket(fileno=received.report_fd) as channel:
        line = f"failed {' '.join(failure.split())}" if failure else "ready"
        channel.sendall(line.encode(errors="replace")[:_MAX_REPORT_BYTES] + b"\n")
        channel.recv(1)
    munge_key.inherited_keys.clear()
    for pid in _inherited_children:  # The previous release's helper processes exited when their pipes closed.
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, os.WNOHANG)


def check(handover: Handover) -> CheckResult:
    """Let the release import its daemon in a separate process, and return its answer. Raises UpgradeError."""
    version = handover.release.version
    if not Path(handover.release.directory, launcher.ENTRY_POINT).is_file():
        raise UpgradeError(
            f"release {version} does not support a restart in place, because it has no {launcher.ENTRY_POINT}; "
            "install it and restart the daemon"
        )
    plan = _build_plan("check", handover, None)
    argv, fd = launcher.prepare_command(plan)
    try:
        result = subprocess.run(
            argv, env=plan["environment"], pass_fds=(fd,), input=b"", capture_output=True, timeout=CHECK_TIMEOUT_S
        )
    except subprocess.TimeoutExpired:
        raise UpgradeError(f"release {version} could not be imported within {CHECK_TIMEOUT_S:g} s") from None
    finally:
        os.close(fd)
    if result.returncode == 0:
        with contextlib.suppress(msgspec.DecodeError):
            return msgspec.json.decode(result.stdout.strip().rpartition(b"\n")[2], type=CheckResult)
    reason = result.stderr.decode(errors="replace").strip().rpartition("\n")[2] or f"exit status {result.returncode}"
    if reason.startswith(("ModuleNotFoundError", "ImportError")):
        reason += f"; install the release's dependencies for {sys.executable}, or into its directory"
    raise UpgradeError(f"release {version} cannot be imported: {reason}")


class Restart:
    """A restart in place that is ready to be executed. It keeps the sockets and `locks` open while the daemon stops."""

    def __init__(self, target: Handover, fallback: Handover, locks: Iterable[Path]) -> None:
        """Do everything that can fail while the daemon is still serving. Raises OSError."""
        self._plan = _build_plan("run", target, fallback)
        title = received.title if received else Path("/proc/self/cmdline").read_text(errors="replace").split("\0")[1:-1]
        descriptors = inherited_fds.duplicate_open(locks)
        inherited_fds.hold(descriptors)
        self._set_fields(title=title, descriptors=descriptors, keys=msgspec.to_builtins(munge_key.loaded_keys))

    def cancel(self) -> None:
        """Close the descriptors that were kept, because the daemon is stopping for good."""
        inherited_fds.hold(())
        for fd in self._plan["handover"]["descriptors"]:
            os.close(fd)

    def execute(self, node_pid: int) -> NoReturn:
        """Replace this process with the other release, which adopts the embedded node daemon `node_pid`."""
        self._set_fields(node_pid=node_pid)
        launcher.execute(self._plan)

    def _set_fields(self, **fields: object) -> None:
        for name in ("handover", "fallback"):
            self._plan[name] |= fields


def _build_plan(mode: str, target: Handover, fallback: Handover | None) -> launcher.Plan:
    """Return the launcher's input. Raises OSError."""
    assert invocation is not None
    environment = without_relative_paths(systemd.exec_environment())
    flags = {
        "-P": True,
        "-Xutf8": sys.flags.utf8_mode,
        "-E": sys.flags.ignore_environment,
        "-s": sys.flags.no_user_site,
    }
    # Versions of systemd before 248 do not name the service's process.
    is_service = environment.get("SYSTEMD_EXEC_PID") == str(os.getpid()) or (
        "INVOCATION_ID" in environment and os.getppid() == 1
    )
    return {
        "mode": mode,
        "source": invocation.launcher_source,
        "interpreter": [sys.executable, *(flag for flag, is_set in flags.items() if is_set)],
        "environment": environment,
        "nofile_limits": invocation.nofile_limits,
        "process_name": Path("/proc/self/comm").read_text(errors="replace").strip(),
        "is_service": is_service,
        "handover": msgspec.to_builtins(target),
        "fallback": msgspec.to_builtins(fallback),
    }
