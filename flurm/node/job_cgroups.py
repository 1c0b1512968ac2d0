"""The names of job and step cgroups, and their removal.

The names are Slurm's, `job_42/step_batch`, because monitoring tools look for them. A slurmd or another flurmd may use
the same parent cgroup and the same job ID, so flurmd marks each job cgroup with its spool directory and touches no
other. If the name is taken, the job gets `flurm-job42-NODE`.

All steps of a job share one job cgroup, which holds its memory limit. A job that has one therefore keeps it, even in an
earlier systemd scope or under the name that an earlier release gave it.
"""

from collections.abc import Iterator
from pathlib import Path

from flurm.node import cgroups, spool, systemd_scope
from flurm.node.cgroups import Cgroup
from flurm.node.launch.plan_types import CgroupSection
from flurm.slurm.launch.spec import StepKey


class JobCgroups:
    """The job cgroups of one node. Methods take the parent cgroup that the daemon found at startup as `root`."""

    def __init__(self, spool_dir: Path, node: str) -> None:
        """Manage the cgroups of the daemon that has this spool directory and node name."""
        self._spool_dir, self._node, self._owner = spool_dir, node, str(spool_dir.resolve())

    def place_step(self, root: Path, key: StepKey) -> CgroupSection:
        """Create the job's cgroup if needed, and choose the path of the step's. Raises OSError."""
        roots = (root, *systemd_scope.own_scopes())
        job = next(self._find(roots, key.job_id), None) or self._create(systemd_scope.ensure() or root, key.job_id)
        path = job.path / f"step_{key.step}"
        # An earlier run of a requeued job may still be ending. It would kill this run if they shared a cgroup.
        if key.restart_count and (path.exists() or self._has_earlier_run(key)):
            path = path.with_name(f"{path.name}.{key.restart_count}")
        return {"path": str(path), "owner": self._owner}

    def remove_job(self, root: Path, job_id: int) -> None:
        """Remove a finished job's cgroups, and let a scope that is no longer needed stop."""
        scopes = systemd_scope.own_scopes()
        for job in self._find((root, *scopes, *systemd_scope.own_service()), job_id):
            job.remove()
        for scope in scopes[1:]:
            if not cgroups.has_jobs(scope) and not self._has_steps_for(scope):
                systemd_scope.release(scope)

    def _find(self, roots: tuple[Path, ...], job_id: int) -> Iterator[Cgroup]:
        for root in dict.fromkeys(roots):
            yield from (job for job in self._candidates(root, job_id) if job.owner == self._owner)
            if (job := cgroups.job_cgroup(str(root), job_id)).path.is_dir():
                yield job

    def _create(self, root: Path, job_id: int) -> Cgroup:
        for job in self._candidates(root, job_id):
            if job.claim(self._owner):
                return job
        raise FileExistsError(f"{job.path} belongs to another daemon")

    def _candidates(self, root: Path, job_id: int) -> list[Cgroup]:
        """Return the cgroups that a job may get, in order of preference."""
        fallback = Cgroup(root / f"{cgroups.job_cgroup(str(root), job_id).path.name}-{self._node}")
        # No exporter looks inside the service, and installed units expect "flurm-job*" there when they stop.
        return [fallback] if systemd_scope.is_system_service(root) else [Cgroup(root / f"job_{job_id}"), fallback]

    def _has_earlier_run(self, key: StepKey) -> bool:
        runs = (StepKey.parse(path.name) for path in self._spool_dir.glob(f"{key.name.partition('.')[0]}.*"))
        return any(run and run.step_id == key.step_id and run.restart_count < key.restart_count for run in runs)

    def _has_steps_for(self, scope: Path) -> bool:
        """Return whether an earlier release spooled a step for this scope. It may not have its cgroup yet."""
        plans = (spool.read_plan(path) for path in self._spool_dir.glob("job*") if path.is_dir())
        return any(plan and "cgroup" not in plan and plan.get("cgroup_root") == str(scope) for plan in plans)
