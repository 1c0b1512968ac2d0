"""Limits by cgroup v2, where this daemon was given a subtree of its own. Standard library only.

Root may write to every group of the machine, so that alone says nothing. A subtree is ours where it was delegated, as
systemd marks the group of a unit with `Delegate=yes`, where this daemon runs in it or in a group right below, and
where nobody else keeps groups in it: the system's slices, a session's scope and what a user's own systemd manages are
left alone. It has a group for each job, and in that one for each step.

Devices are kept apart in any such subtree. Memory, CPUs and processes take controllers, which a group hands down only
if it has no process itself: the jobs need their own scope (see `systemd_scope`), or the daemon a subgroup of its unit.
Otherwise the step manager binds with affinity and watches the memory itself.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flurm.node import device_filter

MOUNT = Path("/sys/fs/cgroup")
_PREFIX = "flurm-"
"""How the groups of jobs begin."""


def delegated_root(mount: Path = MOUNT, own: Path = Path("/proc/self/cgroup"), *, prepares: bool = True) -> Path | None:
    """The directory below which step groups may be made, which it `prepares` for them; None where there is none."""
    try:
        line = next(line for line in own.read_text().splitlines() if line.startswith("0::"))
    except (OSError, StopIteration):
        return None
    group = mount / line.removeprefix("0::").lstrip("/")
    for candidate in (group.parent, group):
        with contextlib.suppress(OSError):
            if (
                mount in candidate.parents
                and _is_ours(candidate, group)
                and os.access(candidate / "cgroup.procs", os.W_OK)
            ):
                if prepares and candidate != group:
                    StepGroup(candidate).hand_down()
                return candidate
    return None


def _is_ours(candidate: Path, group: Path) -> bool:
    """Whether a group was delegated, and holds nothing but the daemon's own group and those of its steps."""
    others = [each for each in candidate.iterdir() if each.is_dir() and each != group]
    return _is_delegated(candidate) and all(each.name.startswith((_PREFIX, ".control")) for each in others)


def _is_delegated(group: Path) -> bool:
    """Whether systemd has marked a group so: for all to see from version 251 on, for root before."""
    for mark in ("user.delegate", "trusted.delegate"):
        with contextlib.suppress(OSError):
            return os.getxattr(group, mark) == b"1"
    return False


def confined(root: Path | None) -> tuple[str, ...]:
    """What the kernel enforces below a root."""
    if root is None:
        return ()
    has_memory = "memory" in (root / "cgroup.subtree_control").read_text().split()
    return ("devices",) * device_filter.is_possible() + ("memory",) * has_memory


def job_group(root: str, job_id: int) -> StepGroup:
    """The group around a job's steps."""
    return StepGroup(Path(root, f"{_PREFIX}job{job_id}"))


def step_group(plan: Mapping[str, Any]) -> StepGroup | None:
    """Makes the step's group with its limits; None where the plan names no root or the kernel refuses."""
    if not plan.get("cgroup_root"):
        return None
    job = job_group(plan["cgroup_root"], plan["job_id"])
    group = StepGroup(job.path / plan["name"])
    try:
        job.path.mkdir(exist_ok=True)
        job.hand_down()
        group.path.mkdir(exist_ok=True)
        if plan.get("denied"):
            device_filter.deny(group.path, plan["denied"])
    except OSError:
        return None
    swap_percent = plan.get("programs", {}).get("swap_percent", 0)
    job.limit_memory(allowed_mib(plan, "job_memory_mib"), swap_percent)
    job.write("pids.max", str(_most_processes()))
    group.limit_memory(allowed_mib(plan, "memory_mib"), swap_percent)
    if group.limits_memory and plan.get("environment", {}).get("SLURM_OOM_KILL_STEP") == "1":
        group.write("memory.oom.group", "1")
    if plan["cpu_ids"]:
        group.write("cpuset.cpus", ",".join(map(str, plan["cpu_ids"])))
    return group


def allowed_mib(plan: Mapping[str, Any], key: str) -> int:
    """How much may be used by who has the memory that a plan names under this key; 0 is no limit."""
    site = plan.get("programs", {})
    allowed = plan.get(key, 0) * site.get("ram_percent", 100) / 100
    return int(max(allowed, site.get("least_ram_mib", 0), 1)) if allowed else 0


def existing_group(plan: Mapping[str, Any]) -> StepGroup | None:
    """The step's group, where it has one."""
    path = job_group(plan["cgroup_root"], plan["job_id"]).path / plan["name"]
    return StepGroup(path) if plan["cgroup_root"] and path.is_dir() else None


def _most_processes() -> int:
    """Of one job: a quarter of what the machine can have."""
    return min(int(Path("/proc/sys/kernel", each).read_text()) for each in ("pid_max", "threads-max")) // 4


class StepGroup:
    """The control group of a step, or one above it."""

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

    def hand_down(self) -> None:
        """Gives the groups below it those controllers that it has."""
        for name in ("cpuset", "memory", "pids"):
            self.write("cgroup.subtree_control", f"+{name}")

    def limit_memory(self, mib: int, swap_percent: float | None) -> None:
        """0 is no limit, and of swap None."""
        self.limits_memory = bool(mib) and self.write("memory.max", str(mib << 20))
        if self.limits_memory and swap_percent is not None:
            self.write("memory.swap.max", str(int((mib << 20) * swap_percent / 100)))

    def enter(self, pid: int = 0) -> None:
        """Moves a process in, or the calling one; raises OSError where the kernel refuses."""
        (self.path / "cgroup.procs").write_text(str(pid or os.getpid()))

    def members(self) -> list[int]:
        """The processes in it."""
        try:
            return [int(word) for word in (self.path / "cgroup.procs").read_text().split()]
        except OSError:
            return []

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
        for each in (*self.path.glob("job*"), self.path):
            with contextlib.suppress(OSError):
                each.rmdir()
