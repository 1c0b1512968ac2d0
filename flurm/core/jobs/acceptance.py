"""Every rule that a submission must pass.

What can never run is refused; what merely cannot run now is accepted and waits, as slurmctld does.
"""

from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs import dependencies, entitlement, futile, preferences
from flurm.core.jobs.defaults import lacks_its_least_time, misses_its_deadline, partition_names
from flurm.core.outcome import is_super_user
from flurm.core.places import placement
from flurm.core.places.features import check as check_features
from flurm.core.places.features import is_expression, names_in
from flurm.core.places.known import known_layout, known_misfit
from flurm.core.places.names import names_unknown_nodes
from flurm.core.policy.terms import terms_of
from flurm.core.records import bulk
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.ties import ID_BITS, origin_of
from flurm.core.reservations import access


def check(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Why this submission is refused, or None; cheap enough to ask before anything is written."""
    return (
        check_rules(cluster, command)
        or _check_wishes(cluster, command)
        or check_among_others(cluster, command)
        or _check_can_run(cluster, command)
        or next(filter(None, [check(cluster, each) for each in command.followers]), None)
        or _check_parts(cluster, command)
    )


def _check_parts(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    specs = [each.spec for each in (command, *command.followers)]
    return entitlement.refusal_together(cluster, specs) if command.followers else None


def _check_wishes(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """What is asked for beside the rest: nodes that would be nicer, the batch script's own, an end in time."""
    spec = command.spec
    if spec.prefer and not may_prefer(cluster, spec.prefer):
        return Rejected(Refusal.INVALID_PREFER)
    if spec.batch_features and not (
        may_require(cluster, spec.batch_features)
        and names_in(spec.batch_features) <= names_in(spec.features)
        and preferences.suits_its_script(spec)
    ):
        return Rejected(Refusal.BATCH_CONSTRAINT)
    out_of_reach = command.strict and misses_its_deadline(cluster, spec, max(command.now_s, spec.begin_s))
    return Rejected(Refusal.INVALID_TIME_LIMIT) if out_of_reach else None


def check_among_others(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """What changes as other jobs come and go, and is asked again when the submission is applied."""
    is_asked = command.strict and command.dependencies
    return _check_count(cluster, command) or (futile.unknown(cluster, command.dependencies) if is_asked else None)


def _check_count(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Each task of an array counts (slurm.conf(5), MaxJobCount): any of them may become a record of its own, with an id
    of its own."""
    settings = cluster.settings
    count = len(cluster.jobs) + cluster.tasks_without_record + command.task_count
    if count > min(settings.max_job_count, settings.max_job_id + 1 - settings.first_job_id):
        return Rejected(Refusal.MAX_JOBS)
    if not bulk.has_room(cluster, bulk.size_of(command.spec, command.script), command.spec.user_id):
        return Rejected(Refusal.MAX_JOBS, "too many jobs have long command lines or other texts")
    has_room = dependencies.has_room(cluster, len(command.dependencies), command.spec.user_id)
    return None if has_room else Rejected(Refusal.DEPENDENCY)


def check_rules(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Those rules that hold whenever the submission is applied: the cluster may have changed since it was written."""
    if cluster.closed is not None:
        return Rejected(Refusal.SUBMISSIONS_DISABLED)
    spec = command.spec
    for test in (_check_partitions, _check_times, _check_sizes, _check_array, _check_dependency):
        refusal = test(cluster, command)
        if refusal is not None:
            return refusal
    if spec.features and not may_require(cluster, spec.features):
        return Rejected(Refusal.INVALID_FEATURE)
    if len(cluster.jobs) >= cluster.settings.max_job_count:
        return Rejected(Refusal.MAX_JOBS)
    return None


def known_features(cluster: Cluster) -> frozenset[str]:
    """Every feature of any node."""
    return frozenset(feature for node in cluster.nodes.values() for feature in node.features)


def may_require(cluster: Cluster, features: str) -> bool:
    """Whether a job may have this --constraint."""
    return is_expression(features) if cluster.settings.takes_any_constraint else _are_known(cluster, features)


def may_prefer(cluster: Cluster, features: str) -> bool:
    """Whether a job may have this --prefer."""
    return is_expression(features) if cluster.settings.takes_any_preference else _are_known(cluster, features)


def _are_known(cluster: Cluster, features: str) -> bool:
    return check_features(features, known_features(cluster)) is None


def _check_partitions(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    spec = command.spec
    names = partition_names(cluster, spec)
    if not names:
        return Rejected(Refusal.DEFAULT_PARTITION_NOT_SET)
    for name in names:
        if name not in cluster.partitions:
            return Rejected(Refusal.INVALID_PARTITION_NAME, f"invalid partition specified: {name}")
    for name in names:
        partition = cluster.partitions[name]
        if not partition.takes_jobs:
            return Rejected(Refusal.PARTITION_NOT_AVAIL)
        if partition.disable_root_jobs and spec.user_id == 0:
            return Rejected(Refusal.USER_ID_MISSING)
        if partition.root_only and not is_super_user(cluster, spec.user_id):
            return Rejected(Refusal.ACCESS_DENIED)
        if partition.max_jobs_per_user is not None and _jobs_of(cluster, spec.user_id, name) >= (
            partition.max_jobs_per_user
        ):
            return Rejected(Refusal.MAX_JOBS, f"partition {name} takes {partition.max_jobs_per_user} jobs per user")
    return None


def _jobs_of(cluster: Cluster, user_id: int, partition: str) -> int:
    ids = (*cluster.pending, *cluster.active)
    own = (job for job in map(cluster.jobs.__getitem__, ids) if job.spec.user_id == user_id)
    if cluster.machine_version < 2:
        return sum(job.partition == partition for job in own)
    return sum(partition in job.possible_partitions for job in own)


def _check_times(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    spec = command.spec
    if spec.deadline_s and spec.deadline_s < command.now_s:
        return Rejected(Refusal.INVALID_TIME_LIMIT)
    if spec.time_limit_min is not None and spec.time_min_min is not None and spec.time_min_min > spec.time_limit_min:
        return Rejected(Refusal.INVALID_TIME_MIN_LIMIT)
    if cluster.settings.enforce_part_limits == "NO" or spec.time_limit_min is None:
        return None
    whole = entitlement.completed(cluster, spec)
    partitions = [_partition_for(cluster, whole, name) for name in whole.partitions]
    short = [each for each in partitions if each.max_time_min < spec.time_limit_min]
    wanted, code = placement.wanted_of(whole), Refusal.INVALID_TIME_LIMIT
    is_refused = len(short) == len(partitions) or any(_bars_from_all(cluster, wanted, each, code) for each in short)
    return Rejected(code) if is_refused else None


def _check_sizes(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    spec = command.spec
    if spec.max_nodes is not None and spec.max_nodes < spec.min_nodes:
        return Rejected(Refusal.INVALID_NODE_COUNT)
    if spec.num_tasks == 0 or spec.min_nodes == 0:
        return Rejected(Refusal.BAD_TASK_COUNT if spec.num_tasks == 0 else Refusal.INVALID_NODE_COUNT)
    return None


def _check_array(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    tasks = command.array.tasks if command.array is not None else 1
    return None if 0 < tasks.bit_length() <= cluster.settings.max_array_size else Rejected(Refusal.INVALID_ARRAY)


def _check_dependency(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    never_was = any(_never_was(cluster, dependency.job_id) for dependency in command.dependencies)
    return Rejected(Refusal.DEPENDENCY) if command.strict and never_was else None


def _never_was(cluster: Cluster, job_id: int) -> bool:
    """Outside a federation such a job is as one that is forgotten, but for its own: ids begin again after MaxJobId."""
    federation, origin = cluster.federation, origin_of(job_id)
    if federation is None and cluster.machine_version >= 2:
        return job_id == cluster.next_job_id and job_id not in cluster.jobs
    if federation is None or origin not in federation.members:
        return job_id >= cluster.next_job_id and job_id not in cluster.jobs
    return origin == federation.own and job_id - (origin << ID_BITS) >= cluster.next_job_id


def _check_can_run(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Refuse only where no partition could ever run it; a job that is held may come to fit before it is released."""
    spec = entitlement.completed(cluster, command.spec)
    if (refusal := entitlement.refusal(cluster, spec, command.task_count)) is not None:
        return refusal
    if spec.time_limit_min == 0 and command.spec.time_limit_min is None:  # DefaultTime=0 has users name theirs
        return Rejected(Refusal.INVALID_TIME_LIMIT)
    if lacks_its_least_time(cluster, spec):
        return Rejected(Refusal.INVALID_TIME_MIN_LIMIT)
    if names_unknown_nodes(cluster, spec.excluded_nodes):
        return Rejected(Refusal.INVALID_NODE_NAME)
    if cluster.settings.takes_any_constraint:  # its nodes may be yet to come
        spec = spec.with_(features=None, batch_features=None)
    held = command.hold or spec.requested_priority == 0
    wanted = placement.wanted_of(spec)
    enforced = cluster.settings.enforce_part_limits
    refusals: list[Rejected | None] = []
    for name in spec.partitions:
        found = known_misfit(cluster, wanted, name)
        if found is not None and terms_of(cluster, spec, name).qos.flags:
            found = placement.misfit(cluster, wanted, _partition_for(cluster, spec, name), known_layout(cluster))
        if found is not None and found.reason is Reason.PARTITION_CONFIG and spec.min_cpus_per_node:
            found = _misfit_of_least_cpus(cluster, spec, name) or found
        if enforced != "NO" and (limit := _limit_broken(cluster, wanted, _partition_for(cluster, spec, name), found)):
            if _bars_from_all(cluster, wanted, _partition_for(cluster, spec, name), limit):
                return Rejected(limit)
            refusals.append(Rejected(limit))
            continue
        if found is None and spec.reservation:
            found = _misfit_in_reservations(cluster, spec, _partition_for(cluster, spec, name))
        elif found is not None and found.reason in _OF_AMOUNTS and command.strict and enforced == "NO":
            found = _misfit_without_limits(cluster, spec, name) or found
        refusals.append(_refusal_of(found, command.strict and not command.waits_for_growth))
    if any(each is None or (held and each.code in _MAY_CHANGE) for each in refusals):
        return None
    return refusals[0]


def check_move(cluster: Cluster, spec: JobSpec) -> Rejected | None:
    """Why EnforcePartLimits keeps a job that waits out of the partitions that it is to go to; `spec` names them."""
    enforced = cluster.settings.enforce_part_limits
    if enforced == "NO" or any(name not in cluster.partitions for name in spec.partitions):
        return None
    spec = entitlement.completed(cluster, spec)
    wanted, partitions = placement.wanted_of(spec), [_partition_for(cluster, spec, name) for name in spec.partitions]
    broken = [(each, limit) for each in partitions if (limit := _limit_in(cluster, wanted, each))]
    if len(broken) < len(partitions):
        broken = [(each, limit) for each, limit in broken if _bars_from_all(cluster, wanted, each, limit)]
    return Rejected(broken[0][1]) if broken else None


def _bars_from_all(cluster: Cluster, wanted: placement.Wanted, partition: Partition, limit: Refusal) -> bool:
    """Whether a limit that a job breaks in one partition keeps it out of its others too. Of a partition that is down
    only memory, named nodes and the least number of nodes do."""
    if cluster.settings.enforce_part_limits != "ALL":
        return False
    if partition.starts_jobs or cluster.machine_version < 2:
        return True
    if limit is Refusal.INVALID_NODE_COUNT:
        return not partition.min_nodes <= wanted.min_nodes <= min(partition.max_nodes, partition.node_mask.bit_count())
    return limit not in (Refusal.INVALID_TIME_LIMIT, Refusal.TOO_MANY_REQUESTED_CPUS)


def _limit_in(cluster: Cluster, wanted: placement.Wanted, partition: Partition) -> Refusal | None:
    return _limit_broken(
        cluster, wanted, partition, placement.misfit(cluster, wanted, partition, known_layout(cluster))
    )


def _limit_broken(
    cluster: Cluster, wanted: placement.Wanted, partition: Partition, found: placement.Misfit | None
) -> Refusal | None:
    """What EnforcePartLimits refuses. What no node of the partition has is no limit of its own, and a job that names
    no number of nodes is given MinNodes."""
    if found is None:
        is_narrow = wanted.max_nodes is not None and wanted.min_nodes < partition.min_nodes
        return Refusal.INVALID_NODE_COUNT if is_narrow else None
    if found.refusal is not Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE:
        return Refusal.INVALID_NODE_COUNT if found.too_few_nodes else _REFUSED_AS.get(found.reason)
    is_outside = placement.demand_of(cluster, wanted, partition).required & ~partition.node_mask
    return Refusal.REQUESTED_NODES_NOT_IN_PARTITION if is_outside else None


def _partition_for(cluster: Cluster, spec: JobSpec, name: str) -> Partition:
    return terms_of(cluster, spec, name).relaxed(cluster.partitions[name])


def _misfit_without_limits(cluster: Cluster, spec: JobSpec, name: str) -> placement.Misfit | None:
    """Of a job that would wait for a limit on time or memory to be raised, and could not run then either."""
    partition = _partition_for(cluster, spec, name).with_(max_time_min=UNLIMITED, max_memory_per_node_mib=UNLIMITED)
    found = placement.misfit(cluster, placement.wanted_of(spec), partition, known_layout(cluster))
    return _misfit_in_reservations(cluster, spec, partition) if found is None and spec.reservation else found


def _misfit_of_least_cpus(cluster: Cluster, spec: JobSpec, name: str) -> placement.Misfit | None:
    """Of a job that only --mincpus makes larger than its partition: more such nodes would not help it."""
    most = max((node.cpus for node in cluster.nodes_in(cluster.partitions[name].node_mask)), default=0)
    fits_without = known_misfit(cluster, placement.wanted_of(spec.with_(min_cpus_per_node=None)), name) is None
    if fits_without and most < (spec.min_cpus_per_node or 0):
        return placement.Misfit(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=placement.TOO_FEW_CPUS)
    return None


def _misfit_in_reservations(cluster: Cluster, spec: JobSpec, partition: Partition) -> placement.Misfit | None:
    """Of a job that fits its partition, but has to make do with the nodes of one of its reservations."""
    wanted, layout = placement.wanted_of(spec), known_layout(cluster)
    required, holds_required = placement.demand_of(cluster, wanted, partition).required, False
    for each in map(cluster.reservations.__getitem__, access.names_in(spec)):
        nodes = -1 if each.has("FLEX", "ANY_NODES") else access.nodes_of(cluster, each)
        if placement.misfit(cluster, wanted, partition.with_(node_mask=partition.node_mask & nodes), layout) is None:
            return None
        holds_required |= not required & ~nodes
    text = None if holds_required else "Problem using reservation"
    return placement.Misfit(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=text)


_REFUSED_AS: dict[Reason | None, Refusal] = {
    Reason.PARTITION_CONFIG: Refusal.TOO_MANY_REQUESTED_CPUS,
    Reason.PARTITION_NODE_LIMIT: Refusal.INVALID_NODE_COUNT,
    Reason.PARTITION_TIME_LIMIT: Refusal.INVALID_TIME_LIMIT,
    Reason.TOO_MUCH_MEMORY: Refusal.INVALID_TASK_MEMORY,
}
"""What a job that a limit keeps out is told where it may not wait for another limit (EnforcePartLimits)."""
_OF_AMOUNTS = (Reason.PARTITION_TIME_LIMIT, Reason.TOO_MUCH_MEMORY)
_MAY_CHANGE = (Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE,)


def _refusal_of(found: placement.Misfit | None, strict: bool) -> Rejected | None:
    if found is None:
        return None
    if found.refusal is not None:
        return Rejected(found.refusal, found.text)
    too_large = found.reason in (Reason.PARTITION_CONFIG, Reason.PARTITION_NODE_LIMIT) and not found.too_few_nodes
    return Rejected(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE) if strict and too_large else None
