"""Jobs that request several QOS (`--qos=a,b`).

Commands carry the list as text in `JobSpec.qos`. A stored job has it in `qos_choices`, and one name in `qos`. While the
job is pending, it counts against the submit limits of every QOS. Once started, it belongs to the chosen QOS alone.
"""

from collections.abc import Iterable
from functools import cache, partial

from flurm.core.compat.dispatch import versioned
from flurm.core.policy.effective_limits import find_qos
from flurm.core.policy.priority import with_multifactor_priority
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import JobSpec
from flurm.core.records.registry import Qos
from flurm.core.records.tables import put_changed_jobs


@versioned
def split_list(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Move a list from `qos` to `qos_choices`. One with an unknown, empty or repeated name stays, to be rejected."""
    names = (spec.qos or "").split(",")
    ordered = _by_priority(cluster, dict.fromkeys(names))
    return spec.with_(qos=ordered[0], qos_choices=ordered) if len(ordered) == len(names) > 1 else spec


@versioned
def has_invalid_list(cluster: Cluster, spec: JobSpec) -> bool:
    """Return whether `split_list` has refused a spec's list. Without accounting, any text is just a label."""
    return cluster.accounting.is_configured and "," in (spec.qos or "")


def refresh(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Sort the QOS of a pending or requeued job by their current priority, and drop deleted ones if any remains."""
    if not spec.qos_choices:
        return spec
    ordered = _by_priority(cluster, spec.qos_choices) or spec.qos_choices[:1]
    return spec.with_(qos=ordered[0], qos_choices=ordered if len(ordered) > 1 else ())


def refresh_pending_jobs(cluster: Cluster, now_s: int) -> Cluster:
    """Refresh the lists of all pending jobs after a QOS has changed."""
    refreshed = cache(partial(refresh, cluster))
    changed = [
        intern_job(with_multifactor_priority(cluster, job.with_(spec=spec, revision=job.revision + 1)))
        for job in cluster.jobs.values()
        if job.spec.qos_choices and job.state is JobState.PENDING and (spec := refreshed(job.spec)) != job.spec
    ]
    return put_changed_jobs(cluster, changed).with_(jobs_changed_s=now_s) if changed else cluster


def _by_priority(cluster: Cluster, names: Iterable[str]) -> tuple[str, ...]:
    """Return the names of the QOS that exist, highest priority first and otherwise in the given order."""
    rows = [row for name in names if (row := find_qos(cluster, name)) is not None]
    return tuple(row.name for row in sorted(rows, key=_priority_of, reverse=True))


def _priority_of(qos: Qos) -> int:
    """Return the Priority of a QOS, which defaults to 0."""
    priority = qos.limits.get("priority")
    return priority if isinstance(priority, int) else 0
