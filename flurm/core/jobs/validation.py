"""Validation of job submissions.

As in slurmctld, a job that can never run is rejected, and one that merely cannot run now is queued. Each check returns
a rejection, or None if the submission passes.
"""

from flurm.core.commands import SubmitJob
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Rejected
from flurm.core.jobs import access_checks, dependencies, fair_sharing, invalid_dependencies, preferences
from flurm.core.jobs.defaults import cannot_meet_time_min, misses_deadline, partition_names
from flurm.core.jobs.passed_checks import NODE_TABLES, POLICY_TABLES, PassedChecks
from flurm.core.outcome import is_super_user
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.records import text_budget
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.federation import ID_BITS, origin_of
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.reservations import access
from flurm.core.select import placement
from flurm.core.select.feasibility_cache import cached_infeasibility, cached_layout
from flurm.core.select.features import check as check_features
from flurm.core.select.features import is_expression, names_in
from flurm.core.select.known_features import KnownFeatures
from flurm.core.select.node_names import has_unknown_nodes

_VALID_SPECS = PassedChecks(POLICY_TABLES)
_FEASIBLE_SPECS = PassedChecks(f"{POLICY_TABLES} {NODE_TABLES}")


def validate_submission(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Run all submission checks and return the first rejection, or None. Cheap enough to call before proposing."""
    cluster = fair_sharing.with_user(cluster, command.spec.user_id, command.spec.user_name)
    return (
        check_basic_rules(cluster, command)
        or _check_prefer_batch_deadline(cluster, command)
        or check_against_queue(cluster, command)
        or _check_can_run(cluster, command)
        or (_check_hetjob(cluster, command) if command.other_components else None)
    )


def _check_hetjob(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Check a heterogeneous job's other components, and the combined licenses and limits of all."""
    refusals = (validate_submission(cluster, component) for component in command.other_components)
    specs = [component.spec for component in (command, *command.other_components)]
    return next(filter(None, refusals), None) or access_checks.check_hetjob(cluster, specs)


def _check_prefer_batch_deadline(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Check the --prefer, --batch and --deadline options."""
    spec = command.spec
    if spec.prefer and not is_valid_preference(cluster, spec.prefer):
        return Rejected(Refusal.INVALID_PREFER)
    if spec.batch_features and not (
        is_valid_constraint(cluster, spec.batch_features)
        and names_in(spec.batch_features) <= names_in(spec.features)
        and preferences.covers_batch_features(spec)
    ):
        return Rejected(Refusal.BATCH_CONSTRAINT)
    too_late = command.strict and misses_deadline(cluster, spec, max(command.now_s, spec.begin_s))
    code = Refusal.INVALID_TIME_MIN_LIMIT if spec.time_min_min else Refusal.INVALID_TIME_LIMIT
    return Rejected(code) if too_late else None


def check_against_queue(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Check queue capacity and dependency targets, which depend on other jobs and are rechecked on apply."""
    check_targets = command.strict and command.dependencies
    return _check_capacity(cluster, command) or (
        invalid_dependencies.check_unknown_targets(cluster, command.dependencies) if check_targets else None
    )


def _check_capacity(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Reject a job that exceeds MaxJobCount, the id range, or the caps on long texts and dependencies.

    Every array task counts, because it may get its own record and id.
    """
    settings = cluster.settings
    count = len(cluster.jobs) + cluster.tasks_without_record + command.task_count
    if count > min(settings.max_job_count, settings.max_job_id + 1 - settings.first_job_id):
        return Rejected(Refusal.MAX_JOBS)
    if settings.max_job_share < 1 and (user_id := command.spec.user_id) not in (0, settings.slurm_user_id):
        own = cluster.jobs_by_user.get(user_id, 0) + command.task_count
        # A fixed share would let a few users fill the table between them.
        allowed = max(1, int(settings.max_job_share * (settings.max_job_count - (count - own))))
        if own > allowed:
            text = f"you may have at most {allowed} jobs, including those that have just ended (max_job_share)"
            return Rejected(Refusal.MAX_JOBS, text)
    if not text_budget.fits_text_budget(
        cluster, text_budget.job_text_size(command.spec, command.script), command.spec.user_id
    ):
        return Rejected(Refusal.MAX_JOBS, "too many jobs have long command lines or other texts")
    has_room = dependencies.has_capacity(cluster, len(command.dependencies), command.spec.user_id)
    return None if has_room else Rejected(Refusal.DEPENDENCY)


def check_basic_rules(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Check the queue state, partitions, times, sizes, array, dependencies and features of a submission.

    These checks are repeated on apply, because the cluster may have changed since the proposal.
    """
    if cluster.closed is not None:
        return Rejected(Refusal.SUBMISSIONS_DISABLED)
    spec = command.spec
    if (
        refusal := _check_spec(cluster, command)
        or _check_array(cluster, command)
        or _check_dependency(cluster, command)
    ):
        return refusal
    if spec.features and not is_valid_constraint(cluster, spec.features):
        return Rejected(Refusal.INVALID_FEATURE)
    if len(cluster.jobs) >= cluster.settings.max_job_count:
        return Rejected(Refusal.MAX_JOBS)
    return None


def _check_spec(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Check a job's partitions, times and sizes, unless an equal job has passed."""
    spec = command.spec
    if _VALID_SPECS.has(cluster, spec):
        return None
    if (
        refusal := _check_partitions(cluster, command)
        or _check_times(cluster, command)
        or _check_sizes(cluster, command)
    ):
        return refusal
    counts_jobs = any(cluster.partitions[name].max_jobs_per_user is not None for name in partition_names(cluster, spec))
    if not (counts_jobs or spec.deadline_s):
        _VALID_SPECS.add(cluster, spec)
    return None


def is_valid_constraint(cluster: Cluster, features: str) -> bool:
    """Return whether an expression is acceptable for --constraint."""
    return is_expression(features) if cluster.settings.takes_any_constraint else _uses_known_features(cluster, features)


def is_valid_preference(cluster: Cluster, features: str) -> bool:
    """Return whether an expression is acceptable for --prefer."""
    return is_expression(features) if cluster.settings.takes_any_preference else _uses_known_features(cluster, features)


def _uses_known_features(cluster: Cluster, features: str) -> bool:
    """Return whether a feature expression is valid and names only features that some node has."""
    return check_features(features, KnownFeatures(cluster)) is None


def _check_partitions(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Check that the job's partitions exist and accept another job from this user."""
    spec = command.spec
    names = partition_names(cluster, spec)
    if not names:
        return Rejected(Refusal.DEFAULT_PARTITION_NOT_SET)
    for name in names:
        if name not in cluster.partitions:
            return Rejected(Refusal.INVALID_PARTITION_NAME, f"invalid partition specified: {name}")
    for name in names:
        partition = cluster.partitions[name]
        if not partition.accepts_jobs:
            return Rejected(Refusal.PARTITION_NOT_AVAIL)
        if partition.disable_root_jobs and spec.user_id == 0:
            return Rejected(Refusal.USER_ID_MISSING)
        if partition.root_only and not is_super_user(cluster, spec.user_id):
            return Rejected(Refusal.ACCESS_DENIED)
        if partition.max_jobs_per_user is not None and count_user_jobs(cluster, spec.user_id, name) >= (
            partition.max_jobs_per_user
        ):
            return Rejected(Refusal.MAX_JOBS, f"partition {name} takes {partition.max_jobs_per_user} jobs per user")
    return None


@versioned
def count_user_jobs(cluster: Cluster, user_id: int, partition: str) -> int:
    """Count a user's pending and active job records in a partition."""
    ids = (*cluster.pending, *cluster.active)
    user_jobs = (job for job in map(cluster.jobs.__getitem__, ids) if job.spec.user_id == user_id)
    return sum(partition in job.possible_partitions for job in user_jobs)


def _check_times(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Check the deadline, --time-min and, under EnforcePartLimits, the partitions' MaxTime."""
    spec = command.spec
    if spec.deadline_s and spec.deadline_s < command.now_s:
        return Rejected(Refusal.INVALID_TIME_LIMIT)
    if spec.time_limit_min is not None and spec.time_min_min is not None and spec.time_min_min > spec.time_limit_min:
        return Rejected(Refusal.INVALID_TIME_MIN_LIMIT)
    if cluster.settings.enforce_part_limits == "NO" or spec.time_limit_min is None:
        return None
    resolved = access_checks.resolve_spec(cluster, spec)
    partitions = [_effective_partition(cluster, resolved, name) for name in resolved.partitions]
    too_short = [partition for partition in partitions if partition.max_time_min < spec.time_limit_min]
    request, code = placement.resource_request_of(resolved), Refusal.INVALID_TIME_LIMIT
    is_refused = len(too_short) == len(partitions) or any(
        violation_rejects_job(cluster, request, partition, code) for partition in too_short
    )
    return Rejected(code) if is_refused else None


def _check_sizes(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Check that the node and task counts are nonzero and that the node range is valid."""
    spec = command.spec
    if spec.max_nodes is not None and spec.max_nodes < spec.min_nodes:
        return Rejected(Refusal.INVALID_NODE_COUNT)
    if spec.num_tasks == 0 or spec.min_nodes == 0:
        return Rejected(Refusal.BAD_TASK_COUNT if spec.num_tasks == 0 else Refusal.INVALID_NODE_COUNT)
    return None


def _check_array(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Check that an array is not empty and fits MaxArraySize."""
    tasks = command.array.tasks if command.array is not None else 1
    return None if 0 < tasks.bit_length() <= cluster.settings.max_array_size else Rejected(Refusal.INVALID_ARRAY)


def _check_dependency(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Reject a submission that depends on a job that never existed, if `command.strict` is set."""
    if not (command.strict and command.dependencies):
        return None
    is_invalid = any(never_existed(cluster, dependency.job_id) for dependency in command.dependencies)
    return Rejected(Refusal.DEPENDENCY) if is_invalid else None


@versioned
def never_existed(cluster: Cluster, job_id: int) -> bool:
    """Return whether a dependency's job id has never been assigned.

    Ids wrap at MaxJobId, so outside a federation an unknown id counts as purged unless it is the new job's own.
    """
    federation, origin = cluster.federation, origin_of(job_id)
    if federation is None:
        return job_id == cluster.next_job_id and job_id not in cluster.jobs
    if origin not in federation.members:
        return job_id >= cluster.next_job_id and job_id not in cluster.jobs
    return origin == federation.own and job_id - (origin << ID_BITS) >= cluster.next_job_id


def _check_can_run(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Reject a job that fails the access checks or that no partition could ever run."""
    spec = access_checks.resolve_spec(cluster, command.spec)
    if (refusal := access_checks.check_access(cluster, spec, command.task_count)) is not None:
        return refusal
    options = command.hold, command.strict, command.allow_oversized
    if _FEASIBLE_SPECS.has(cluster, command.spec, options):
        return None
    if (refusal := _check_feasibility(cluster, command, spec)) is None:
        _FEASIBLE_SPECS.add(cluster, command.spec, options)
    return refusal


def _check_feasibility(cluster: Cluster, command: SubmitJob, spec: JobSpec) -> Rejected | None:
    """Reject a job that no partition could ever run. `spec` has its defaults filled in."""
    if spec.time_limit_min == 0 and command.spec.time_limit_min is None:  # DefaultTime=0 makes --time mandatory
        return Rejected(Refusal.INVALID_TIME_LIMIT)
    if cannot_meet_time_min(cluster, spec):
        return Rejected(Refusal.INVALID_TIME_MIN_LIMIT)
    if has_unknown_nodes(cluster, spec.excluded_nodes):
        return Rejected(Refusal.INVALID_NODE_NAME)
    if cluster.settings.takes_any_constraint:  # matching nodes may be added later
        spec = spec.with_(features=None, batch_features=None)
    return next(filter(None, (_check_fits_a_partition(cluster, command, item) for item in spec.for_each_qos())), None)


def _check_fits_a_partition(cluster: Cluster, command: SubmitJob, spec: JobSpec) -> Rejected | None:
    """Reject a job that fits none of its partitions, or that violates an enforced partition limit.

    `spec` is the submitted spec with its defaults filled in. A held job may request an unavailable node configuration,
    which may appear before it is released.
    """
    held = command.hold or spec.requested_priority == 0
    request = placement.resource_request_of(spec)
    enforced = cluster.settings.enforce_part_limits
    refusals: list[Rejected | None] = []
    for name in spec.partitions:
        problem = infeasibility_in(cluster, spec, request, name)
        if enforced != "NO" and (
            limit := _partition_limit_error(cluster, request, _effective_partition(cluster, spec, name), problem)
        ):
            if violation_rejects_job(cluster, request, _effective_partition(cluster, spec, name), limit):
                return Rejected(limit)
            refusals.append(Rejected(limit))
            continue
        if problem is None and spec.reservation:
            problem = _check_reservation_fit(cluster, spec, _effective_partition(cluster, spec, name))
        elif problem is not None and problem.reason in _TIME_AND_MEMORY_REASONS and command.strict and enforced == "NO":
            problem = _check_fit_without_limits(cluster, spec, name) or problem
        refusals.append(_to_rejection(problem, command.strict and not command.allow_oversized))
    if any(result is None or (held and result.code in _TOLERATED_WHEN_HELD) for result in refusals):
        return None
    return refusals[0]


def infeasibility_in(
    cluster: Cluster, spec: JobSpec, request: placement.ResourceRequest, name: str
) -> placement.Infeasibility | None:
    """Return why a job could never run in a partition, allowing for the limits that its QOS overrides."""
    problem = cached_infeasibility(cluster, request, name)
    if problem is not None and effective_limits_of(cluster, spec, name).qos.flags:
        problem = placement.find_infeasibility(
            cluster, request, _effective_partition(cluster, spec, name), cached_layout(cluster)
        )
    if problem is not None and problem.reason is Reason.PARTITION_CONFIG and spec.min_cpus_per_node:
        problem = _check_mincpus_fit(cluster, spec, name) or problem
    return problem


def check_partition_change(cluster: Cluster, spec: JobSpec) -> Rejected | None:
    """Return the EnforcePartLimits rejection for moving a pending job to `spec.partitions`, or None."""
    enforced = cluster.settings.enforce_part_limits
    if enforced == "NO" or any(name not in cluster.partitions for name in spec.partitions):
        return None
    choices = access_checks.resolve_spec(cluster, spec).for_each_qos()
    return next(filter(None, (_check_limits_of_partitions(cluster, choice) for choice in choices)), None)


def _check_limits_of_partitions(cluster: Cluster, spec: JobSpec) -> Rejected | None:
    """Apply EnforcePartLimits to a spec that has its defaults filled in and a single QOS."""
    request, partitions = (
        placement.resource_request_of(spec),
        [_effective_partition(cluster, spec, name) for name in spec.partitions],
    )
    violations = [
        (partition, limit)
        for partition in partitions
        if (limit := _check_partition_limits(cluster, request, partition))
    ]
    if len(violations) < len(partitions):
        violations = [
            (partition, limit)
            for partition, limit in violations
            if violation_rejects_job(cluster, request, partition, limit)
        ]
    return Rejected(violations[0][1]) if violations else None


@versioned
def violation_rejects_job(
    cluster: Cluster, request: placement.ResourceRequest, partition: Partition, limit: Refusal
) -> bool:
    """Return whether a limit violation in one partition rejects the job from all (EnforcePartLimits=ALL).

    For a DOWN partition, only memory, required nodes and the minimum node count matter.
    """
    if cluster.settings.enforce_part_limits != "ALL":
        return False
    if partition.starts_jobs:
        return True
    if limit is Refusal.INVALID_NODE_COUNT:
        return not partition.min_nodes <= request.min_nodes <= min(partition.max_nodes, partition.node_mask.bit_count())
    return limit not in (Refusal.INVALID_TIME_LIMIT, Refusal.TOO_MANY_REQUESTED_CPUS)


def _check_partition_limits(
    cluster: Cluster, request: placement.ResourceRequest, partition: Partition
) -> Refusal | None:
    """Return the error code of a partition limit that the request violates, or None."""
    return _partition_limit_error(
        cluster, request, partition, placement.find_infeasibility(cluster, request, partition, cached_layout(cluster))
    )


def _partition_limit_error(
    cluster: Cluster, request: placement.ResourceRequest, partition: Partition, problem: placement.Infeasibility | None
) -> Refusal | None:
    """Convert the reason why a job cannot run in a partition to EnforcePartLimits' error, or None.

    Hardware that the partition lacks is not a limit violation. A job without a node count gets MinNodes.
    """
    if problem is None:
        below_min_nodes = request.max_nodes is not None and request.min_nodes < partition.min_nodes
        return Refusal.INVALID_NODE_COUNT if below_min_nodes else None
    if problem.refusal is not Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE:
        return Refusal.INVALID_NODE_COUNT if problem.too_few_nodes else _ERROR_BY_REASON.get(problem.reason)
    is_outside = placement.demand_of(cluster, request, partition).required & ~partition.node_mask
    return Refusal.REQUESTED_NODES_NOT_IN_PARTITION if is_outside else None


def _effective_partition(cluster: Cluster, spec: JobSpec, name: str) -> Partition:
    """Return the partition without the limits that the job's QOS overrides."""
    return effective_limits_of(cluster, spec, name).relax_partition(cluster.partitions[name])


def _check_fit_without_limits(cluster: Cluster, spec: JobSpec, name: str) -> placement.Infeasibility | None:
    """Return why a job would not fit a partition even without its time and memory limits, or None."""
    partition = _effective_partition(cluster, spec, name).with_(
        max_time_min=UNLIMITED, max_memory_per_node_mib=UNLIMITED
    )
    problem = placement.find_infeasibility(
        cluster, placement.resource_request_of(spec), partition, cached_layout(cluster)
    )
    return _check_reservation_fit(cluster, spec, partition) if problem is None and spec.reservation else problem


def _check_mincpus_fit(cluster: Cluster, spec: JobSpec, name: str) -> placement.Infeasibility | None:
    """Return a failure if --mincpus exceeds every node of a partition that the job would otherwise fit."""
    max_cpus = max((node.cpus for node in cluster.nodes_in(cluster.partitions[name].node_mask)), default=0)
    fits_without = (
        cached_infeasibility(cluster, placement.resource_request_of(spec.with_(min_cpus_per_node=None)), name) is None
    )
    if fits_without and max_cpus < (spec.min_cpus_per_node or 0):
        return placement.Infeasibility(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=placement.TOO_FEW_CPUS)
    return None


def _check_reservation_fit(cluster: Cluster, spec: JobSpec, partition: Partition) -> placement.Infeasibility | None:
    """Return a failure if the job fits none of its reservations within the partition, otherwise None."""
    request, layout = placement.resource_request_of(spec), cached_layout(cluster)
    required, holds_required = placement.demand_of(cluster, request, partition).required, False
    for reservation in map(cluster.reservations.__getitem__, access.reservation_names(spec)):
        nodes = -1 if reservation.has_flag("FLEX", "ANY_NODES") else access.reserved_node_mask(cluster, reservation)
        if (
            placement.find_infeasibility(
                cluster, request, partition.with_(node_mask=partition.node_mask & nodes), layout
            )
            is None
        ):
            return None
        holds_required |= not required & ~nodes
    text = None if holds_required else "Problem using reservation"
    return placement.Infeasibility(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=text)


_ERROR_BY_REASON: dict[Reason | None, Refusal] = {
    Reason.PARTITION_CONFIG: Refusal.TOO_MANY_REQUESTED_CPUS,
    Reason.PARTITION_NODE_LIMIT: Refusal.INVALID_NODE_COUNT,
    Reason.PARTITION_TIME_LIMIT: Refusal.INVALID_TIME_LIMIT,
    Reason.TOO_MUCH_MEMORY: Refusal.INVALID_TASK_MEMORY,
}
"""The error that EnforcePartLimits returns instead of leaving a job pending with each reason."""
_TIME_AND_MEMORY_REASONS = (Reason.PARTITION_TIME_LIMIT, Reason.TOO_MUCH_MEMORY)
_TOLERATED_WHEN_HELD = (Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE,)


def _to_rejection(problem: placement.Infeasibility | None, strict: bool) -> Rejected | None:
    """Convert the reason why a job cannot run to a rejection, or None if it may wait in the queue.

    With `strict`, a job that is too large for the partition is rejected too.
    """
    if problem is None:
        return None
    if problem.refusal is not None:
        return Rejected(problem.refusal, problem.text)
    too_large = problem.reason in (Reason.PARTITION_CONFIG, Reason.PARTITION_NODE_LIMIT) and not problem.too_few_nodes
    return Rejected(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE) if strict and too_large else None
