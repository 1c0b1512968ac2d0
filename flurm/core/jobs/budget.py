"""Work budgets for the expressions in a user's request.

Length limits are not enough, because expressions multiply: the scheduler tries every alternative of a constraint for
every listed node count, license and reservation, and an update is applied to every record of an array. This module
estimates that work without doing it. One unit is roughly the cost of looking at one node once.

Only the leader uses the estimates, before it proposes a command, so they can change without a new machine version.
"""

from collections.abc import Iterator
from operator import attrgetter

from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.jobs import arrays, dependencies
from flurm.core.jobs.cancel import SIGKILL
from flurm.core.jobs.defaults import partition_names
from flurm.core.jobs.targets import Target
from flurm.core.outcome import can_modify_job
from flurm.core.records.cluster import Cluster
from flurm.core.records.dependency_index import AFTERCORR
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Dependency, JobSpec
from flurm.core.records.state_cache import StateCache
from flurm.core.reservations.access import reservation_names
from flurm.core.select import extra_constraints, features, licenses, node_names
from flurm.core.select.eligible import feature_masks
from flurm.core.select.feasibility_cache import cached_layout

SCHEDULING_BUDGET = 200_000
"""The `excess_work` allowed for one request, and for all jobs of one user in one scheduling cycle."""
COMMAND_BUDGET = 2_000_000
"""The work allowed for applying the expressions of one command to all the job records that it affects."""
HOLD_REASON = "request exceeds the scheduling budget"

_FREE_WORK, _FREE_WORK_PER_NODE = 2000, 16
"""The work that any job may cause in each of its partitions without being charged."""
_PLACEMENT_WORK = 20
"""The fixed cost of one placement attempt."""
_DEPENDENCY_WORK = 2
_TOO_COMPLEX = (
    f"{HOLD_REASON}: use fewer alternatives in --constraint, --prefer, --nodes, --licenses and --reservation, "
    "or shorter node and dependency lists"
)
_EXPRESSIONS = attrgetter(
    "features",
    "prefer",
    "batch_features",
    "node_counts",
    "licenses",
    "reservation",
    "required_nodes",
    "excluded_nodes",
    "extra_constraint",
)
_ESTIMATES = StateCache[tuple[object, ...], int]("partitions node_order shape_version", 256)


class RequestBudget:
    """A cap on the scheduler work that the constraints and lists in one submission may cause.

    It is shared by the components of a heterogeneous job or by a crontab's entries.
    """

    def __init__(self, cluster: Cluster) -> None:
        """Start with no scheduler work charged. Jobs are estimated against the nodes of `cluster`."""
        self._cluster = cluster
        self._spent = 0

    def charge(self, spec: JobSpec, conditions: tuple[Dependency, ...] = ()) -> Rejected | None:
        """Add the estimated work of scheduling a job, and return a rejection if the total is over budget."""
        self._spent += excess_work(self._cluster, spec) + _DEPENDENCY_WORK * len(conditions)
        if self._spent <= SCHEDULING_BUDGET:
            return None
        code = Refusal.INVALID_FEATURE if spec.features else Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
        return Rejected(Refusal.INVALID_PREFER if spec.prefer else code, _TOO_COMPLEX)


def excess_work(cluster: Cluster, spec: JobSpec) -> int:
    """Estimate the scheduler's work to place a job once, beyond every job's free allowance.

    One unit is roughly one look at one node. The result is 0 for ordinary jobs.
    """
    if not any(expressions := _EXPRESSIONS(spec)):
        return 0
    cached, key = _ESTIMATES.for_state(cluster), (spec.partitions, expressions)
    if (work := cached.get(key)) is None:
        work = cached[key] = _estimate_excess_work(cluster, spec)
    return work * (1 + (spec.requested_qos or "").count(","))


def _estimate_excess_work(cluster: Cluster, spec: JobSpec) -> int:
    """Estimate the work of placing a job beyond every job's free allowance, bypassing the cache."""
    partitions, nodes = partition_names(cluster, spec), 0
    for partition in filter(None, map(cluster.partitions.get, partitions)):
        nodes |= partition.node_mask
    placing = _constraint_work(cluster, spec.features, nodes)
    if spec.prefer:
        placing += _constraint_work(cluster, spec.prefer, nodes)
    parsing = sum(len(text or "") for text in (spec.features, spec.prefer, spec.batch_features))
    parsing += node_names.expansion_work(spec.required_nodes) + node_names.expansion_work(spec.excluded_nodes)
    parsing += extra_constraints.evaluation_work(cluster, spec.extra_constraint)
    attempts = max(1, len(reservation_names(spec))) * len(licenses.alternatives(spec.licenses))
    work = attempts * (parsing + max(1, len(spec.node_counts)) * placing)
    return max(1, len(partitions)) * max(0, work - _FREE_WORK - _FREE_WORK_PER_NODE * len(cluster.nodes))


def _constraint_work(cluster: Cluster, text: str | None, nodes: int) -> int:
    """Estimate the work of trying each alternative of a constraint on the nodes that match it."""
    try:
        alternatives, terms = features.expanded_size(features.parse_uncached(text)) if text else (1, 0)
    except features.FeatureExpressionError:  # The rules that read the expression reject or ignore it.
        alternatives, terms = 1, 0
    work = alternatives * _PLACEMENT_WORK + terms
    if alternatives == 1 or work > SCHEDULING_BUDGET:
        return work + alternatives * nodes.bit_count()
    masks = feature_masks(cached_layout(cluster))
    return work + sum(
        (features.matching(variant.common, masks) & nodes).bit_count() for variant in features.variants(text)
    )


def check_command(cluster: Cluster, command: c.AnyCommand) -> Rejected | None:
    """Reject a command that would stall the state machine by repeating long lists for many jobs.

    Dependencies, constraints and node lists count.
    """
    work = 0
    for cost in _command_work(cluster, command):
        if (work := work + cost) > COMMAND_BUDGET:
            text = "too many jobs or array tasks for such long dependencies, constraints or node lists: name fewer"
            return Rejected(Refusal.INVALID_ARRAY, text)
    return None


def _command_work(cluster: Cluster, command: c.AnyCommand) -> Iterator[int]:
    """Yield estimates of the work needed to apply each part of a command."""
    match command:
        case c.SubmitJob(dependencies=conditions) if len(conditions) > 1:
            yield _dependency_work(conditions, 1, command.task_count)
        case c.UpdateJob():
            yield from _update_work(cluster, command)
            yield from _split_work(cluster, command.target)
        case c.RequeueJob() | c.SuspendJob() | c.PauseJob() | c.ContinueJob():
            yield from _split_work(cluster, command.target)
        case c.KillJob() if not _drops_tasks(cluster, command, command.target):
            yield from _split_work(cluster, command.target)
        case c.KillJobs():
            for target in command.targets:
                if command.admin_comment is not None or not _drops_tasks(cluster, command, target):
                    yield from _split_work(cluster, target)


def _drops_tasks(cluster: Cluster, command: c.KillJob | c.KillJobs, target: Target) -> bool:
    """Return whether a command cancels pending array tasks, which does not split them into records."""
    job = cluster.jobs.get(target.job_id)
    return command.signal == SIGKILL and job is not None and can_modify_job(cluster, job, command.user_id)


def _update_work(cluster: Cluster, command: c.UpdateJob) -> Iterator[int]:
    """Yield the estimated work of an update's constraints, node lists and dependencies per pending job."""
    changes, target = command.spec_changes, command.target
    parsing = len(str(changes.get("features") or ""))
    parsing += sum(
        node_names.expansion_work(str(changes.get(key) or "")) for key in ("required_nodes", "excluded_nodes")
    )
    for job in arrays.resolve_target(cluster, target) if parsing or command.dependencies else ():
        if job.is_pending:
            records = 1 if target.tasks is None else (arrays.array_task_mask(job) & target.tasks).bit_count()
            yield records * parsing + _dependency_work(command.dependencies or (), records, arrays.count_jobs(job))


def _dependency_work(conditions: tuple[Dependency, ...], records: int, tasks: int) -> int:
    """Estimate the work of storing dependencies in the given number of records or tasks."""
    # Under aftercorr, each task may get a record of its own with a copy of the other conditions.
    may_split = len(conditions) > 1 and any(condition.kind == AFTERCORR for condition in conditions)
    return _DEPENDENCY_WORK * len(conditions) * (tasks if may_split else records)


def _split_work(cluster: Cluster, target: Target) -> Iterator[int]:
    """Estimate the work of copying an array's dependencies to the pending tasks that a command names."""
    job = cluster.jobs.get(target.job_id)
    if target.tasks is not None and job is not None and job.array is not None and job.array.waiting & ~target.tasks:
        copies = (job.array.waiting & target.tasks).bit_count() * len(job.dependencies)
        fits = dependencies.has_capacity(cluster, copies, job.spec.user_id)
        yield _DEPENDENCY_WORK * copies if fits else COMMAND_BUDGET + 1
