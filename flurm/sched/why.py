"""Why a job waits, in one sentence for its owner, from what the last pass has found. No other user's job is named."""

from __future__ import annotations

import heapq
import time
from collections.abc import Mapping
from itertools import islice, takewhile

from flurm.core.jobs import arrays, dependencies, targets
from flurm.core.jobs.budget import HOLD_REASON
from flurm.core.jobs.defaults import misses_its_deadline, time_limit_of, with_usual_memory
from flurm.core.nodes import reboots
from flurm.core.places import licenses
from flurm.core.places.names import BadNodeList, compress, expand
from flurm.core.places.placement import wanted_of
from flurm.core.places.wanted import takes_whole_nodes
from flurm.core.policy import tres
from flurm.core.policy.limits import Measure, name_of
from flurm.core.policy.tally import Excess, Need, alone
from flurm.core.policy.terms import terms_of
from flurm.core.records.awaiting import SINGLETON
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, NodeFlag, Reason
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, MEMORY
from flurm.sched.budget import DEFERRED_REASON
from flurm.sched.shapes import duration_s
from flurm.sched.timeline import YEAR_S, is_endless
from flurm.sched.verdict import Verdict
from flurm.sched.why_no_room import counted, no_room

MOST_COUNTED = 1000
"""A page asks about hundreds of jobs at once."""
MOST_SECONDS = 600
"""What is further away is told by the calendar."""
_TOO_FEW_NODES = (Reason.BAD_CONSTRAINTS, Reason.PARTITION_CONFIG, Reason.PARTITION_NODE_LIMIT)


def why(cluster: Cluster, job: Job, verdicts: Mapping[int, Verdict], now_s: int) -> str:
    """Where no verdict is at hand, the job's record has to do."""
    said = _over_budget(job) or _not_in_the_queue(cluster, job, now_s)
    if said is None:
        verdict = verdicts.get(job.id) or Verdict(job.reason, job.reason_text, job.start_s)
        said = _in_the_queue(cluster, job, verdict, verdicts, now_s)
        if verdict.start_s > now_s and not _stays_ahead(cluster, verdict):
            said += f"; {_when(cluster, job, verdict, now_s)}"
    return f"Job {arrays.shown_id(job)} {said}."


def _over_budget(job: Job) -> str | None:
    if not job.is_pending or job.reason_text not in (HOLD_REASON, DEFERRED_REASON):
        return None
    advice = "simplify its constraints, node lists or node counts with `scontrol update`"
    if job.priority:
        return f"is not being scheduled ({job.reason_text}): {advice}"
    return f"is held ({job.reason_text}): {advice}, then run `scontrol release {_to_type(job)}`"


def is_expected(cluster: Cluster, job: Job, verdict: Verdict, now_s: int) -> bool:
    """Whether the start that a pass has found is one to tell."""
    return not (
        _stays_ahead(cluster, verdict)
        or _is_behind_an_endless_job(cluster, job, verdict, now_s)
        or misses_its_deadline(cluster, job.spec, verdict.start_s)
    )


def _when(cluster: Cluster, job: Job, verdict: Verdict, now_s: int) -> str:
    if _is_behind_an_endless_job(cluster, job, verdict, now_s):
        return "its start time is unknown because a job ahead of it has no time limit"
    start = _with_zone(verdict.start_s)
    if misses_its_deadline(cluster, job.spec, verdict.start_s):
        return f"its expected start at {start} is too late for its deadline of {on_the_wall(job.spec.deadline_s)}"
    return f"it is expected to start at {start}"


def _is_behind_an_endless_job(cluster: Cluster, job: Job, verdict: Verdict, now_s: int) -> bool:
    """Plans give such a job a year, be it one that runs or one that is promised the place before."""
    partition = cluster.partitions.get(verdict.partition or job.partition)
    nodes = verdict.nodes & partition.node_mask if partition else 0  # some may have been removed since the pass
    there = (cluster.jobs[each] for node in cluster.nodes_in(nodes) for each in node.jobs)
    return any(is_endless(each) and each.end_s <= verdict.start_s for each in there) or (
        verdict.start_s >= now_s + YEAR_S and not verdict.reservation
    )


def _stays_ahead(cluster: Cluster, verdict: Verdict) -> bool:
    """Whether the end of the reservation that is in the way never comes nearer."""
    other = cluster.reservations.get(verdict.reservation or "")
    return other is not None and other.has("TIME_FLOAT") and not other.has_fixed_end


def _in_the_queue(cluster: Cluster, job: Job, verdict: Verdict, verdicts: Mapping[int, Verdict], now_s: int) -> str:
    if verdict.part != job.id and (other := cluster.jobs.get(verdict.part)) is not None:
        its = _not_in_the_queue(cluster, other, now_s) or (
            _in_the_queue(cluster, other, verdict, verdicts, now_s)
            if other.id in verdicts
            else f"is pending: {other.reason}"
        )
        return f"must start together with component {arrays.shown_id(other)}, which {its}"
    if job.id not in verdicts and job.reason is not Reason.NONE and (job.parts or len(job.spec.partitions) > 1):
        return f"is pending: {job.reason_text or job.reason}"  # the record does not say for which part or partition
    if verdict.partition is not None and verdict.partition in cluster.partitions:
        job = job.with_(partition=verdict.partition)
    return _by_cause(cluster, job, verdict, now_s) or _by_reason(cluster, job, verdict, verdicts, now_s)


def _not_pending(cluster: Cluster, job: Job) -> str | None:
    if job.state is JobState.SUSPENDED:
        return f"is suspended until {'an operator resumes it' if job.pause.by_hand else 'its CPUs are free again'}"
    if job.state is JobState.PENDING and job.is_completing:
        where = f" on {compress(cluster.names_in(job.completing))}" if job.completing else " by EpilogSlurmctld"
        return f"was requeued and is waiting for its previous run to be cleaned up{where}"
    if job.flags & JobFlag.CONFIGURING:
        return f"is waiting for its allocated nodes to be {'powered up' if job.awaits_nodes else 'configured'}"
    if job.flags & JobFlag.STAGE_OUT and job.state.is_finished:
        if job.reason is Reason.BURST_BUFFER_OPERATION:
            return f"is {job.state.name}, and its burst buffer data could not be staged out ({job.reason_text})"
        return f"is {job.state.name}, and its burst buffer data is being staged out"
    if job.is_stopped:
        return (
            "was stopped by a signal, but its time limit still applies; resume it with `scancel -f "
            f"-s CONT {_to_type(job)}`"
        )
    if job.preparing:
        return "is waiting for the Prolog to finish on its allocated nodes"
    return None if job.is_pending else f"is not pending: it is {'COMPLETING' if job.is_completing else job.state.name}"


def _not_in_the_queue(cluster: Cluster, job: Job, now_s: int) -> str | None:
    if job.is_elsewhere and job.is_pending:
        return "is assigned to another cluster of the federation; `squeue --federation` shows which one"
    if job.state is JobState.RUNNING and job.preempted_s:
        return f"is being preempted and may run for another {counted(max(0, job.end_s - now_s), 'second')}"
    if said := _not_pending(cluster, job):
        return said
    if not job.priority:
        how = f"({job.reason_text})" if job.reason_text else f"by the {job.hold or 'user'}"
        how = "because its previous run ended in state SPECIAL_EXIT" if job.flags & JobFlag.SPECIAL_EXIT else how
        advice = "an operator can release it" if job.hold == "admin" else "release it"
        return f"is held {how}; {advice} with `scontrol release {_to_type(job)}`"
    if job.dependencies:
        awaited = dependencies.describe(job.dependencies) or ""
        if job.reason is not Reason.DEPENDENCY_NEVER_SATISFIED:
            rule = "; jobs with the same user and job name run one at a time" * (SINGLETON in awaited)
            return f"is waiting for its dependencies: {awaited}{rule}"
        return (
            f"has a dependency that can never be satisfied: {awaited}; cancel the job, or clear the dependency with "
            f"`scontrol update job={_to_type(job)} dependency=`"
        )
    if job.tie is not None and job.tie.doubts & job.tie.viable:
        return (
            "was restored from a backup and is waiting for the other clusters of the federation to confirm that "
            "they have not started it"
        )
    if job.tie is not None and job.tie.declined and not job.tie.viable & ~job.tie.declined:
        return "cannot start as requested: every eligible cluster of the federation rejected it; see their logs"
    if job.flags & JobFlag.REVOKED:
        return "is pending on other clusters of the federation; `squeue --sibling` shows why"
    if cluster.federation is not None and not cluster.federation.here.starts_jobs:
        return "cannot start on this cluster, which is INACTIVE in its federation"
    if job.flags & JobFlag.STAGE_OUT:
        return "was requeued and is waiting for the burst buffer data of its previous run to be staged out"
    if job.reason is Reason.FED_JOB_LOCK:
        return "is waiting for its origin cluster to confirm that no other cluster of the federation is starting it"
    left_s = job.spec.begin_s - now_s
    if left_s <= 0:
        return None
    again = "was requeued and " if job.restarts and job.spec.cronspec is None else ""
    if left_s > MOST_SECONDS:
        return f"{again}is not eligible to start before {_with_zone(job.spec.begin_s)}"
    return f"{again}is not eligible to start for another {counted(left_s, 'second')}"


def _to_type(job: Job) -> str:
    """What names this record in a command: with the other parts of its job, without other tasks of its array."""
    if job.parts:
        return str(job.parts[0])
    if job.array is None or job.array.task_id is not None:
        return arrays.shown_id(job)
    return f"'{job.array.job_id}_[{targets.describe(job.array.waiting)}]'"


def _by_cause(cluster: Cluster, job: Job, verdict: Verdict, now_s: int) -> str | None:
    if verdict.excess is not None:
        return _of_limit(cluster, _lasting(cluster, job, verdict.excess), verdict.fits_smaller_nodes)
    if verdict.missing:
        nodes = [*map(cluster.nodes.get, expand(verdict.missing))]
        if all(node is not None and node.flags & NodeFlag.POWERING_DOWN and not node.is_out for node in nodes):
            return f"needs nodes that must finish powering down before they can be powered up again: {verdict.missing}"
        if all(node is not None and _serves_after_a_reboot(cluster, node, now_s) for node in nodes):
            return f"needs nodes that must reboot first: {verdict.missing}"
        return f"needs nodes that are out of service: {verdict.missing}"
    if verdict.reason in _TOO_FEW_NODES and (gone := _named_in_vain(cluster, job)):
        return f"cannot start as requested: it requires {gone}"
    if verdict.leaving:
        return f"is waiting for {counted(len(verdict.leaving), 'job')} to finish terminating on the nodes that it needs"
    if verdict.reason is Reason.RESERVATION:
        if not job.spec.reservation:
            return f"has no reservation, but partition {job.partition} requires one (--reservation)"
        how = "has not started yet" if verdict.start_s else "has ended, is too small or does not allow this job"
        return f"is waiting for reservation {job.spec.reservation}, which {how}"
    other = cluster.reservations.get(verdict.reservation or "")
    if other is None or (window := other.at(now_s).window(now_s)) is None:
        return None
    minutes = (window[0] - now_s) // 60
    option = "--time-min" if job.spec.time_min_min else "--time"
    hint = f" (with {option}={minutes} the job would end before the reservation starts)" if minutes > 0 else ""
    if _stays_ahead(cluster, verdict):
        return (
            f"would overlap floating reservation {other.name}, which always starts "
            f"{counted(minutes, 'minute')} from now{hint}"
        )
    return (
        f"would overlap reservation {other.name}, which lasts from {on_the_wall(window[0])} to "
        f"{_with_zone(window[1])}{hint}"
    )


def _named_in_vain(cluster: Cluster, job: Job) -> str | None:
    """Those of the nodes that it requires which have been deleted, or else those outside its partition."""
    text = job.spec.required_nodes or ""
    try:
        named = cluster.node_order if text.upper() == "ALL" else tuple(dict.fromkeys(expand(text)))
    except BadNodeList:
        return None
    if deleted := [name for name in named if name not in cluster.nodes]:
        return f"{compress(deleted)}, which the cluster no longer has"
    if outside := cluster.mask_of(named) & ~cluster.partitions[job.partition].node_mask:
        return f"{compress(cluster.names_in(outside))}, which partition {job.partition} does not have"
    return None


def _serves_after_a_reboot(cluster: Cluster, node: Node, now_s: int) -> bool:
    if node.reboot is None:
        return False
    return not reboots.come_back(cluster, node.with_(reboot=node.reboot.with_(issued_s=now_s)), now_s).is_out


def _lasting(cluster: Cluster, job: Job, met: Excess) -> Excess:
    """A pass stops at the first limit. Where other jobs fill that, one that this job breaks alone tells more."""
    if not met.taken or job.parts or len(job.spec.partitions) > 1:
        return met
    spec, partition = job.spec, cluster.partitions[job.partition]
    terms = terms_of(cluster, spec, partition.name)
    amounts = _least_of(cluster, with_usual_memory(cluster, spec, partition), partition)
    minutes = min(duration_s(wanted_of(spec), partition) // 60, terms.relaxed(partition).max_time_min)
    whole, least = Need(amounts, minutes), Need(amounts, spec.time_min_min or minutes)
    broken = (alone(each, whole if each.limit.name == "max_wall_pj" else least) for each in terms.bounds)
    if spec.time_min_min and met.bound.limit.measure is Measure.MINUTES_LEFT:
        met = Excess(met.bound, met.taken, met.asked * least.minutes / minutes)
    return next(filter(None, broken), met)


def _least_of(cluster: Cluster, spec: JobSpec, partition: Partition) -> tres.Amounts:
    """What a job counts for wherever it starts: with whole nodes, the CPUs of the smallest."""
    amounts = tres.asked_for(cluster, spec, partition.name)
    if not takes_whole_nodes(spec, partition):
        return amounts
    sizes = (min(node.job_cpus, partition.max_cpus_per_node) for node in cluster.nodes_in(partition.node_mask))
    return {**amounts, CPU: max(amounts[CPU], sum(heapq.nsmallest(spec.min_nodes, sizes)))}


def _of_limit(cluster: Cluster, excess: Excess, fits_smaller_nodes: bool) -> str:
    bound, name = excess.bound, name_of(cluster.registry, excess.bound.tres)
    is_time = not name and bound.limit.measure in (Measure.MINUTES, Measure.MINUTES_SPENT)
    unit = " minutes" if is_time else "M" if bound.tres == MEMORY else ""
    limit = f"{bound.whose} has the limit {bound.limit.title}={name}{'=' * bool(name)}{bound.most}{unit}"
    needed = f"{excess.asked:.0f}{unit}" + (f" ({name})" if name else "")
    if fits_smaller_nodes:
        return f"is waiting for smaller nodes: on the nodes available now it would use {needed}, but {limit}"
    if excess.is_for_good or bound.limit.measure is Measure.LEAST_SIZE:
        return f"cannot start as requested: it needs {needed}, but {limit}"
    more = f", and the job needs {excess.asked:.0f}{unit} more" if excess.asked else ""
    return f"is pending because {limit}, with {excess.taken:.0f}{unit} already used{more}"


def _by_reason(cluster: Cluster, job: Job, verdict: Verdict, verdicts: Mapping[int, Verdict], now_s: int) -> str:
    spec, partition = job.spec, cluster.partitions[job.partition]
    there = f"partition {partition.name}"
    match verdict.reason:
        case Reason.RESOURCES if verdict.text is None:
            return no_room(cluster, job, partition, now_s)
        case Reason.RESOURCES if verdict.blocks:
            return f"{no_room(cluster, job, partition, now_s)}; jobs in other partitions have priority on these nodes"
        case Reason.PRIORITY if job.id in verdicts:
            return _behind(cluster, job, verdicts)
        case Reason.LICENSES:
            return _of_licenses(cluster, [job] if verdict.part else cluster.parts_of(job))
        case Reason.PARTITION_CONFIG:
            nodes = cluster.nodes_in(partition.node_mask)
            most = sum(min(node.job_cpus, partition.max_cpus_per_node) for node in nodes)
            if (cpus := tres.asked_for(cluster, spec, partition.name)[CPU]) > most:
                return (
                    f"cannot start as requested: it needs {counted(cpus, 'CPU')}, but {there} provides at most {most}"
                )
        case Reason.BURST_BUFFER_RESOURCES if (pool := cluster.pools.named(spec.buffer_pool)) is not None:
            if (size := pool.rounded(spec.buffer_bytes or 0)) > pool.total:
                return (
                    f"cannot start as requested: it needs {size >> 20} MiB, but burst buffer pool {pool.name} has "
                    f"only {pool.total >> 20} MiB"
                )
        case Reason.PARTITION_TIME_LIMIT:
            minutes = time_limit_of(job, partition) or 1
            asked = "unlimited time" if minutes == UNLIMITED else counted(minutes, "minute")
            return (
                f"cannot start as requested: it needs {asked}, but {there} allows at most "
                f"{partition.max_time_min} minutes"
            )
        case Reason.PARTITION_NODE_LIMIT:
            most = min(partition.max_nodes, partition.node_mask.bit_count())
            asked = counted(spec.max_nodes or spec.min_nodes, "node")
            asked = f"{spec.min_nodes} to {asked}" if spec.min_nodes < (spec.max_nodes or 0) else asked
            return (
                f"cannot start as requested: it needs {asked}, but {there} allows {partition.min_nodes or 1} to {most}"
            )
        case Reason.INVALID_ACCOUNT if not spec.account:
            return "cannot start as requested: it specifies no account, and its user has no default account"
        case Reason.JOB_ARRAY_TASK_LIMIT if job.array:
            return f"is pending because its job array is limited to {counted(job.array.max_running, 'task')} at a time"
    return _PLAIN.get(verdict.reason, "is pending in {there}: {text}").format(
        there=there, spec=spec, text=verdict.text or verdict.reason
    )


def _behind(cluster: Cluster, job: Job, verdicts: Mapping[int, Verdict]) -> str:
    before = list(islice(takewhile(job.id.__ne__, verdicts), MOST_COUNTED))
    ahead: dict[object, int] = {}
    for other in filter(None, map(cluster.jobs.get, before)):
        verdict = verdicts[other.id]
        if verdict.blocks and (verdict.partition or other.partition) == job.partition and other.id not in job.parts:
            ahead.setdefault(other.parts or other.id, other.priority)
    count = "at least " * (len(before) == MOST_COUNTED) + counted(len(ahead), "job")
    first = f"; the first job in the queue has priority {next(iter(ahead.values()))}" if ahead else ""
    return f"has priority {job.priority} and is queued behind {count} in partition {job.partition}{first}"


def _of_licenses(cluster: Cluster, parts: list[Job]) -> str:
    asked = ",".join(each.spec.licenses for each in parts if each.spec.licenses)
    have, free = licenses.parse(licenses.configured(cluster)), licenses.free(cluster)
    ways = [licenses.wanted(licenses.of_all(way)) for way in licenses.ways(each.spec for each in parts)]
    too_few = [[name for name, wanted in way.counts if wanted > have.get(name, 0)] for way in ways]
    if all(too_few):
        there = f"the cluster has {have.get(too_few[0][0], 0)} of license {too_few[0][0]}"
        return f"cannot start as requested: it needs the licenses {asked}, but {there}"
    left = ", ".join(dict.fromkeys(f"{max(0, free.count(name))} of {name}" for way in ways for name, _ in way.counts))
    are_kept = any(way.fits(free) for way in ways) and any(each.licenses for each in cluster.reservations.values())
    said = f"is waiting for the licenses {asked} (unused: {left}){'; too many of them are reserved' * are_kept}"
    lent = [
        f"{n} of {name}" for name, n in sorted(cluster.license_deficits.items()) if any(w.count(name) for w in ways)
    ]
    return f"{said}; {', '.join(lent)} are in use outside the cluster (LastConsumed)" if lent else said


_PLAIN = {
    Reason.NONE: "has not been evaluated by the scheduler yet",
    Reason.PRIORITY: "is queued behind other jobs in {there}",
    Reason.BURST_BUFFER_RESOURCES: "is waiting for burst buffer space; `scontrol show burst` shows the current usage",
    Reason.BURST_BUFFER_STAGE_IN: "is waiting for its data to be staged in to the burst buffer",
    Reason.MAX_POWERED_NODES: "needs powered-down nodes, but powering them up would exceed max_powered_nodes",
    Reason.PARTITION_DOWN: "is pending because {there} is down",
    Reason.PARTITION_INACTIVE: "is pending because {there} is inactive",
    Reason.PARTITION_CONFIG: (
        "cannot start as requested: {there} does not allow its user, or has fewer than {spec.cpus} CPUs"
    ),
    Reason.BAD_CONSTRAINTS: "cannot start as requested: no nodes in {there} satisfy its constraints",
    Reason.TOO_MUCH_MEMORY: "cannot start as requested: it needs more memory than {there} allows",
    Reason.ACCOUNT_NOT_ALLOWED: "cannot start as requested: {there} does not allow account {spec.account}",
    Reason.QOS_NOT_ALLOWED: "cannot start as requested: {there} does not allow QOS {spec.qos}",
    Reason.INVALID_ACCOUNT: "cannot start as requested: its user is not in account {spec.account}",
    Reason.INVALID_QOS: "cannot start as requested: its user may not use QOS {spec.qos} in account {spec.account}",
    Reason.USAGE_THRESHOLD: "is pending until its user's fair share rises above the UsageThreshold of QOS {spec.qos}",
}


def on_the_wall(moment_s: int) -> str:
    """A moment for people."""
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(moment_s))


def _with_zone(moment_s: int) -> str:
    """Who reads the sentence may be in another zone than the controller, and have squeue tell times in that."""
    return f"{on_the_wall(moment_s)} {time.localtime(moment_s).tm_zone}"
