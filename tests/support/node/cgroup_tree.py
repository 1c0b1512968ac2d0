"""A real cgroup v2 for a test, below the one in which the test runs."""

import os
import tempfile
from pathlib import Path

from tests.support.waiting import wait_until

_MOUNTS = Path("/proc/mounts").read_text().splitlines() if Path("/proc/mounts").exists() else []
CGROUP2_MOUNT = next((line.split()[1] for line in _MOUNTS if " cgroup2 " in line), None)
CAN_CREATE_CGROUPS = bool(CGROUP2_MOUNT and os.access(CGROUP2_MOUNT, os.W_OK))


def create_cgroup() -> Path:
    """Create an empty cgroup, which the caller removes."""
    current = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    return Path(tempfile.mkdtemp(prefix="flurm-test-", dir=f"{CGROUP2_MOUNT}{current}"))


def remove_cgroup(top: Path) -> None:
    """Remove a cgroup and those below it, once their processes have ended."""
    wait_until(lambda: "populated 0" in (top / "cgroup.events").read_text(), 240)
    for group, _, _ in os.walk(top, topdown=False):
        Path(group).rmdir()
