"""Limits by cgroup v2, where this daemon was given a subtree of its own. Standard library only.

Root may write to every group of the machine, so that alone says nothing. A subtree is ours where it was delegated, as
systemd marks the group of a unit with `Delegate=yes`, where this daemon runs in it or in a group right below, and
where nobody else keeps groups in it: the system's slices, a session's scope and what a user's own systemd manages are
left alone. Its controllers have to reach its children, so the daemon needs that group of its own below the unit's.
Everywhere else `step_group` gives None, and the step manager binds with affinity and watches the memory itself.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

MOUNT = Path("/sys/fs/cgroup")
_PREFIX = "flurm-"
"""How the groups of steps begin."""


def delegated_root(mount: Path = MOUNT, own: Path = Path("/proc/self/cgroup")) -> Path | None:
    """The directory below which step groups may be made; None where there is none."""
    try:
        line = next(line for line in own.read_text().splitlines() if line.startswith("0::"))
    except (OSError, StopIteration):
        return None
    group = mount / line.removeprefix("0::").lstrip("/")
    for candidate in (group, group.parent):
        with contextlib.suppress(OSError):
            if mount in candidate.parents and _is_ours(candidate, group) and _hands_memory_down(candidate):
                return candidate
    return None


def _is_ours(candidate: Path, group: Path) -> bool:
    """Whether a group was delegated, and holds nothing but the daemon's own group and those of its steps."""
    others = [each for each in candidate.iterdir() if each.is_dir() and each != group]
    return _is_delegated(candidate) and all(each.name.startswith(_PREFIX) for each in others)


def _is_delegated(group: Path) -> bool:
    """Whether systemd has marked a group so: for all to see from version 251 on, for root before."""
    for mark in ("user.delegate", "trusted.delegate"):
        with contextlib.suppress(OSError):
            return os.getxattr(group, mark) == b"1"
    return False


def _hands_memory_down(group: Path) -> bool:
    controllers = (group / "cgroup.subtree_control").read_text().split()
    return "memory" in controllers and os.access(group / "cgroup.procs", os.W_OK)


def step_group(plan: Mapping[str, Any]) -> StepGroup | None:
    """Makes the step's group with its limits; None where the plan names no root or the kernel refuses."""
    if not plan.get("cgroup_root"):
        return None
    group = StepGroup(Path(plan["cgroup_root"]) / f"{_PREFIX}{plan['name']}")
    try:
        group.path.mkdir(exist_ok=True)
        group.limits_memory = group.write("memory.max", str(plan["memory_mib"] << 20)) if plan["memory_mib"] else False
    except OSError:
        return None
    if group.limits_memory:
        group.write("memory.swap.max", "0")
        group.write("memory.oom.group", "1")
    if plan["cpu_ids"]:
        group.write("cpuset.cpus", ",".join(map(str, plan["cpu_ids"])))
    return group


class StepGroup:
    """One step's control group."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.limits_memory = False

    def write(self, name: str, value: str) -> bool:
        """Sets one knob; whether the kernel took it."""
        try:
            (self.path / name).write_text(value)
        except OSError:
            return False
        return True

    def enter(self) -> None:
        """Moves the calling process in; raises OSError where the kernel refuses."""
        (self.path / "cgroup.procs").write_text(str(os.getpid()))

    def kill(self) -> None:
        """Kills every process of the group at once (Linux 5.14 and later; a no-op before)."""
        self.write("cgroup.kill", "1")

    def count(self, file: str, name: str = "") -> int:
        """What the kernel has counted for this group under a name, or a file's only number; 0 where it does not say."""
        try:
            words = (self.path / file).read_text().split()
            return int(words[words.index(name) + 1 if name else 0])
        except (OSError, ValueError, IndexError):
            return 0

    def remove(self) -> None:
        """Takes the group away."""
        with contextlib.suppress(OSError):
            self.path.rmdir()
