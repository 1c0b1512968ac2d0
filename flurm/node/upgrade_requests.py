"""Upgrade requests to the flurmd on this host, which has no control socket.

The client creates a locked file with one line of JSON in the spool directory and sends SIGURG, which releases without
this feature ignore. The daemon unlinks the file and appends its reply. Only root and the daemon's user can make a
request. docs/internals/release-handover.md specifies the format.
"""

import contextlib
import fcntl
import os
import secrets
import signal
import stat
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.node.daemon_startup import SpoolLock
from flurm.otp.upgrade import UpgradeError
from flurm.portable import processes, trusted_paths
from flurm.portable.files import try_lock
from flurm.upgrade.manager import ReleaseManager
from flurm.upgrade.requests import MARGIN_S, TIMEOUT_S, await_outcome

SIGNAL = signal.SIGURG
PREFIX = "upgrade-request-"
MAX_BYTES = 1 << 20
ACCEPT_TIMEOUT_S = 60.0
OUTCOME_TIMEOUT_S = 3.0
POLL_S = 0.1

log = structlog.get_logger(__name__)


class NodeRequest(msgspec.Struct, frozen=True):
    """A request to flurmd. `action` is "versions", "dry_run", "upgrade", "rollback" or "outcome"."""

    action: str
    location: str = ""
    restart: bool = False
    timeout_s: float = TIMEOUT_S


def send_request(spool_dir: Path, request: NodeRequest, timeout_s: float = MARGIN_S) -> Any:
    """Return the reply of the flurmd that uses `spool_dir`. Raises UpgradeError, TimeoutError or another OSError."""
    path, line = spool_dir / (PREFIX + secrets.token_hex(8)), msgspec.json.encode(request) + b"\n"
    fd, started_s = trusted_paths.open_file(path, os.O_RDWR | os.O_CREAT | os.O_EXCL), time.monotonic()
    try:
        if os.geteuid() == 0:
            os.fchown(fd, spool_dir.stat().st_uid, -1)
        fcntl.flock(fd, fcntl.LOCK_EX)
        os.write(fd, line)
        while not (data := os.pread(fd, MAX_BYTES, len(line))).endswith(b"\n"):
            is_accepted = not path.exists()
            if time.monotonic() - started_s > (timeout_s if is_accepted else min(timeout_s, ACCEPT_TIMEOUT_S)):
                raise TimeoutError(f"the flurmd on {spool_dir} does not answer; it may run an older release")
            if not is_accepted:
                _notify_daemon(SpoolLock(spool_dir))
            time.sleep(POLL_S)
    finally:
        os.close(fd)
        path.unlink(missing_ok=True)
    reply = msgspec.json.decode(data)
    if "error" in reply:
        raise UpgradeError(reply["error"])
    return reply["value"]


def change_release(spool_dir: Path, request: NodeRequest, report: Callable[[str], None]) -> str:
    """Send an upgrade or rollback request and return its outcome. Raises UpgradeError or OSError."""

    def ask() -> str | None:
        """Return the outcome so far, or None while the daemon is restarting."""
        with contextlib.suppress(TimeoutError):
            return str(send_request(spool_dir, NodeRequest("outcome"), OUTCOME_TIMEOUT_S))
        return None

    return await_outcome(send_request(spool_dir, request), ask, report, request.timeout_s)


def serve_requests(spool_dir: Path, manager: ReleaseManager) -> None:
    """Execute and answer the requests that are waiting in the spool directory."""
    for path in spool_dir.glob(f"{PREFIX}*"):
        try:
            with open(os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK), "r+b", buffering=0) as file:
                info = os.fstat(file.fileno())
                if info.st_uid not in (0, os.geteuid()) or info.st_mode != stat.S_IFREG | 0o600:
                    raise PermissionError("only root and the daemon's user may request an upgrade")
                if (line := file.read(MAX_BYTES)).endswith(b"\n"):
                    path.unlink()
                    if not try_lock(file.fileno()):  # A request that a killed client left must not run later.
                        file.write(msgspec.json.encode(_execute(line, manager)) + b"\n")
        except FileNotFoundError:  # The client has given up.
            continue
        except OSError as error:
            log.warning("upgrade request ignored", path=str(path), reason=str(error))


def _notify_daemon(lock: SpoolLock) -> None:
    if pid := lock.holder_pid():
        processes.send_signal(pid, SIGNAL, lambda: processes.has_open(pid, lock.path))


def _execute(line: bytes, manager: ReleaseManager) -> dict[str, Any]:
    try:
        request = msgspec.json.decode(line, type=NodeRequest)
        match request.action:
            case "versions":
                return {"value": manager.versions()}
            case "dry_run":
                return {"value": manager.dry_run(request.location, request.restart)}
            case "upgrade":
                return {"value": manager.upgrade(request.location, request.restart, request.timeout_s)}
            case "rollback":
                return {"value": manager.rollback(request.restart, request.timeout_s)}
            case "outcome":
                return {"value": manager.outcome()}
    except (UpgradeError, msgspec.DecodeError) as error:
        return {"error": str(error)}
    return {"error": f"this flurmd does not support the request '{request.action}'; it may run an older release"}
