"""One-sentence explanations of why a job is pending, based on the last scheduling cycle.

They are meant for the job's owner and never name another user's job.
"""

import heapq
import time
from collections.abc import Mapping
from itertools import islice, takewhile

from flurm.core.jobs import arrays, dependencies, targets
from flurm.core.jobs.budget import HOLD_REASON
from flurm.core.jobs.defaults import misses_deadline, time_limit_of, with_default_memory
from flurm.core.jobs.pauses import is_held_by_pause
from flurm.core.jobs.unknown_times import NOMINAL_LIMIT_S, START_TOLERANCE_S
from flurm.core.nodes import reboots
from flurm.core.policy import tres
from flurm.core.policy.assoc_qos_limits import Measure, tres_name_of
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.policy.limit_usage import JobUsage, LimitViolation, check_job_alone
from flurm.core.records.cluster import Cluster
from flurm.core.records.dependency_index import SINGLETON
from flurm.core.records.enums import JobFlag, JobState, NodeFlag, Reason
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, MEMORY
from flurm.core.select import licenses
from flurm.core.select.node_names import NodeListError, compress, expand
from flurm.core.select.placement import resource_request_of
from flurm.core.select.request import takes_whole_nodes
from flurm.sched.budget import DEFERRED_REASON
from flurm.sched.diagnostics.why_accounts import describe_missing_accounts
from flurm.sched.diagnostics.why_avoidance import describe_avoidance, describe_awaited_copy, describe_first_node
from flurm.sched.diagnostics.why_cleanup import (
    describe_lost_run,
    describe_others_cleanup,
    describe_own_cleanup,
    describe_silent_nodes,
    nodes_in_cleanup,
)
from flurm.sched.diagnostics.why_directory import explain_directory
from flurm.sched.diagnostics.why_quota import describe_quota
from flurm.sched.diagnostics.why_resources import describe_resource_shortage
from flurm.sched.job_shapes import NO_ACCOUNT_TEXT, max_duration_s
from flurm.sched.node_storage import explain_unfit_nodes
from flurm.sched.results import PendingReason
from flurm.sched.timeline import YEAR_S, has_unlimited_time
from flurm.util.terminal_text import pluralize

MAX_JOBS_COUNTED = 1000
"""Bounds the queue scan, because a web page asks about hundreds of jobs at once."""
MAX_RELATIVE_S = 600
"""Times further away than this are shown as a date."""
_TOO_FEW_NODES = (Reason.BAD_CONSTRAINTS, Reason.PARTITION_CONFIG, Reason.PARTITION_NODE_LIMIT)
_WAITS_FOR_NODES = (Reason.NONE, Reason.PRIORITY, Reason.RESOURCES, Reason.NODE_NOT_AVAIL)


def explain_pending(cluster: Cluster, job: Job, reasons: Mapping[int, PendingReason], now_s: int) -> str:
    """Return a sentence on why a job is waiting.

    `reasons` holds the last scheduling cycle's pending reasons by job ID. The job's record is used if it has none
    there.
    """
    text = _describe_over_budget(job) or _describe_not_queued(cluster, job, now_s)
    if text is None:
        pending = reasons.get(job.id) or PendingReason(job.reason, job.reason_text, job.start_s)
        text = _describe_queued(cluster, job, pending, reasons, now_s)
        if pending.missing_nodes and (copying := describe_awaited_copy(cluster, job)):
            text = f"cannot return to {pending.missing_nodes}, and can use other nodes {copying}"
        elif (pending.avoided or job.directories) and (
            avoided := describe_avoidance(cluster, job, pending.avoided, now_s)
        ):
            lacks_nodes = pending.reason is Reason.RESOURCES and job.spec.code is None
            text = f"is waiting for other nodes: {avoided}" if lacks_nodes else f"{text}; {avoided}"
        if pending.reason in _WAITS_FOR_NODES:
            text = explain_unfit_nodes(cluster, job, pending, text)
        if pending.reason in _WAITS_FOR_NODES and (first_node := describe_first_node(cluster, job, now_s)):
            text += f"; {first_node}"
        partition = cluster.partitions.get(pending.partition or job.partition)
        if pending.reason in _WAITS_FOR_NODES:
            text = explain_directory(cluster, job, partition, pending, text)
        if pending.reason in _WAITS_FOR_NODES and (no_account := describe_missing_accounts(cluster, job, partition)):
            text = f"cannot start: {no_account}" if NO_ACCOUNT_TEXT in (pending.text or "") else f"{text}; {no_account}"
        cleaning = nodes_in_cleanup(cluster, job, partition) if partition and pending.reason in _WAITS_FOR_NODES else []
        if cleaning:
            text += f"; {describe_others_cleanup(cluster, cleaning, now_s)}"
        # Plans assume that a cleanup is about to end.
        is_start_known = not any(pending.nodes >> node.index & 1 for node in cleaning)
        if pending.start_s > now_s and is_start_known and not _is_blocked_by_floating(cluster, pending):
            text += f"; {_describe_start(cluster, job, pending, now_s)}"
    return f"Job {arrays.format_squeue_id(job)} {text}.{_quote_launch_failure(job)}"


def _quote_launch_failure(job: Job) -> str:
    """Return a sentence with the AdminComment, where the controller records why a job could not be launched, or ""."""
    has_failed = job.runs and job.runs[-1].cause is RunCause.LAUNCH_FAILURE
    is_relaunched = job.state in (JobState.RUNNING, JobState.SUSPENDED)
    comment = job.spec.admin_comment
    return f" Its AdminComment says: {comment}." if has_failed and comment and not is_relaunched else ""


def _describe_over_budget(job: Job) -> str | None:
    """Describe a job held or deferred as too expensive to schedule, or return None for other jobs."""
    if not job.is_pending or job.reason_text not in (HOLD_REASON, DEFERRED_REASON):
        return None
    advice = "simplify its constraints, node lists or node counts with `flurm scontrol update`"
    if job.priority:
        return f"is not being scheduled yet ({job.reason_text}): wait, or {advice}"
    return f"is held ({job.reason_text}): {advice}, then run `flurm scontrol release {_command_line_id(job)}`"


def has_unknown_start(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return whether the expected start in a pending job's record rests on a job without a time limit."""
    is_own_choice = job.start_s <= job.spec.begin_s
    pending = PendingReason(job.reason, job.reason_text, job.start_s + START_TOLERANCE_S, job.planned_nodes)
    return job.is_pending and not is_own_choice and _is_behind_unlimited_job(cluster, job, pending, now_s)


def has_meaningful_start(cluster: Cluster, job: Job, pending: PendingReason, now_s: int) -> bool:
    """Return whether a job's expected start time is reliable enough to show."""
    return not (
        _is_blocked_by_floating(cluster, pending)
        or _is_behind_unlimited_job(cluster, job, pending, now_s)
        or misses_deadline(cluster, job.spec, pending.start_s)
    )


def _describe_start(cluster: Cluster, job: Job, pending: PendingReason, now_s: int) -> str:
    """Describe a job's expected start, or why it is unknown or too late."""
    if _is_behind_unlimited_job(cluster, job, pending, now_s):
        return "its start time is unknown because a job ahead of it has no time limit"
    start = _format_with_zone(pending.start_s)
    if misses_deadline(cluster, job.spec, pending.start_s):
        return f"its expected start at {start} is too late for its deadline of {format_local_time(job.spec.deadline_s)}"
    return f"it is expected to start at {start}"


def _is_behind_unlimited_job(cluster: Cluster, job: Job, pending: PendingReason, now_s: int) -> bool:
    """Return whether the expected start depends on a running or planned job without a time limit.

    Plans assume that such a job takes one year.
    """
    partition = cluster.partitions.get(pending.partition or job.partition)
    nodes = pending.nodes & partition.node_mask if partition else 0  # Nodes may have been removed since.
    running = (cluster.jobs[other] for node in cluster.nodes_in(nodes) for other in node.jobs)
    if any(has_unknown_end(other) and other.end_s <= pending.start_s for other in running):
        return True
    if pending.start_s < now_s + NOMINAL_LIMIT_S or pending.reservation:
        return False
    planned = map(cluster.jobs.__getitem__, islice(cluster.planned, MAX_JOBS_COUNTED))
    return pending.start_s >= now_s + YEAR_S or any(
        other.spec.takes_max_time and other.planned_nodes & nodes and other.start_s + NOMINAL_LIMIT_S <= pending.start_s
        for other in planned
    )


def has_unknown_end(job: Job) -> bool:
    """Return whether a running job has no time limit, or only a maximum that says nothing about its end."""
    return has_unlimited_time(job) or (job.spec.takes_max_time and job.end_s - job.start_s >= NOMINAL_LIMIT_S)


def _is_blocked_by_floating(cluster: Cluster, pending: PendingReason) -> bool:
    """Return whether the blocking reservation floats, so that its end never gets closer."""
    other = cluster.reservations.get(pending.reservation or "")
    return other is not None and other.has_flag("TIME_FLOAT") and not other.has_fixed_end


def _describe_queued(
    cluster: Cluster, job: Job, pending: PendingReason, reasons: Mapping[int, PendingReason], now_s: int
) -> str:
    """Describe why a job that the scheduler considers has not started."""
    if pending.component_id != job.id and (other := cluster.jobs.get(pending.component_id)) is not None:
        component_text = _describe_not_queued(cluster, other, now_s) or (
            _describe_queued(cluster, other, pending, reasons, now_s)
            if other.id in reasons
            else f"is pending: {other.reason}"
        )
        return f"must start together with component {arrays.format_squeue_id(other)}, which {component_text}"
    if job.id not in reasons and job.reason is not Reason.NONE and (job.het_components or len(job.spec.partitions) > 1):
        return f"is pending: {job.reason_text or job.reason}"  # The component or partition is not recorded.
    if pending.partition is not None and pending.partition in cluster.partitions:
        job = job.with_(partition=pending.partition)
    return _describe_specific_cause(cluster, job, pending, now_s) or _describe_reason_code(
        cluster, job, pending, reasons, now_s
    )


def _describe_not_pending(cluster: Cluster, job: Job, now_s: int) -> str | None:
    """Describe the state of a job that is not simply pending. Return None if it is."""
    if job.state is JobState.SUSPENDED:
        return (
            f"is suspended until {'an operator resumes it' if job.suspension.is_manual else 'its CPUs are free again'}"
        )
    if job.state is JobState.PENDING and job.is_completing:
        if lost_run := describe_lost_run(cluster, job, _command_line_id(job)):
            return lost_run
        if job.id in cluster.leases and not job.completing:
            return "was requeued and is waiting for the lease of its previous run to be released or to expire (--fence)"
        return f"was requeued and is still COMPLETING: {describe_own_cleanup(cluster, job, now_s)}"
    if job.flags & JobFlag.CONFIGURING:
        return f"is waiting for its allocated nodes to be {'powered up' if job.awaits_power_up else 'configured'}"
    if job.flags & JobFlag.STAGE_OUT and job.state.is_finished:
        if job.reason is Reason.BURST_BUFFER_OPERATION:
            return f"is {job.state.name}, and its burst buffer data could not be staged out ({job.reason_text})"
        return f"is {job.state.name}, and its burst buffer data is being staged out"
    if job.is_stopped:
        return (
            "was stopped by a signal, but its time limit still applies; resume it with `flurm scancel -f "
            f"-s CONT {_command_line_id(job)}`"
        )
    if job.prolog_nodes:
        return "is waiting for the Prolog to finish on its allocated nodes"
    if job.state.is_finished:
        cleanup = f" and is still COMPLETING: {describe_own_cleanup(cluster, job, now_s)}" if job.is_completing else ""
        return f"has ended as {job.state.name}{cleanup}"
    if job.unconfirmed_cause is not None:
        event = "failed" if job.unconfirmed_cause.is_failure else "ended its script"
        return f"has {event}, and the controller is checking whether one of its nodes is dead"
    if job.state is JobState.RUNNING and (silent := describe_silent_nodes(cluster, job)):
        return silent
    return None if job.is_pending else f"is not pending: it is {job.state.name}"


def _describe_not_queued(cluster: Cluster, job: Job, now_s: int) -> str | None:
    """Describe why the scheduler does not consider a job, or return None if it does."""
    if job.is_on_sibling and job.is_pending:
        return "is assigned to another cluster of the federation; `squeue --federation` shows which one"
    if job.state is JobState.RUNNING and job.preempted_s:
        verb = "paused" if is_held_by_pause(job) else "moved" if job.is_paused else "preempted"
        return f"is being {verb} and may run for another {pluralize(max(0, job.end_s - now_s), 'second')}"
    if job.state is JobState.RUNNING and job.idle_gpus:
        left = pluralize(max(0, job.idle_gpus.deadline_s - now_s), "second")
        return f"is running, but will be ended in {left} unless it uses a GPU (idle_gpu_timeout): {job.idle_gpus}"
    if text := _describe_not_pending(cluster, job, now_s):
        return text
    if is_held_by_pause(job) and job.hold == "user":
        copying = describe_awaited_copy(cluster, job)
        elsewhere = f", and it can use other nodes {copying}" if copying else ""
        return f"is paused; `flurm continue {_command_line_id(job)}` lets it run again{elsewhere}"
    if not job.priority:
        return _describe_hold(job)
    if job.dependencies:
        return _describe_dependencies(job)
    if text := _describe_federation_block(cluster, job):
        return text
    if job.flags & JobFlag.STAGE_OUT:
        return "was requeued and is waiting for the burst buffer data of its previous run to be staged out"
    if job.reason is Reason.FED_JOB_LOCK:
        return "is waiting for its origin cluster to confirm that no other cluster of the federation is starting it"
    remaining_s = job.spec.begin_s - now_s
    if remaining_s <= 0:
        return None
    requeued = "was requeued and " if job.restarts and job.spec.cronspec is None else ""
    if remaining_s > MAX_RELATIVE_S:
        return f"{requeued}is not eligible to start before {_format_with_zone(job.spec.begin_s)}"
    return f"{requeued}is not eligible to start for another {pluralize(remaining_s, 'second')}"


def _describe_hold(job: Job) -> str:
    """Describe why a job is held and how to release it."""
    cause = f"({job.reason_text})" if job.reason_text else f"by the {job.hold or 'user'}"
    cause = "because its previous run ended in state SPECIAL_EXIT" if job.flags & JobFlag.SPECIAL_EXIT else cause
    advice = "an operator can release it" if job.hold == "admin" else "release it"
    return f"is held {cause}; {advice} with `flurm scontrol release {_command_line_id(job)}`"


def _describe_dependencies(job: Job) -> str:
    """Describe a job's unsatisfied dependencies."""
    conditions = dependencies.format_dependencies(job.dependencies) or ""
    if job.reason is not Reason.DEPENDENCY_NEVER_SATISFIED:
        rule = "; jobs with the same user and job name run one at a time" if SINGLETON in conditions else ""
        return f"is waiting for its dependencies: {conditions}{rule}"
    return (
        f"has a dependency that can never be satisfied: {conditions}; cancel the job, or clear the dependency with "
        f"`flurm scontrol update job={_command_line_id(job)} dependency=`"
    )


def _describe_federation_block(cluster: Cluster, job: Job) -> str | None:
    """Describe why the federation keeps a job from starting on this cluster, or return None."""
    if job.federation is not None and job.federation.unsynced_siblings & job.federation.viable:
        return (
            "was restored from a backup and is waiting for the other clusters of the federation to confirm that "
            "they have not started it"
        )
    if job.federation is not None and job.federation.declined and not job.federation.viable & ~job.federation.declined:
        return "cannot start as requested: every eligible cluster of the federation rejected it; see their logs"
    if job.flags & JobFlag.REVOKED:
        return "is pending on other clusters of the federation; `squeue --sibling` shows why"
    if cluster.federation is not None and not cluster.federation.local_member.starts_jobs:
        return "cannot start on this cluster, which is INACTIVE in its federation"
    return None


def _command_line_id(job: Job) -> str:
    """Return the ID to use in a command: the whole heterogeneous job, or only this record's array tasks."""
    if job.het_components:
        return str(job.het_components[0])
    if job.array is None or job.array.task_id is not None:
        return arrays.format_squeue_id(job)
    return f"'{job.array.job_id}_[{targets.format_tasks(job.array.waiting)}]'"


def _describe_specific_cause(cluster: Cluster, job: Job, pending: PendingReason, now_s: int) -> str | None:
    """Describe the limit, nodes, preemption or reservation that blocks a job, or return None."""
    if pending.violation is not None:
        return _describe_limit(
            cluster, _most_relevant_violation(cluster, job, pending.violation), pending.fits_smaller_nodes
        )
    if pending.missing_nodes:
        return _describe_unavailable_nodes(cluster, pending.missing_nodes, now_s)
    if pending.reason in _TOO_FEW_NODES and (missing := _describe_missing_nodes(cluster, job)):
        return f"cannot start as requested: it requires {missing}"
    if pending.victim_ids:
        return (
            f"is waiting for {pluralize(len(pending.victim_ids), 'job')} to finish terminating on the nodes "
            "that it needs"
        )
    return _describe_reservation(cluster, job, pending, now_s)


def _describe_unavailable_nodes(cluster: Cluster, node_list: str, now_s: int) -> str:
    """Describe why the nodes that a job needs are unavailable."""
    nodes = [*map(cluster.nodes.get, expand(node_list))]
    if all(node is not None and node.flags & NodeFlag.POWERING_DOWN and not node.is_out_of_service for node in nodes):
        return f"needs nodes that must finish powering down before they can be powered up again: {node_list}"
    if all(node is not None and _is_usable_after_reboot(cluster, node, now_s) for node in nodes):
        return f"needs nodes that must reboot first: {node_list}"
    return f"needs nodes that are out of service: {node_list}"


def _describe_reservation(cluster: Cluster, job: Job, pending: PendingReason, now_s: int) -> str | None:
    """Describe the reservation that a job waits for or would overlap, or return None."""
    if pending.reason is Reason.RESERVATION:
        if not job.spec.reservation:
            return f"has no reservation, but partition {job.partition} requires one (--reservation)"
        problem = "has not started yet" if pending.start_s else "has ended, is too small or does not allow this job"
        return f"is waiting for reservation {job.spec.reservation}, which {problem}"
    other = cluster.reservations.get(pending.reservation or "")
    if other is None or (window := other.as_of(now_s).next_window(now_s)) is None:
        return None
    minutes = (window[0] - now_s) // 60
    option = "--time-min" if job.spec.time_min_min else "--time"
    hint = f" (with {option}={minutes} the job would end before the reservation starts)" if minutes > 0 else ""
    if _is_blocked_by_floating(cluster, pending):
        return (
            f"would overlap floating reservation {other.name}, which always starts "
            f"{pluralize(minutes, 'minute')} from now{hint}"
        )
    return (
        f"would overlap reservation {other.name}, which lasts from {format_local_time(window[0])} to "
        f"{_format_with_zone(window[1])}{hint}"
    )


def _describe_missing_nodes(cluster: Cluster, job: Job) -> str | None:
    """Describe required nodes that were deleted or are outside the job's partition, or return None."""
    text = job.spec.required_nodes or ""
    try:
        required = cluster.node_order if text.upper() == "ALL" else tuple(dict.fromkeys(expand(text)))
    except NodeListError:
        return None
    if deleted := [name for name in required if name not in cluster.nodes]:
        return f"{compress(deleted)}, which the cluster no longer has"
    if outside := cluster.mask_of(required) & ~cluster.partitions[job.partition].node_mask:
        return f"{compress(cluster.names_in(outside))}, which partition {job.partition} does not have"
    return None


def _is_usable_after_reboot(cluster: Cluster, node: Node, now_s: int) -> bool:
    """Return whether a node has a reboot requested and will be in service afterwards."""
    if node.reboot is None:
        return False
    return not reboots.complete_reboot(
        cluster, node.with_(reboot=node.reboot.with_(issued_s=now_s)), now_s
    ).is_out_of_service


def _most_relevant_violation(cluster: Cluster, job: Job, first: LimitViolation) -> LimitViolation:
    """Return a limit that the job violates by itself, if any, or else the violation found by the cycle.

    A cycle stops at the first violated limit, which may only be used up by other jobs.
    """
    if not first.used or job.het_components or len(job.spec.partitions) > 1:
        return first
    spec, partition = job.spec, cluster.partitions[job.partition]
    limits = effective_limits_of(cluster, spec, partition.name)
    amounts = _minimum_tres(cluster, with_default_memory(cluster, spec, partition), partition)
    minutes = min(
        max_duration_s(resource_request_of(spec), partition) // 60, limits.relax_partition(partition).max_time_min
    )
    full, minimal = JobUsage(amounts, minutes), JobUsage(amounts, spec.time_min_min or minutes)
    violations = (
        check_job_alone(bound, full if bound.limit.name == "max_wall_pj" else minimal) for bound in limits.bounds
    )
    if spec.time_min_min and first.bound.limit.measure is Measure.MINUTES_LEFT:
        first = LimitViolation(first.bound, first.used, first.requested * minimal.minutes / minutes)
    return next(filter(None, violations), first)


def _minimum_tres(cluster: Cluster, spec: JobSpec, partition: Partition) -> tres.Amounts:
    """Return the least TRES that a job counts against limits. Whole-node jobs count the smallest nodes."""
    amounts = tres.requested_tres(cluster, spec, partition.name)
    if not takes_whole_nodes(spec, partition):
        return amounts
    sizes = (min(node.job_cpus, partition.max_cpus_per_node) for node in cluster.nodes_in(partition.node_mask))
    return {**amounts, CPU: max(amounts[CPU], sum(heapq.nsmallest(spec.min_nodes, sizes)))}


def _describe_limit(cluster: Cluster, violation: LimitViolation, fits_smaller_nodes: bool) -> str:
    """Describe a violated association or QOS limit.

    `fits_smaller_nodes` means that only the size of the nodes available now causes the violation.
    """
    if not fits_smaller_nodes and (quota := describe_quota(cluster, violation)):
        return quota
    bound, name = violation.bound, tres_name_of(cluster.registry, violation.bound.tres)
    is_time = not name and bound.limit.measure in (Measure.MINUTES, Measure.MINUTES_SPENT)
    unit = " minutes" if is_time else "M" if bound.tres == MEMORY else ""
    amount = f"{name}={bound.amount}" if name else bound.amount
    limit = f"{bound.owner} has the limit {bound.limit.title}={amount}{unit}"
    needed = f"{violation.requested:.0f}{unit}" + (f" ({name})" if name else "")
    if fits_smaller_nodes:
        return f"is waiting for smaller nodes: on the nodes available now it would use {needed}, but {limit}"
    if violation.is_permanent or bound.limit.measure is Measure.MIN_SIZE:
        return f"cannot start as requested: it needs {needed}, but {limit}"
    more = f", and the job needs {violation.requested:.0f}{unit} more" if violation.requested else ""
    return f"is pending because {limit}, with {violation.used:.0f}{unit} already used{more}"


def _describe_reason_code(
    cluster: Cluster, job: Job, pending: PendingReason, reasons: Mapping[int, PendingReason], now_s: int
) -> str:
    """Describe why a job is pending, based on its Slurm reason code."""
    spec, partition = job.spec, cluster.partitions[job.partition]
    where = f"partition {partition.name}"
    match pending.reason:
        case Reason.RESOURCES if pending.text is None:
            return describe_resource_shortage(cluster, job, partition, now_s)
        case Reason.RESOURCES if pending.blocks:
            return (
                f"{describe_resource_shortage(cluster, job, partition, now_s)}; jobs in other partitions have "
                "priority on these nodes"
            )
        case Reason.PRIORITY if job.id in reasons:
            return _describe_queue_position(cluster, job, reasons)
        case Reason.LICENSES:
            return _describe_licenses(cluster, [job] if pending.component_id else cluster.components_of(job))
        case Reason.PARTITION_CONFIG:
            nodes = cluster.nodes_in(partition.node_mask)
            maximum = sum(min(node.job_cpus, partition.max_cpus_per_node) for node in nodes)
            if (cpus := tres.requested_tres(cluster, spec, partition.name)[CPU]) > maximum:
                return (
                    f"cannot start as requested: it needs {pluralize(cpus, 'CPU')}, but {where} provides at "
                    f"most {maximum}"
                )
        case Reason.BURST_BUFFER_RESOURCES if (pool := cluster.pools.find(spec.buffer_pool)) is not None:
            if (size := pool.round_up(spec.buffer_bytes or 0)) > pool.total:
                return (
                    f"cannot start as requested: it needs {size >> 20} MiB, but burst buffer pool {pool.name} has "
                    f"only {pool.total >> 20} MiB"
                )
        case Reason.PARTITION_TIME_LIMIT:
            minutes = time_limit_of(job, partition) or 1
            requested = "unlimited time" if minutes == UNLIMITED else pluralize(minutes, "minute")
            return (
                f"cannot start as requested: it needs {requested}, but {where} allows at most "
                f"{partition.max_time_min} minutes"
            )
        case Reason.PARTITION_NODE_LIMIT:
            maximum = min(partition.max_nodes, partition.node_mask.bit_count())
            requested = pluralize(spec.max_nodes or spec.min_nodes, "node")
            requested = f"{spec.min_nodes} to {requested}" if spec.min_nodes < (spec.max_nodes or 0) else requested
            return (
                f"cannot start as requested: it needs {requested}, but {where} allows "
                f"{partition.min_nodes or 1} to {maximum}"
            )
        case Reason.INVALID_ACCOUNT if not spec.account:
            return "cannot start as requested: it specifies no account, and its user has no default account"
        case Reason.JOB_ARRAY_TASK_LIMIT if job.array:
            return (
                f"is pending because its job array is limited to {pluralize(job.array.max_running, 'task')} at a time"
            )
    return _REASON_TEMPLATES.get(pending.reason, "is pending in {where}: {text}").format(
        where=where, spec=spec, text=pending.text or pending.reason
    )


def _describe_queue_position(cluster: Cluster, job: Job, reasons: Mapping[int, PendingReason]) -> str:
    """Describe a job's priority and the number of jobs ahead of it in its partition."""
    before = list(islice(takewhile(job.id.__ne__, reasons), MAX_JOBS_COUNTED))
    ahead: dict[object, int] = {}
    for other in filter(None, map(cluster.jobs.get, before)):
        pending = reasons.get(other.id)
        if (
            pending is not None
            and pending.blocks
            and (pending.partition or other.partition) == job.partition
            and other.id not in job.het_components
        ):
            ahead.setdefault(other.het_components or other.id, other.priority)
    count = pluralize(len(ahead), "job")
    if len(before) == MAX_JOBS_COUNTED:
        count = f"at least {count}"
    first = f"; the first job in the queue has priority {next(iter(ahead.values()))}" if ahead else ""
    return f"has priority {job.priority} and is queued behind {count} in partition {job.partition}{first}"


def _describe_licenses(cluster: Cluster, components: list[Job]) -> str:
    """Describe the licenses that a job is waiting for and their availability."""
    requested = ",".join(item.spec.licenses for item in components if item.spec.licenses)
    configured, free = licenses.parse(licenses.configured(cluster)), licenses.free(cluster)
    choices = [
        licenses.requested(licenses.join_requests(choice))
        for choice in licenses.combinations(item.spec for item in components)
    ]
    too_few = [[name for name, count in choice.counts if count > configured.get(name, 0)] for choice in choices]
    if all(too_few):
        supply = f"the cluster has {configured.get(too_few[0][0], 0)} of license {too_few[0][0]}"
        return f"cannot start as requested: it needs the licenses {requested}, but {supply}"
    unused = ", ".join(
        dict.fromkeys(f"{max(0, free.count(name))} of {name}" for choice in choices for name, _ in choice.counts)
    )
    are_reserved = any(choice.fits(free) for choice in choices) and any(
        item.licenses for item in cluster.reservations.values()
    )
    text = f"is waiting for the licenses {requested} (unused: {unused})"
    if are_reserved:
        text += "; too many of them are reserved"
    external = [
        f"{n} of {name}" for name, n in sorted(cluster.license_deficits.items()) if any(w.count(name) for w in choices)
    ]
    return f"{text}; {', '.join(external)} are in use outside the cluster (LastConsumed)" if external else text


_REASON_TEMPLATES = {
    Reason.NONE: "has not been evaluated by the scheduler yet",
    Reason.PRIORITY: "is queued behind other jobs in {where}",
    Reason.BURST_BUFFER_RESOURCES: "is waiting for burst buffer space; `scontrol show burst` shows the current usage",
    Reason.BURST_BUFFER_STAGE_IN: "is waiting for its data to be staged in to the burst buffer",
    Reason.MAX_POWERED_NODES: "needs powered-down nodes, but powering them up would exceed max_powered_nodes",
    Reason.PARTITION_DOWN: "is pending because {where} is down",
    Reason.PARTITION_INACTIVE: "is pending because {where} is inactive",
    Reason.PARTITION_CONFIG: (
        "cannot start as requested: {where} does not allow its user, or has fewer than {spec.cpus} CPUs"
    ),
    Reason.CONSTRAINTS: "is waiting for enough nodes in {where} whose Extra data satisfies its --extra",
    Reason.BAD_CONSTRAINTS: "cannot start as requested: no nodes in {where} satisfy its constraints",
    Reason.TOO_MUCH_MEMORY: "cannot start as requested: it needs more memory than {where} allows",
    Reason.ACCOUNT_NOT_ALLOWED: "cannot start as requested: {where} does not allow account {spec.account}",
    Reason.QOS_NOT_ALLOWED: "cannot start as requested: {where} does not allow QOS {spec.qos}",
    Reason.INVALID_ACCOUNT: "cannot start as requested: its user is not in account {spec.account}",
    Reason.INVALID_QOS: "cannot start as requested: its user may not use QOS {spec.qos} in account {spec.account}",
    Reason.USAGE_THRESHOLD: "is pending until its user's fair share rises above the UsageThreshold of QOS {spec.qos}",
}


def format_local_time(time_s: int) -> str:
    """Format a timestamp as a local date and time."""
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(time_s))


def _format_with_zone(time_s: int) -> str:
    """Format a local time with its zone name, because the reader's squeue may use another zone."""
    return f"{format_local_time(time_s)} {time.localtime(time_s).tm_zone}"
