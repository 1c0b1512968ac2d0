"""Display values that the web UI derives from a job record."""

from functools import cached_property

from flurm.bridge.context import Context
from flurm.bridge.info.jobs import job_run_time_s, time_limit_min, wire_job_state
from flurm.bridge.info.requested import requested_cpus, requested_memory_mib
from flurm.client.history.report import describe_end
from flurm.core.jobs import pauses
from flurm.core.jobs.arrays import array_task_mask, format_job_id, format_squeue_id
from flurm.core.jobs.targets import Target, format_tasks
from flurm.core.jobs.updates import may_replace_hold
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.gres import Grant, count_gpus
from flurm.core.records.jobs import Job
from flurm.core.select.gres_request import valid_gres_requests_of
from flurm.core.select.memory import has_proportional_memory
from flurm.core.select.node_names import compress
from flurm.sched.diagnostics.pending_reason import has_unknown_start
from flurm.slurm.name_service import uid_of, user_name
from flurm.slurm.reason_phrases import describe_reason
from flurm.slurm.state_names import format_job_state

__all__ = [
    "JobRow",
    "can_pause",
    "cpu_count",
    "gpu_count",
    "is_owned_by",
    "is_paused",
    "job_run_time_s",
    "job_url",
    "matches_target",
    "owner_name",
    "wire_job_state",
]

_CSS_CLASSES = {
    JobState.PENDING: "waits",
    JobState.SUSPENDED: "waits",
    JobState.RUNNING: "runs",
    JobState.COMPLETED: "good",
    JobState.CANCELLED: "calm",
}


class JobRow:
    """A job's display values for the templates."""

    def __init__(self, job: Job, context: Context) -> None:
        """Compute a job's display values for the web UI, and the actions that the requester may take."""
        cluster = context.cluster
        self.job, self.label, self.user = job, format_squeue_id(job), owner_name(job)
        self.url = job_url(job)
        self.state = format_job_state(wire_job_state(job)).lower().replace("_", " ")
        self.css_class = _CSS_CLASSES.get(job.state, "bad")
        if is_paused(job):
            self.state, self.css_class = "paused" if job.is_pending else "pausing", "waits"
        self.is_running = job.state is JobState.RUNNING
        self.partitions = job.possible_partitions
        self.used_s = job_run_time_s(job, context.now_s)
        self.limit_min = time_limit_min(job, cluster.partitions.get(job.partition))
        self.cpus, self.gpus = cpu_count(job), gpu_count(job)
        self.nodes = compress(job.node_names) if job.state is not JobState.PENDING else ""
        self.reason = job.reason_text or (str(job.reason) if job.reason is not Reason.NONE else "")
        self.actions = _available_actions(job, context) if context.may_modify(job) else []
        """The buttons to show. The controller still authorizes each action."""
        self.folded_tasks = 0
        """The number of array tasks that the row stands for if it is folded (`array_folding`)."""
        self._cluster, self._now_s = cluster, context.now_s

    @cached_property
    def target(self) -> str:
        """The job ID string that selects this record in an RPC, without other tasks of its array."""
        array = self.job.array
        return (
            f"{array.job_id}_{format_tasks(array_task_mask(self.job))}"
            if array and array_task_mask(self.job)
            else str(self.job.id)
        )

    @property
    def reason_phrase(self) -> str:
        """Why the job waits or has failed, in plain words."""
        job = self.job
        if job.state.is_failure:
            return self.end_phrase or describe_end(job.state, job.exit_status)
        return describe_reason(self.reason) if self.reason else ""

    @property
    def end_phrase(self) -> str:
        """The cause of the job's end in plain words, if its state and exit status do not tell."""
        job = self.job
        return describe_reason(job.reason_text) if job.reason_text and job.reason is not Reason.RAISED_SIGNAL else ""

    @property
    def expected_start_s(self) -> int:
        """When the scheduler expects a pending job to start, or 0 if that is unknown."""
        job = self.job
        return job.start_s if job.priority and job.start_s >= self._now_s and not self.is_start_unknown else 0

    @property
    def is_start_unknown(self) -> bool:
        """Whether the job's expected start rests on a job without a time limit."""
        return has_unknown_start(self._cluster, self.job, self._now_s)

    @property
    def memory_mib(self) -> int:
        """The job's allocated memory, or its requested memory if it has no allocation."""
        job, spec = self.job, self.job.spec
        if job.allocation:
            return job.allocation.held.memory_mib
        requests_all = spec.memory_per_node_mib == 0 and self._cluster.settings.memory_is_consumed
        gets_default = has_proportional_memory(self._cluster.settings, spec)
        requests_memory = requests_all or gets_default or spec.memory_per_node_mib or spec.memory_per_cpu_mib
        return requested_memory_mib(self._cluster, job, {}) if requests_memory else 0


def job_url(job: Job) -> str:
    """Return the path of the job's page."""
    return f"/jobs/{format_job_id(job) if job.array and job.array.task_id is not None else job.id}"


def owner_name(job: Job) -> str:
    """Return the name of the job's owner, or the UID if there is none."""
    return job.spec.user_name or user_name(job.spec.user_id) or str(job.spec.user_id)


def is_owned_by(job: Job, user: str) -> bool:
    """Return whether `user` is the name or UID of the job's owner.

    Accounting shows names in lower case, so case is ignored unless the name belongs to another user.
    """
    owner, uid = owner_name(job), job.spec.user_id
    return user in (owner, str(uid)) or (user.lower() == owner.lower() and uid_of(user) in (None, uid))


def cpu_count(job: Job) -> int:
    """Return the job's allocated CPUs, or its requested CPUs if it has no allocation."""
    return sum(share.held.cpus for share in job.allocation.shares) if job.allocation else requested_cpus(job)


def gpu_count(job: Job) -> float:
    """Return the job's allocated GPUs, or the minimum that it requests if it has no allocation."""
    if job.allocation:
        return count_gpus(job.allocation.gres)
    spec = job.spec
    shape = spec.min_nodes, spec.num_tasks or 1, spec.sockets_per_node or 1
    requests = (request for request in valid_gres_requests_of(spec) if not request.gpu_memory_mib)
    return count_gpus(Grant(request.name, count=request.total(*shape)) for request in requests)


def matches_target(job: Job, target: Target) -> bool:
    """Return whether the record belongs to the job, component, array or tasks that `target` names."""
    if target.component is not None:
        return job.het_components[:1] == (target.job_id,) and job.het_components.index(job.id) == target.component
    is_in_array = job.array is not None and job.array.job_id == target.job_id
    if target.tasks is not None:
        return is_in_array and bool(array_task_mask(job) & target.tasks)
    return is_in_array or target.job_id in (job.id, *job.het_components[:1])


def _available_actions(job: Job, context: Context) -> list[str]:
    """Return the actions of `flurm.web.pages.actions` that apply to the job's state."""
    may_release = may_replace_hold(context.cluster, job, context.uid)
    if is_paused(job):
        return ["continue", "cancel"] if may_release else ["cancel"]
    if job.state is JobState.PENDING:
        return ["hold", "cancel"] if job.priority else ["release", "cancel"] if may_release else ["cancel"]
    requeue = ["requeue"] if job.is_batch and job.can_requeue and not job.is_completing else []
    if job.state.is_finished:
        return requeue
    return [*(["pause"] if can_pause(job, context.cluster) else []), *requeue, "cancel"]


def is_paused(job: Job) -> bool:
    """Return whether a job waits for `flurm continue`, or is still saving before that."""
    return not job.state.is_finished and pauses.is_held_by_pause(job)


def can_pause(job: Job, cluster: Cluster) -> bool:
    """Return whether the controller would pause a job."""
    is_restartable = bool(job.spec.requeue) and not (job.is_interactive or job.is_recurring or pauses.is_ending(job))
    is_whole = job.het_components[:1] in ((), (job.id,))
    is_supported = cluster.federation is None
    return is_restartable and is_whole and is_supported and not (job.state.is_finished or is_paused(job))
