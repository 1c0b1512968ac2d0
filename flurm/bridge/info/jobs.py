"""Conversion of a core `Job` to the `JobInfo` that slurmctld would send.

One record class serves all Slurm versions; the few values that differ take the version as an argument. Whether an unset
field is zero, NO_VAL or NULL was observed from real controllers.

A record depends only on the job, its partition, the configured hardware of its nodes and the show flags. It never
depends on the current time, so `flurm.bridge.info.response_cache` can cache its encoding.
"""

import posixpath
import time
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from flurm.bridge.info import gres
from flurm.bridge.info.requested import fill_requested_resources, requested_cpus
from flurm.bridge.info.resources import NodeSizesCache, format_tres_amounts, job_resources, node_bits, node_list
from flurm.bridge.jobs.fields import spec_to_info
from flurm.bridge.slurm_versions import default_output
from flurm.core.jobs.accounts import association_of
from flurm.core.jobs.dependencies import format_dependencies as describe_dependencies
from flurm.core.jobs.expedite import is_expediting
from flurm.core.policy import preempt_rules, tres
from flurm.core.policy.priority import priority_in
from flurm.core.records.burst_buffer import PLUGIN
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag as StateFlag
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.federation import JobFederationState, Membership, cluster_bit, origin_of
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import ArrayTask, Job, JobSpec, Script
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import BILLING, CPU, NODE
from flurm.core.records.wait_status import describe_signal
from flurm.core.select import licenses
from flurm.core.select.gres_request import valid_gres_requests_of
from flurm.core.select.node_names import NodeListError, node_mask
from protocol.constants import (
    NO_VAL,
    SELECT_CONS_TRES,
    JobFlag,
    JobReason,
    JobStateFlag,
    ShowFlag,
)
from protocol.hostlist import fold
from protocol.messages import JobInfo, JobResources, StepId
from protocol.versions import Version
from protocol.wire import Bits

UserNameLookup = Callable[[int], str | None]

REASON_CODES: dict[str, int] = {}
"""Reason codes by printed name. If two codes share a name, the first is used."""
for _reason in JobReason:
    REASON_CODES.setdefault(_reason.text, int(_reason))


class SpecInfoCache:
    """A cache of the `JobInfo` fields that jobs with the same spec share.

    It is valid for one protocol version and set of show flags, while partitions, settings and nodes are unchanged.
    """

    __slots__ = ("records", "sizes")

    def __init__(self) -> None:
        """Start with no cached `JobInfo` records or node sizes."""
        self.records: dict[tuple[int, str], tuple[JobSpec, JobInfo]] = {}
        self.sizes: NodeSizesCache = {}


def job_info(
    cluster: Cluster,
    job: Job,
    version: int,
    show_flags: int,
    user_name: UserNameLookup,
    cache: SpecInfoCache | None = None,
) -> JobInfo:
    """Build a job's record for a client of `version`. `user_name` resolves a uid to a name or None."""
    info = shared_job_info(cluster, job, version, show_flags, user_name, SpecInfoCache() if cache is None else cache)
    set_script_values(info, script_values(cluster, job, version))
    set_placement_values(info, placement_values(cluster, job, version, show_flags))
    info.dependency = describe_dependencies(job.dependencies)
    return info


def shared_job_info(
    cluster: Cluster, job: Job, version: int, show_flags: int, user_name: UserNameLookup, cache: SpecInfoCache
) -> JobInfo:
    """Build a job's record without its script, nodes and dependencies, in which similar jobs differ."""
    spec = job.spec
    partition = cluster.partitions.get(job.partition)
    info = _base_record(cluster, job, partition, version, show_flags, cache)
    info.step_id = StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL)
    info.job_id = job.id
    info.bitflags = _bitflags(job)
    info.mail_user = spec.mail_user or spec.user_name or user_name(spec.user_id)
    info.priority = shown_priority(job)
    if (spec.qos_choices or job.priorities) and job.state is JobState.PENDING:
        _fill_alternatives(info, job)
    info.restart_cnt = min(job.restarts, 0xFFFF)
    info.batch_flag = 1 + job.launch_failures if _is_batch(cluster, job) else 0
    _fill_state(info, job, version)
    _fill_times(info, job, partition)
    _fill_array_or_het(info, job)
    info.max_nodes = _reported_max_nodes(job, info.num_nodes, version)
    if job.state.is_finished and not job.node_names and not spec.num_tasks:
        info.num_tasks = NO_VAL
    _fill_allocation(info, cluster, job)
    if job.federation is not None and cluster.federation is not None:
        _fill_federation(info, cluster.federation, job.federation, origin_of(job.id))
    if version >= Version.V25_05 or cluster.directory is not None:  # The client's host may lack the account.
        info.user_name = spec.user_name or user_name(spec.user_id)
    return info


def script_values(cluster: Cluster, job: Job, version: int) -> tuple[str | None, ...]:
    """Return the `JobInfo` strings that describe a job's script, for `set_script_values`."""
    script = job.script
    std_out = _resolve_in_work_dir(script, script.std_out)
    if std_out is None and _is_batch(cluster, job):
        std_out = default_output(version, is_array_task=job.array is not None)
    std_err = _resolve_in_work_dir(script, script.std_err) if script.std_err else None
    std_in = _resolve_in_work_dir(script, script.std_in) or "/dev/null"
    return (
        script.name, script.comment, script.extra, script.submit_line, script.work_dir,
        std_err, std_in, std_out, _command(script, version),
    )  # fmt: skip


def set_script_values(info: JobInfo, values: tuple[str | None, ...]) -> None:
    """Store the result of `script_values` in a job's record."""
    (
        info.name, info.comment, info.extra, info.submit_line, info.work_dir,
        info.std_err, info.std_in, info.std_out, info.command,
    ) = values  # fmt: skip


def _is_batch(cluster: Cluster, job: Job) -> bool:
    """Return whether a job, or the leader of its heterogeneous job, has a batch script."""
    return (cluster.components_of(job)[0] if job.het_components else job).script.digest is not None


def set_placement_values(info: JobInfo, values: tuple[Any, ...]) -> None:
    """Store the result of `placement_values` in a job's record."""
    (
        info.batch_host, info.sched_nodes, info.nodes, info.node_inx,
        info.job_resrcs, info.gres_total, info.gres_detail_str,
    ) = values  # fmt: skip


def placement_values(cluster: Cluster, job: Job, version: int, show_flags: int) -> tuple[Any, ...]:
    """Return the `JobInfo` values about a job's allocated or planned nodes, for `set_placement_values`."""
    allocation = job.allocation
    if allocation is None:
        return job.batch_host, node_list(cluster, job.planned_nodes), None, None, JobResources(), None, []
    resources = job_resources(cluster, job, requested_cpus(job)) if show_flags & _SHOW_DETAIL else JobResources()
    gres_total, gres_details = None, []
    if allocation.gres and (first := cluster.nodes.get(job.batch_host or "")):
        gres_total = gres.format_job_gres_total(first, allocation.gres)
    if allocation.gres and job.id in cluster.active:
        gres_details = [
            gres.format_job_gres_detail(cluster.node_at(share.node), share.gres, version) for share in allocation.shares
        ]
    remaining = remaining_nodes(job)
    return (
        job.batch_host,
        None,
        node_list(cluster, remaining) or fold(cluster.names_by_share(job)),
        node_bits(cluster, remaining or allocation.node_mask),
        resources,
        gres_total,
        gres_details,
    )


def remaining_nodes(job: Job) -> int:
    """Return the mask of nodes still completing a job if some others have finished, otherwise 0.

    Clients see the job on only these nodes.
    """
    if not job.completing or job.allocation is None or job.completing == job.allocation.node_mask:
        return 0
    return job.completing


_MAX_CACHED_SPECS = 256


def _base_record(
    cluster: Cluster, job: Job, partition: Partition | None, version: int, show_flags: int, cache: SpecInfoCache
) -> JobInfo:
    """Return a new `JobInfo` with the fields that depend only on the job's request and partition.

    It is copied from a record in `cache`.
    """
    key, spec = (id(job.spec), job.partition), job.spec
    cached = cache.records.get(key)
    if cached is None or cached[0] is not spec:
        info = spec_to_info(spec)
        info.user_id = spec.user_id
        info.group_id = spec.group_id
        info.cluster = cluster.settings.cluster_name
        if association := association_of(cluster, spec, job.partition):
            info.assoc_id = association.id
        info.select_jobinfo = SELECT_CONS_TRES
        info.show_flags = show_flags
        info.start_protocol_ver = spec.protocol_version or version
        info.cronspec = spec.cronspec
        info.has_accrue_time = True
        if counts := spec.node_counts:
            info.job_size_str = Bits(counts[-1] + 1, sum(1 << count for count in counts))
        info.req_node_inx = _node_list_bitmap(cluster, spec.required_nodes)
        info.exc_node_inx = _node_list_bitmap(cluster, spec.excluded_nodes)
        fill_requested_resources(info, cluster, job, partition, cache.sizes)
        if len(cache.records) >= _MAX_CACHED_SPECS:
            cache.records.clear()
        cached = cache.records[key] = spec, info
    return replace(cached[1])


def job_run_time_s(job: Job, now_s: int) -> int:
    """Return how long a job has run, excluding the time that it was suspended."""
    if job.state is JobState.PENDING or not job.start_s:
        return 0
    if job.state is JobState.SUSPENDED:
        return job.suspension.ran_s
    end_s = now_s if job.state is JobState.RUNNING else job.end_s
    return max(0, end_s - (job.suspension.since_s or job.start_s) + job.suspension.ran_s)


def time_limit_min(job: Job, partition: Partition | None) -> int:
    """Return the time limit that clients see, falling back to the partition's."""
    for limit in (job.time_limit_min, job.spec.time_limit_min):
        if limit is not None:
            return limit
    if partition is None:
        return UNLIMITED
    return partition.implicit_time_limit_min(job.spec.takes_max_time)


def reason_code(job: Job, version: int) -> int:
    """Return the wire code of a job's reason, using the generic limit code if the version lacks its own."""
    if job.prolog_nodes and job.launch != "prolog":
        return int(JobReason.PROLOG)
    generic = REASON_CODES.get(job.reason, 0)
    specific = REASON_CODES.get(job.reason_text or "", generic) if job.reason is Reason.LIMIT else generic
    return specific if version >= Version.V24_11 or specific <= REASON_CODES[Reason.RESERVATION_DELETED] else generic


def wire_job_state(job: Job) -> int:
    """Return a job's state and flags as one wire value."""
    state = int(job.state) | int(job.flags)
    return state | int(JobStateFlag.STOPPED) if job.is_stopped else state


def _fill_alternatives(info: JobInfo, job: Job) -> None:
    """Set a pending job's list of QOS and, if its priorities differ, its highest one in each partition."""
    info.qos, names = job.spec.requested_qos, job.spec.partitions
    if job.priorities and len(names) > 1:
        info.priority_array = [max(priority_in(job, name, qos) for qos in job.possible_qos) for name in names]
        info.priority_array_names = info.priority_array_parts = ",".join(names)


def _fill_state(info: JobInfo, job: Job, version: int) -> None:
    """Set the state, reason, exit code and burst buffer fields of a job's info record."""
    info.job_state = wire_job_state(job)
    if job.restarts and version >= Version.V25_11 and is_expediting(job):
        info.job_state |= int(JobStateFlag.EXPEDITING)
    info.state_reason = reason_code(job, version)
    info.state_desc = (
        None if job.reason is Reason.LIMIT and info.state_reason != REASON_CODES[job.reason] else job.reason_text
    )
    signal_number = job.exit_status & 0x7F
    if job.state is JobState.FAILED and job.reason in _FAILURE_REASONS and signal_number:
        if version <= Version.V22_05:
            info.state_reason = int(JobReason.FAIL_LAUNCH)
            info.state_desc = None
        else:
            info.state_reason = int(JobReason.FAIL_SIGNAL)
            info.state_desc = f"RaisedSignal:{signal_number}({describe_signal(signal_number)})"
    if job.buffer_stage is not None:
        _fill_burst_buffer(info, job)
    info.exit_code = job.exit_status
    info.derived_ec = job.derived_exit_status


def _fill_burst_buffer(info: JobInfo, job: Job) -> None:
    """Set a job record's burst buffer state, and list burst buffer failures in its SystemComment."""
    info.burst_buffer_state = str(job.buffer_stage)
    if job.flags & StateFlag.STAGE_OUT and job.reason is not Reason.BURST_BUFFER_OPERATION:
        info.state_desc = f"{PLUGIN}: Stage-out in progress"
    failures = job.buffer.failures if job.buffer else ()
    lines = (f"{time.strftime('%m/%d/%y %H:%M:%S', time.localtime(when_s))} {text}" for when_s, text in failures)
    info.system_comment = "\n".join(filter(None, [info.system_comment, *lines])) or None


_FAILURE_REASONS = (Reason.NON_ZERO_EXIT_CODE, Reason.RAISED_SIGNAL)


def _fill_times(info: JobInfo, job: Job, partition: Partition | None) -> None:
    """Set a job record's time limit and timestamps, estimating the end time of a pending job."""
    limit = time_limit_min(job, partition)
    eligible_s = 0 if has_unknown_eligible_time(job) else job.startable_s
    end_s = job.end_s
    if job.state is JobState.PENDING:
        end_s = job.start_s + expected_duration_s(limit) if job.start_s else 0
    info.time_limit = limit
    info.submit_time = job.resubmitted_s
    info.eligible_time, info.accrue_time = eligible_s, eligible_s and max(job.eligible_s, job.accrue_s)
    info.start_time = job.start_s
    info.end_time, info.resize_time = end_s, job.resized_s
    info.last_sched_eval = job.last_evaluated_s or job.submit_s


def expected_duration_s(limit_min: int) -> int:
    """Return the expected run time of a pending job with this time limit, capped at one year."""
    return 60 * min(limit_min, 365 * 24 * 60)


def shown_priority(job: Job) -> int:
    """Return the priority that squeue shows: that in the job's first partition and QOS, or 0 if it is suspended."""
    return 0 if job.suspension.is_manual else priority_in(job, job.partition, job.spec.qos)


def has_unknown_eligible_time(job: Job) -> bool:
    """Return whether it is unknown when a pending job will become eligible.

    This applies to a held or dependent job without a begin time, and to the throttled remainder of an array.
    """
    is_blocked = (job.priority == 0 or bool(job.dependencies)) and job.spec.begin_s <= job.submit_s
    is_throttled = job.reason is Reason.JOB_ARRAY_TASK_LIMIT and job.array is not None and job.array.task_id is None
    return job.state is JobState.PENDING and (is_blocked or is_throttled)


def wire_array_throttle(array: ArrayTask) -> int:
    """Return an array's limit on running tasks, capped because `--array` accepts more than the wire holds."""
    return min(array.max_running, 0x7FFFFFFF)


def _fill_array_or_het(info: JobInfo, job: Job) -> None:
    """Set the job array or heterogeneous job fields of a job's info record."""
    array = job.array
    if array is None:
        info.array_task_id = NO_VAL
        if job.het_components:
            first, last = job.het_components[0], job.het_components[-1]
            info.het_job_id, info.het_job_offset = first, job.het_components.index(job.id)
            info.het_job_id_set = (
                f"{first}-{last}"
                if last - first + 1 == len(job.het_components)
                else ",".join(map(str, job.het_components))
            )
        return
    info.array_job_id = array.job_id
    info.array_task_id = NO_VAL if array.task_id is None else array.task_id
    info.array_max_tasks = wire_array_throttle(array)
    if array.task_id is None and array.waiting:
        info.array_task_str = f"0x{array.waiting:0{array.highest // 4 + 1}X}"


def _fill_federation(info: JobInfo, federation: Membership, fed: JobFederationState, origin: int) -> None:
    """Set a job record's origin cluster and active and viable siblings. `origin` is a cluster ID."""
    info.has_fed_origin_str, info.fed_origin_str = True, federation.names_in(cluster_bit(origin))
    info.fed_siblings_active, info.fed_siblings_active_str = fed.active, federation.names_in(fed.active)
    info.fed_siblings_viable, info.fed_siblings_viable_str = fed.viable, federation.names_in(fed.viable)


def _reported_max_nodes(job: Job, expected_nodes: int, version: int) -> int:
    """Return the maximum node count to report for a pending job, or 0.

    From 23.02 on, slurmctld estimates one for jobs that were submitted held.
    """
    spec = job.spec
    if job.node_names:
        return 0
    if spec.max_nodes is not None:
        return spec.max_nodes
    if job.priority or job.restarts or version < Version.V23_02 or spec.cpus_per_task or spec.ntasks_per_core:
        return 0
    return expected_nodes


def _fill_allocation(info: JobInfo, cluster: Cluster, job: Job) -> None:
    """Set a job record's partition and billing, and the fields that an allocation determines.

    Allocated CPUs, nodes, tasks and licenses replace the requested ones, and the suspension and preemption times are
    added.
    """
    info.billable_tres = float(requested_cpus(job) if job.restarts else NO_VAL)
    if job.allocation is None:
        requested = job.spec.partitions if job.state is JobState.PENDING else ()
        info.partition = ",".join(requested) or job.partition
        return
    allocation, partition = job.allocation, job.partition
    amounts = tres.allocated_tres(cluster, job.spec, partition, allocation)
    info.partition, info.features, info.prefer = partition, job.features, None
    info.num_cpus, info.max_cpus, info.billable_tres = amounts[CPU], 0, amounts[BILLING]
    info.num_nodes = remaining_nodes(job).bit_count() or amounts[NODE]
    if not job.spec.num_tasks:
        info.num_tasks = amounts[NODE]
    elif job.resized_s and not job.spec.overcommit:
        info.num_tasks = max(1, min(job.spec.num_tasks, amounts[CPU] // (job.spec.cpus_per_task or 1)))
    info.tres_alloc_str = format_tres_amounts(cluster, amounts)
    # A requeued job regains its alternatives while it is still completing.
    if job.spec.licenses and "|" not in job.spec.licenses:
        info.licenses = licenses.without_choice(job.spec).licenses
        info.licenses_allocated = ",".join(f"{name}:{n}" for name, n in licenses.parse(job.spec.licenses).items())
    info.cpus_per_tres = info.cpus_per_tres or _default_cpus_per_gpu(cluster, job)
    info.suspend_time, info.pre_sus_time, info.preempt_time = (
        job.suspension.since_s,
        job.suspension.ran_s,
        job.preempted_s,
    )
    if (
        cluster.scheduling.preemption.by != "none"
        and job.start_s
        and preempt_rules.mode_of(cluster, job) != preempt_rules.OFF
    ):
        info.preemptable_time = job.start_s + preempt_rules.exempt_s(cluster, job)


def _default_cpus_per_gpu(cluster: Cluster, job: Job) -> str | None:
    """Return DefCpuPerGPU as `gpu:N` if it determined the job's CPUs, otherwise None."""
    partition = cluster.partitions.get(job.partition)
    default = (partition and partition.cpus_per_gpu) or cluster.settings.cpus_per_gpu
    applies = (
        default and not job.spec.cpus_per_task and any(req.name == GPU for req in valid_gres_requests_of(job.spec))
    )
    return f"{GPU}:{default}" if applies else None


def _node_list_bitmap(cluster: Cluster, text: str | None) -> Bits | None:
    """Return the bitmap of a user's node list, or None if it is empty or has unknown nodes."""
    if not text:
        return None
    try:
        return node_bits(cluster, node_mask(cluster, text))
    except NodeListError, KeyError:
        return None


def _resolve_in_work_dir(script: Script, path: str | None) -> str | None:
    """Make a job's file name absolute. Patterns such as %j are left for the client to expand."""
    if not path or path.startswith("/") or not script.work_dir:
        return path or None
    return f"{script.work_dir.rstrip('/')}/{path}"


def _command(script: Script, version: int) -> str | None:
    """Return the Command field: the script's path, and up to 22.05 also its arguments."""
    if not script.argv:
        return None
    path, *arguments = script.argv
    if script.job_dir and script.work_dir:  # A script in a code snapshot has a relative path.
        path = posixpath.normpath(posixpath.join(script.work_dir, path))
    return " ".join([path, *arguments]) if version <= Version.V22_05 else path


def _bitflags(job: Job) -> int:
    """Return a job's `bitflags`: its submission flags plus those derived from its spec and state."""
    spec = job.spec
    flags = spec.bit_flags if spec.cronspec is None else spec.bit_flags | JobFlag.CRON_JOB
    if spec.account is None:
        flags |= _DEFAULT_ACCOUNT
    if spec.qos is None:
        flags |= _DEFAULT_QOS
    if spec.wckey is None:
        flags |= _DEFAULT_WCKEY
    if flags & _DEFAULT_PARTITION:
        flags |= _PARTITION_ASSIGNED
    if spec.num_tasks is not None:
        flags |= _TASKS_SET
    if spec.cpus_per_task is not None:
        flags |= _CPUS_SET
    if job.scheduled_by == "Backfill":
        flags |= _BY_BACKFILL
    if job.state is JobState.RUNNING:
        flags |= _WAS_RUNNING
    elif job.state.is_finished and job.node_names:
        flags |= _TRES_COUNTED
    if not job.node_names and (job.priority == 0 or job.dependencies):
        flags |= _DEPENDENT
    return flags


_DEFAULT_ACCOUNT = int(JobFlag.USE_DEFAULT_ACCT)
_DEFAULT_QOS = int(JobFlag.USE_DEFAULT_QOS)
_DEFAULT_WCKEY = int(JobFlag.USE_DEFAULT_WCKEY)
_DEFAULT_PARTITION = int(JobFlag.USE_DEFAULT_PART)
_PARTITION_ASSIGNED = int(JobFlag.PART_ASSIGNED)
_TASKS_SET = int(JobFlag.NTASKS_SET)
_CPUS_SET = int(JobFlag.CPUS_SET)
_BY_BACKFILL = int(JobFlag.BACKFILL_SCHED)
_WAS_RUNNING = int(JobFlag.WAS_RUNNING)
_TRES_COUNTED = int(JobFlag.TRES_STR_CALC)
_DEPENDENT = int(JobFlag.DEPENDENT)
_SHOW_DETAIL = int(ShowFlag.DETAIL)
