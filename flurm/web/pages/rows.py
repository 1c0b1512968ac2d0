"""What the pages tell of a job, from its record."""

from __future__ import annotations

from flurm.bridge.context import Context
from flurm.bridge.shown.jobs import state_number, time_limit_min, used_s
from flurm.bridge.shown.requested import requested_cpus, requested_memory_mib
from flurm.bridge.states import job_state
from flurm.bridge.users import uid_of, user_name
from flurm.core.jobs.arrays import label, shown_id, tasks_of
from flurm.core.jobs.targets import Target, describe
from flurm.core.outcome import may_touch
from flurm.core.places.asks import valid_asks_of
from flurm.core.places.names import compress
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import Job

__all__ = ["Row", "cpus_of", "gpus_of", "is_meant", "is_of", "state_number", "url_of", "used_s", "user_of"]

_TONES = {
    JobState.PENDING: "waits",
    JobState.SUSPENDED: "waits",
    JobState.RUNNING: "runs",
    JobState.COMPLETED: "good",
    JobState.CANCELLED: "calm",
}


class Row:
    """A job for a template."""

    def __init__(self, job: Job, context: Context) -> None:
        cluster = context.cluster
        self.job, self.label, self.user = job, shown_id(job), user_of(job)
        self.url = url_of(job)
        self.state = job_state(state_number(job)).lower().replace("_", " ")
        self.tone = _TONES.get(job.state, "bad")
        self.is_running = job.state is JobState.RUNNING
        self.partitions = job.possible_partitions
        self.used_s = used_s(job, context.now_s)
        self.limit_min = time_limit_min(job, cluster.partitions.get(job.partition))
        self.cpus, self.gpus = cpus_of(job), gpus_of(job)
        self.nodes = compress(job.node_names) if job.state is not JobState.PENDING else ""
        self.reason = job.reason_text or (str(job.reason) if job.reason is not Reason.NONE else "")
        self.actions = _actions(job) if may_touch(cluster, job, context.uid) else []
        """Which buttons make sense; whether they work, the controller decides."""
        self._cluster = cluster

    @property
    def target(self) -> str:
        """What names this record in a request, and no other task of its array."""
        array = self.job.array
        return f"{array.job_id}_{describe(tasks_of(self.job))}" if array and tasks_of(self.job) else str(self.job.id)

    @property
    def memory_mib(self) -> int:
        """What it has, or asks for."""
        job, spec = self.job, self.job.spec
        if job.allocation:
            return job.allocation.held.memory_mib
        takes_all = spec.memory_per_node_mib == 0 and self._cluster.settings.memory_is_consumed
        takes_any = takes_all or spec.memory_per_node_mib or spec.memory_per_cpu_mib
        return requested_memory_mib(self._cluster, job, {}) if takes_any else 0


def url_of(job: Job) -> str:
    """Its page."""
    return f"/jobs/{label(job) if job.array and job.array.task_id is not None else job.id}"


def user_of(job: Job) -> str:
    """Its owner's name, or his number."""
    return job.spec.user_name or user_name(job.spec.user_id) or str(job.spec.user_id)


def is_of(job: Job, user: str) -> bool:
    """Whether this is its owner's number or name. Accounting shows names in lower case, so other capitals will do
    where they are nobody else's."""
    owner, uid = user_of(job), job.spec.user_id
    return user in (owner, str(uid)) or (user.lower() == owner.lower() and uid_of(user) in (None, uid))


def cpus_of(job: Job) -> int:
    """What it has, or asks for."""
    return sum(share.held.cpus for share in job.allocation.shares) if job.allocation else requested_cpus(job)


def gpus_of(job: Job) -> int:
    """What it has, or asks for at least."""
    if job.allocation:
        return sum(grant.count for grant in job.allocation.gres if grant.name == GPU)
    spec = job.spec
    asks = (ask for ask in valid_asks_of(spec) if ask.name == GPU)
    return sum(ask.total(spec.min_nodes, spec.num_tasks or 1, spec.sockets_per_node or 1) for ask in asks)


def is_meant(job: Job, target: Target) -> bool:
    """Whether a record is that job or a part of it, is of that array, or has one of those tasks."""
    if target.part is not None:
        return job.parts[:1] == (target.job_id,) and job.parts.index(job.id) == target.part
    is_of_array = job.array is not None and job.array.job_id == target.job_id
    if target.tasks is not None:
        return is_of_array and bool(tasks_of(job) & target.tasks)
    return is_of_array or target.job_id in (job.id, *job.parts[:1])


def _actions(job: Job) -> list[str]:
    if job.state is JobState.PENDING:
        return ["hold" if job.priority else "release", "cancel"]
    again = ["requeue"] if job.is_batch and job.may_begin_anew and not job.is_completing else []
    return again if job.state.is_finished else [*again, "cancel"]
