"""Detects the local host's name, CPUs, memory and current user.

These are read once per configuration load and provide the defaults of a single-machine cluster. Tests pass their own
`Machine` instead.
"""

import os
import platform
import pwd
import re
import sys
from functools import lru_cache
from pathlib import Path

import msgspec

from flurm.portable import machine
from flurm.portable.machine import cpu_topology, disk_mib, total_memory

_FIRST_USER_UID = 500 if sys.platform == "darwin" else 1000
_INVALID_NAME_CHARS = re.compile(r"""[\s"'()\[\],=#\\\udc80-\udcff]+""")
"""Characters that occur in host names, as in `(none)` or `Ada's Mac`, but are invalid in host lists and slurm.conf."""


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """The hardware of one host and the user that runs FLURM on it."""

    hostname: str
    cpus: int = 1
    sockets: int = 1
    cores_per_socket: int = 1
    threads_per_core: int = 1
    memory_mib: int = 1024
    tmp_disk_mib: int = 0
    user: str = "root"
    is_root: bool = True
    state_home: str = "/root/.local/state"
    ordinary_uid: int | None = None
    """The uid of `user`, unless that is root or a service account."""


def detect_machine() -> Machine:
    """Detect the hardware and current user of the local host."""
    sockets, cores, threads = _topology_of(machine.CPU_ROOT, frozenset(machine.usable_cpus()))
    uid = os.geteuid()
    return Machine(
        hostname=_INVALID_NAME_CHARS.sub("-", platform.node().split(".")[0]).strip("-") or "localhost",
        cpus=sockets * cores * threads,
        sockets=sockets,
        cores_per_socket=cores,
        threads_per_core=threads,
        memory_mib=total_memory() >> 20,
        tmp_disk_mib=disk_mib("/tmp"),  # noqa: S108  # Slurm's default TmpFS
        user=_user_name(uid),
        is_root=uid == 0,
        ordinary_uid=uid if is_ordinary_user(uid) else None,
        state_home=os.environ.get("XDG_STATE_HOME") or f"{_home_directory().rstrip('/')}/.local/state",
    )


@lru_cache(1)
def _topology_of(cpu_root: Path, cpus: frozenset[int]) -> tuple[int, int, int]:
    """Return the topology of the usable `cpus`. Reading it takes several files for each, longer than a query."""
    return cpu_topology()


def is_ordinary_user(uid: int) -> bool:
    """Return whether a uid is neither root nor a service account, which has a system uid or no login shell."""
    if uid < _FIRST_USER_UID:
        return False
    try:
        entry = pwd.getpwuid(uid)
    except KeyError:
        return True
    # The account nobody has no login shell, but it is not dedicated to any service.
    return entry.pw_name == "nobody" or Path(entry.pw_shell).name not in ("nologin", "false")


def _home_directory() -> str:
    """Return the home directory, or "/" if there is no passwd entry and no $HOME, as in some containers."""
    try:
        return str(Path.home())
    except RuntimeError:
        return "/"


def _user_name(uid: int) -> str:
    """Return the login name for a uid, or the uid as text if it has no passwd entry."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
