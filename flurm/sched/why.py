"""Why a job waits, in one sentence for its owner, from what the last pass has found. No other user's job is named."""

from __future__ import annotations

import time
from collections.abc import Mapping
from itertools import islice, takewhile

from flurm.core.jobs import arrays, dependencies
from flurm.core.jobs.defaults import time_limit_of
from flurm.core.places import devices, licenses
from flurm.core.places.asks import valid_asks_of
from flurm.core.places.oversubscription import WHOLE_NODES
from flurm.core.places.switching import reaches
from flurm.core.places.tenancy import WITH_ITS_USER
from flurm.core.policy import tres
from flurm.core.policy.limits import Measure, name_of
from flurm.core.policy.tally import Excess
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import MEMORY
from flurm.sched.verdict import Verdict

MOST_COUNTED = 1000
"""A page asks about hundreds of jobs at once."""
MOST_SECONDS = 600
"""What is further away is told by the calendar."""


def why(cluster: Cluster, job: Job, verdicts: Mapping[int, Verdict], now_s: int) -> str:
    """Where no verdict is at hand, the job's record has to do."""
    said = _not_in_the_queue(job, now_s)
    if said is None:
        verdict = verdicts.get(job.id) or Verdict(job.reason, job.reason_text, job.start_s)
        said = _by_cause(cluster, job, verdict, now_s) or _by_reason(cluster, job, verdict, verdicts, now_s)
        said += f"; it is expected to start at {_with_zone(verdict.start_s)}" if verdict.start_s > now_s else ""
    return f"Job {arrays.label(job)} {said}."


def _not_in_the_queue(job: Job, now_s: int) -> str | None:
    if job.state is JobState.SUSPENDED:
        return f"is suspended until {'an operator resumes it' if job.pause.by_hand else 'its CPUs are free again'}"
    if job.is_elsewhere and job.is_pending:
        return "is another cluster's to run: `squeue --federation` shows whose"
    if job.flags & JobFlag.CONFIGURING:
        return f"has its nodes, and waits until they are {'powered up' if job.awaits_nodes else 'made ready for it'}"
    if job.flags & JobFlag.STAGE_OUT and job.state.is_finished:
        if job.reason is Reason.BURST_BUFFER_OPERATION:
            return f"is {job.state.name}, and its data could not be staged out ({job.reason_text})"
        return f"is {job.state.name}, and its data are being staged out"
    if not job.is_pending:
        return f"does not wait: it is {'COMPLETING' if job.is_completing else job.state.name}"
    if not job.priority:
        how = f"({job.reason_text})" if job.reason_text else f"by the {job.hold or 'user'}"
        return f"is held {how}: `scontrol release {job.id}` lets it go"
    if job.dependencies:
        in_vain = " in vain" if job.reason is Reason.DEPENDENCY_NEVER_SATISFIED else ""
        return f"waits{in_vain} for other jobs: {dependencies.describe(job.dependencies)}"
    if job.tie is not None and job.tie.doubts & job.tie.viable:
        return "is out of a backup, and waits until the other clusters have told whether they have started it since"
    if job.tie is not None and job.tie.declined and not job.tie.viable & ~job.tie.declined:
        return "cannot start as it is: each cluster that it may go to has declined it, and says why in its log"
    if job.flags & JobFlag.REVOKED:
        return "waits on other clusters of the federation: `squeue --sibling` shows why"
    if job.reason is Reason.FED_JOB_LOCK:
        return "may start once the cluster that it was submitted to says that no other one does"
    left_s = job.spec.begin_s - now_s
    if left_s > MOST_SECONDS:
        return f"is not to begin before {_with_zone(job.spec.begin_s)}"
    return f"is not to begin for another {_count(left_s, 'second')}" if left_s > 0 else None


def _by_cause(cluster: Cluster, job: Job, verdict: Verdict, now_s: int) -> str | None:
    if verdict.excess is not None:
        return _of_limit(cluster, verdict.excess)
    if verdict.missing:
        return f"needs nodes that are out of service: {verdict.missing}"
    if verdict.leaving:
        return f"starts as soon as the nodes are rid of {_count(len(verdict.leaving), 'job')} told to leave"
    if verdict.reason is Reason.RESERVATION:
        if not job.spec.reservation:
            return f"names no reservation, and partition {job.partition} requires one"
        how = "has not begun" if verdict.start_s else "is over, too small or not open to it"
        return f"waits for reservation {job.spec.reservation}, which {how}"
    other = cluster.reservations.get(verdict.reservation or "")
    if other is None or (window := other.at(now_s).window(now_s)) is None:
        return None
    minutes = (window[0] - now_s) // 60
    hint = f" (--time={minutes} would end before)" if minutes > 0 else ""
    return f"would run into reservation {other.name}, from {on_the_wall(window[0])} to {_with_zone(window[1])}{hint}"


def _of_limit(cluster: Cluster, excess: Excess) -> str:
    bound, name = excess.bound, name_of(cluster.registry, excess.bound.tres)
    unit = "M" if bound.tres == MEMORY else ""
    limit = f"{bound.whose} has {bound.limit.title}={name}{'=' * bool(name)}{bound.most}{unit}"
    alone = excess.asked > bound.most or bound.limit.measure is Measure.LEAST_SIZE
    if alone:
        return f"cannot start as it is: it needs {excess.asked:.0f}{unit}, and {limit}"
    more = f", and it needs {excess.asked:.0f}{unit} more" if excess.asked else ""
    return f"waits because {limit}, with {excess.taken:.0f}{unit} taken{more}"


def _by_reason(cluster: Cluster, job: Job, verdict: Verdict, verdicts: Mapping[int, Verdict], now_s: int) -> str:
    spec, partition = job.spec, cluster.partitions[job.partition]
    there = f"partition {partition.name}"
    match verdict.reason:
        case Reason.RESOURCES:
            nodes = [node for node in cluster.nodes_in(partition.node_mask) if node.is_schedulable]
            cpus, all_cpus = sum(node.cpus - node.used.cpus for node in nodes), sum(node.cpus for node in nodes)
            mib = tres.asked_for(cluster, spec, partition.name)[MEMORY]
            needs = f"{_count(spec.cpus, 'CPU')}{f' and {mib} MiB' * bool(mib)}"
            for ask in valid_asks_of(spec):
                total = ask.total(spec.min_nodes, spec.num_tasks or 1, spec.sockets_per_node or 1)
                idle = sum(devices.most(devices.left(node.devices, node.used_gres), ask) for node in nodes)
                needs = f"{total} gres/{ask.name}{ask.type and ':'}{ask.type} ({idle} idle), {needs}"
            needs += f" on {_count(spec.min_nodes, 'node')}" if spec.max_nodes else ""
            needs += f" with the features {spec.features}" if spec.features else ""
            needs += f", on {spec.required_nodes}" if spec.required_nodes else ""
            needs += _ALONE.get(spec.exclusive, "") + _how_near(cluster, job, nodes, now_s)
            return f"is next in {there}, where {cpus} of {all_cpus} CPUs in service are idle, and waits for {needs}"
        case Reason.PRIORITY if job.id in verdicts:
            before = list(islice(takewhile(job.id.__ne__, verdicts), MOST_COUNTED))
            blocking = (cluster.jobs.get(each) for each in before if verdicts[each].blocks)
            ahead = [each for each in blocking if each is not None and each.partition == job.partition]
            count = "at least " * (len(before) == MOST_COUNTED) + _count(len(ahead), "job")
            first = f", the first with {ahead[0].priority}" if ahead else ""
            return f"has priority {job.priority}, and waits behind {count} in {there}{first}"
        case Reason.LICENSES:
            have = licenses.parse(licenses.configured(cluster))
            for name, wanted in licenses.parse(spec.licenses).items():
                if wanted > (most := have.get(name, 0)):
                    asked = f"it asks for the licenses {spec.licenses}"
                    return f"cannot start as it is: {asked}, and there are {most} of {name}"
            free = licenses.free(cluster)
            left = ", ".join(f"{max(0, free.count(name))} of {name}" for name in licenses.parse(spec.licenses))
            return f"waits for the licenses {spec.licenses}, with {left} not in use"
        case Reason.BURST_BUFFER_RESOURCES if (pool := cluster.pools.named(spec.buffer_pool)) is not None:
            if (size := pool.rounded(spec.buffer_bytes or 0)) > pool.total:
                return (
                    f"cannot start as it is: it asks for {size >> 20} MiB, and pool {pool.name} has {pool.total >> 20}"
                )
        case Reason.PARTITION_TIME_LIMIT:
            minutes = time_limit_of(job, partition)
            asked = "unlimited time" if minutes == UNLIMITED else _count(minutes, "minute")
            return f"cannot start as it is: it asks for {asked}, and {there} allows {partition.max_time_min} minutes"
        case Reason.PARTITION_NODE_LIMIT:
            most = min(partition.max_nodes, partition.node_mask.bit_count())
            asked = _count(spec.max_nodes or spec.min_nodes, "node")
            return f"cannot start as it is: it asks for {asked}, and {there} gives {partition.min_nodes or 1} to {most}"
        case Reason.JOB_ARRAY_TASK_LIMIT if job.array:
            return f"waits because its array runs {_count(job.array.max_running, 'task')} at a time"
    return _PLAIN.get(verdict.reason, "waits in {there}: {text}").format(
        there=there, spec=spec, text=verdict.text or verdict.reason
    )


def _how_near(cluster: Cluster, job: Job, nodes: list[Node], now_s: int) -> str:
    """What the topology asks of a job that takes several of these nodes."""
    spec, switches = job.spec, cluster.settings.switches
    if not switches or (spec.min_nodes == 1 and all(spec.cpus <= node.cpus for node in nodes)):
        return ""
    if switches[0].block_size:
        return ", in as few blocks as can hold it"
    if spec.req_switch and now_s < max(job.eligible_s, job.submit_s) + spec.wait_for_switch_s:
        return f", below {spec.req_switch} of the leaf switches"
    every = cluster.partitions[job.partition].node_mask
    is_split = all(every & ~each.nodes for each in reaches(switches, cluster.node_order))
    return ", on nodes that a switch connects (`scontrol show topology`)" if is_split else ""


_ALONE: dict[int | None, str] = {WHOLE_NODES: ", beside no other job", WITH_ITS_USER: ", beside no other user"}
"""By `JobSpec.exclusive`."""
_PLAIN = {
    Reason.NONE: "has not been looked at yet",
    Reason.PRIORITY: "waits behind other jobs in {there}",
    Reason.BURST_BUFFER_RESOURCES: "waits for room for its burst buffer: `scontrol show burst` tells who has it",
    Reason.BURST_BUFFER_STAGE_IN: "waits until its data are in its burst buffer",
    Reason.MAX_POWERED_NODES: "needs nodes that are powered down, and more would be on than max_powered_nodes allows",
    Reason.PARTITION_DOWN: "waits because {there} is down",
    Reason.PARTITION_INACTIVE: "waits because {there} is inactive",
    Reason.PARTITION_CONFIG: "cannot start as it is: {there} is closed to its user, or has fewer CPUs than {spec.cpus}",
    Reason.BAD_CONSTRAINTS: "cannot start as it is: no nodes of {there} have what it asks for",
    Reason.TOO_MUCH_MEMORY: "cannot start as it is: it asks for more memory than {there} allows",
    Reason.ACCOUNT_NOT_ALLOWED: "cannot start as it is: {there} is closed to account {spec.account}",
    Reason.QOS_NOT_ALLOWED: "cannot start as it is: {there} is closed to QOS {spec.qos}",
    Reason.INVALID_ACCOUNT: "cannot start as it is: its user is not in account {spec.account}",
    Reason.INVALID_QOS: "cannot start as it is: its user may not use QOS {spec.qos} in account {spec.account}",
    Reason.USAGE_THRESHOLD: "waits until its user's fair share is above the UsageThreshold of QOS {spec.qos}",
}


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"


def on_the_wall(moment_s: int) -> str:
    """A moment for people."""
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(moment_s))


def _with_zone(moment_s: int) -> str:
    """Who reads the sentence may be in another zone than the controller, and have squeue tell times in that."""
    return f"{on_the_wall(moment_s)} {time.localtime(moment_s).tm_zone}"
