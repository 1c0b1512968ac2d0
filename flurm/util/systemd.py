"""Notifications to systemd, in the protocol of sd_notify(3): readiness and the watchdog's keep-alive pings.

A daemon calls `claim_environment` before it starts any other program, so that jobs and site scripts do not inherit
systemd's variables. A daemon that replaces itself with exec passes `exec_environment()` to its successor.
"""

import contextlib
import faulthandler
import os
import socket

VARIABLES = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")
RELAXED_TIMEOUT_US = 600_000_000
"""The watchdog's timeout while a daemon starts or stops, when it sends no pings."""

_claimed: dict[str, str] = {}


def claim_environment() -> bool:
    """Move systemd's variables out of the environment, and return whether there is a socket to notify."""
    _claimed.update({name: os.environ.pop(name) for name in VARIABLES if name in os.environ})
    if watchdog_timeout_us():
        faulthandler.enable(2)  # systemd sends SIGABRT when the watchdog expires, and this prints all stacks.
        relax_watchdog()
    return bool(_claimed.get("NOTIFY_SOCKET"))


def exec_environment() -> dict[str, str]:
    """Return the environment for a daemon that replaces this one with exec, including systemd's variables."""
    return {**os.environ, **_claimed}


def watchdog_timeout_us() -> int:
    """Return the unit's WatchdogSec in microseconds, or 0 if systemd does not watch this process."""
    timeout, pid = _claimed.get("WATCHDOG_USEC", ""), str(os.getpid())
    return int(timeout) if timeout.isdecimal() and _claimed.get("WATCHDOG_PID", pid) == pid else 0


def notify_ready() -> None:
    """Tell systemd that the daemon has started."""
    _notify("READY=1")


def ping_watchdog() -> None:
    """Send a keep-alive ping, which also restores the configured timeout after `relax_watchdog`."""
    if timeout_us := watchdog_timeout_us():
        _notify(f"WATCHDOG=1\nWATCHDOG_USEC={timeout_us}")


def relax_watchdog() -> None:
    """Allow enough time before the next ping to stop the daemon or to load a large state."""
    if timeout_us := watchdog_timeout_us():
        _notify(f"WATCHDOG_USEC={max(timeout_us, RELAXED_TIMEOUT_US)}")


def _notify(message: str) -> None:
    """Send a message to systemd, if there is a socket. A failure is ignored, as sd_notify(3) recommends."""
    if address := _claimed.get("NOTIFY_SOCKET"):
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
            connection.settimeout(5.0)
            connection.sendto(message.encode(), "\0" + address[1:] if address.startswith("@") else address)
