"""Resource limits through cgroup v2, in a subtree delegated to flurmd.

Root can write to every cgroup, so write access does not show ownership. flurmd uses a subtree only if systemd marked it
as delegated (`Delegate=yes`), flurmd runs in it or in a direct child, and it has no foreign cgroups. This excludes
system slices, session scopes and cgroups of a user's systemd. The subtree has one cgroup per job, with one child per
step (see `job_cgroups`).

Device isolation works in any such subtree. Memory, CPU and process limits need controllers, which a cgroup can enable
for its children only if it has no process of its own. Either the jobs need a separate scope (see `systemd_scope`) or
flurmd must run in a subgroup of its unit. Otherwise the stepd uses CPU affinity and polls memory usage.
"""

import contextlib
import os
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from flurm.node import device_filter

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

MOUNT = Path("/sys/fs/cgroup")
_PREFIX = "flurm-"
"""The name prefix of job cgroups that do not have Slurm's name."""
_OWNER_XATTRS = ("user.flurm.owner", "trusted.flurm.owner")
"""Before Linux 5.7, cgroups have only trusted attributes."""


def delegated_root(
    mount: Path = MOUNT, proc_cgroup: Path = Path("/proc/self/cgroup"), *, enable_controllers: bool = True
) -> Path | None:
    """Return the delegated cgroup under which job cgroups may be created, or None if there is none."""
    try:
        line = next(line for line in proc_cgroup.read_text().splitlines() if line.startswith("0::"))
    except OSError, StopIteration:
        return None
    group = mount / line.removeprefix("0::").lstrip("/")
    for candidate in (group.parent, group):
        with contextlib.suppress(OSError):
            if (
                mount in candidate.parents
                and _is_delegated_to_flurmd(candidate, group)
                and os.access(candidate / "cgroup.procs", os.W_OK)
            ):
                if enable_controllers and candidate != group:
                    Cgroup(candidate).enable_controllers()
                return candidate
    return None


def _is_delegated_to_flurmd(candidate: Path, group: Path) -> bool:
    """Return whether systemd delegated the cgroup `candidate` and it has no foreign child cgroups.

    The allowed children are `group` (flurmd's own cgroup), job cgroups and systemd's ".control".
    """
    others = [child for child in candidate.iterdir() if child.is_dir() and child != group]
    return _is_delegated(candidate) and all(child.name.startswith(".control") or _is_job(child) for child in others)


def _is_job(group: Path) -> bool:
    """Return whether any flurmd created this cgroup for a job."""
    return group.name.startswith(_PREFIX) or Cgroup(group).owner is not None


def has_jobs(root: Path) -> bool:
    """Return whether there is a job cgroup of any flurmd under `root`."""
    return any(map(_is_job, Cgroup(root).children()))


def _is_delegated(group: Path) -> bool:
    """Return whether systemd marked the cgroup as delegated. Before systemd 251, only root sees the mark."""
    for xattr in ("user.delegate", "trusted.delegate"):
        with contextlib.suppress(OSError):
            return os.getxattr(group, xattr) == b"1"
    return False


def enforced_constraints(root: Path | None) -> tuple[str, ...]:
    """Return which of "devices" and "memory" the kernel can constrain under the cgroup `root`."""
    if root is None:
        return ()
    has_memory = "memory" in (root / "cgroup.subtree_control").read_text().split()
    devices = ("devices",) if device_filter.is_supported() else ()
    return (*devices, "memory") if has_memory else devices


def job_cgroup(root: str, job_id: int) -> Cgroup:
    """Return the cgroup that release 0.2.0 and earlier ones give a job, without creating it."""
    return Cgroup(Path(root, f"{_PREFIX}job{job_id}"))


def _step_path(plan: StepPlan) -> Path:
    """Return the path of a step's cgroup. Plans of release 0.2.0 and earlier do not contain it."""
    if "cgroup" in plan:
        return Path(plan["cgroup"]["path"])
    return job_cgroup(plan["cgroup_root"], plan["job_id"]).path / plan["name"]


def _is_foreign(job: Cgroup, plan: StepPlan) -> bool:
    """Return whether another daemon has taken the name of a step's job cgroup, as it may after a reboot."""
    return "cgroup" in plan and not job.path.name.startswith(_PREFIX) and job.owner != plan["cgroup"]["owner"]


def create_step_cgroup(plan: StepPlan) -> Cgroup | None:
    """Create the step's cgroup and set its limits. Return None if cgroups are not in use or creation fails."""
    if not plan.get("cgroup_root"):
        return None
    group = Cgroup(_step_path(plan))
    job = Cgroup(group.path.parent)
    try:
        if job.create() and "cgroup" in plan:  # A reboot has removed the cgroup that flurmd claimed.
            job.mark(plan["cgroup"]["owner"])
        if _is_foreign(job, plan):
            return None
        job.enable_controllers()
        group.create()
        if plan.get("denied") or plan.get("job_denied"):
            device_filter.deny_devices(group.path, plan.get("denied", ()))
    except OSError:
        return None
    _limit_job(job, plan)
    group.limit_memory(memory_limit_mib(plan, "memory_mib"), _swap_percent(plan))
    if group.limits_memory and plan.get("environment", {}).get("SLURM_OOM_KILL_STEP") == "1":
        group.write("memory.oom.group", "1")
    group.limit_cpus(plan["cpu_ids"])
    return group


def _limit_job(job: Cgroup, plan: StepPlan) -> None:
    """Set the limits of a job's cgroup. Steps have their own CPUs and devices, but exporters read the job's."""
    job.limit_memory(memory_limit_mib(plan, "job_memory_mib"), _swap_percent(plan))
    job.write("pids.max", str(_max_job_processes()))
    job.limit_cpus(plan.get("job_cpu_ids", []))
    if "job_denied" in plan:  # Even an empty list must replace the filter of an earlier run.
        with contextlib.suppress(OSError):
            device_filter.deny_devices(job.path, plan["job_denied"], as_default=True)


def _swap_percent(plan: StepPlan) -> float | None:
    return plan.get("programs", {}).get("swap_percent", 0)


def memory_limit_mib(plan: StepPlan, key: Literal["memory_mib", "job_memory_mib"]) -> int:
    """Return the limit for the allocation `plan[key]` after AllowedRAMSpace and MinRAMSpace; 0 is no limit."""
    site = plan.get("programs", {})
    allowed = plan.get(key, 0) * site.get("ram_percent", 100) / 100
    return int(max(allowed, site.get("least_ram_mib", 0), 1)) if allowed else 0


def find_step_cgroup(plan: StepPlan) -> Cgroup | None:
    """Return the step's cgroup, or None if it does not exist."""
    path = _step_path(plan)
    exists = plan["cgroup_root"] and path.is_dir() and not _is_foreign(Cgroup(path.parent), plan)
    return Cgroup(path) if exists else None


def _max_job_processes() -> int:
    """Return the process limit for one job: a quarter of the system-wide limit."""
    return min(int(Path("/proc/sys/kernel", name).read_text()) for name in ("pid_max", "threads-max")) // 4


class Cgroup:
    """A cgroup v2 directory: that of a step, a job or the delegated root."""

    def __init__(self, path: Path) -> None:
        """Refer to the cgroup directory at `path` without creating it."""
        self.path = path
        self.limits_memory = False

    @property
    def owner(self) -> str | None:
        """The mark that `mark` has set, or None if there is no such cgroup or mark."""
        for xattr in _OWNER_XATTRS:
            with contextlib.suppress(OSError):
                return os.fsdecode(os.getxattr(self.path, xattr))
        return None

    def mark(self, owner: str) -> None:
        """Record who has created the cgroup. Raises OSError."""
        try:
            os.setxattr(self.path, _OWNER_XATTRS[0], os.fsencode(owner))
        except OSError:
            os.setxattr(self.path, _OWNER_XATTRS[1], os.fsencode(owner))

    def create(self) -> bool:
        """Create the cgroup, readable by exporters and the job. Return False if it exists. Raises OSError."""
        try:
            self.path.mkdir()
        except FileExistsError:
            return False
        self.path.chmod(0o755)
        return True

    def claim(self, owner: str) -> bool:
        """Create and mark the cgroup unless it exists, and return whether it is this owner's. Raises OSError."""
        if self.create():
            self.mark(owner)
        return self.owner == owner

    def children(self) -> list[Path]:
        """Return the paths of the child cgroups."""
        try:
            with os.scandir(self.path) as entries:
                return [Path(entry) for entry in entries if entry.is_dir()]
        except OSError:
            return []

    def write(self, name: str, value: str) -> bool:
        """Write a cgroup control file and return whether the kernel accepted the value."""
        try:
            (self.path / name).write_text(value)
        except OSError:
            return False
        return True

    def enable_controllers(self) -> None:
        """Enable the cpuset, memory and pids controllers for child cgroups, where available."""
        for name in ("cpuset", "memory", "pids"):
            self.write("cgroup.subtree_control", f"+{name}")

    def limit_memory(self, mib: int, swap_percent: float | None) -> None:
        """Set the memory and swap limits. `mib=0` and `swap_percent=None` mean no limit."""
        self.limits_memory = bool(mib) and self.write("memory.max", str(mib << 20))
        if self.limits_memory and swap_percent is not None:
            self.write("memory.swap.max", str(int((mib << 20) * swap_percent / 100)))

    def limit_cpus(self, cpu_ids: list[int]) -> None:
        """Confine the cgroup to these CPUs. An empty list changes nothing."""
        if cpu_ids:
            self.write("cpuset.cpus", ",".join(map(str, cpu_ids)))

    def add_process(self, pid: int = 0) -> None:
        """Move a process, by default the calling one, into the cgroup. Raises OSError."""
        (self.path / "cgroup.procs").write_text(str(pid or os.getpid()))

    def pids(self) -> list[int]:
        """Return the PIDs of the processes in the cgroup."""
        try:
            return [int(pid) for pid in (self.path / "cgroup.procs").read_text().split()]
        except OSError:
            return []

    def kill(self) -> None:
        """Kill every process in the cgroup at once. Does nothing before Linux 5.14."""
        self.write("cgroup.kill", "1")

    def read_counter(self, file: str, name: str = "") -> int:
        """Return the counter `name` from a cgroup file, or the file's only number; 0 if unavailable."""
        try:
            tokens = (self.path / file).read_text().split()
            return int(tokens[tokens.index(name) + 1 if name else 0])
        except OSError, ValueError, IndexError:
            return 0

    def remove(self) -> None:
        """Remove the cgroup and its children, ignoring errors."""
        for path in (*self.children(), self.path):
            with contextlib.suppress(OSError):
                path.rmdir()
