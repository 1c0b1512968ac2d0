"""Jobs as clients read them: a core `Job` becomes a `JobInfo`, field for field what slurmctld sends.

One record class serves all releases; the few values that differ by release are told the version. `NO_VAL` and its kin
stand for "not given", and which of zero, NO_VAL and NULL stands where was read off real controllers. Nothing in a job's
form depends on the time of asking, so that `flurm.bridge.shown.kept` can keep its bytes; it depends on the job, its
partition, the configured shape of its nodes, and the request's show flags.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from copy import copy
from operator import attrgetter

from flurm.bridge.jobs.fields import SHOWN_OF_SCRIPT, form
from flurm.bridge.releases import default_output
from flurm.bridge.shown import gres
from flurm.bridge.shown.requested import requested_cpus, show_request
from flurm.bridge.shown.resources import Sizes, job_resources, node_bits, node_list, tres_text
from flurm.core.jobs.accounts import association_of
from flurm.core.jobs.dependencies import describe as describe_dependencies
from flurm.core.places import licenses
from flurm.core.places.asks import valid_asks_of
from flurm.core.places.names import BadNodeList, node_mask
from flurm.core.policy import precedence, tres
from flurm.core.records.buffers import PLUGIN
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag as StateFlag
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import ArrayTask, Job, JobSpec, Script
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import BILLING, CPU, NODE
from flurm.core.records.statuses import signal_text
from flurm.core.records.ties import Membership, Tie, bit, origin_of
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

__all__ = [
    "OF_PLACE",
    "OF_SCRIPT",
    "REASONS",
    "Alike",
    "expected_s",
    "is_blocked",
    "job_info",
    "lingering",
    "of_place",
    "of_script",
    "reason_number",
    "throttle",
    "time_limit_min",
    "used_s",
]

UserName = Callable[[int], str | None]

REASONS: dict[str, int] = {}
"""Number of a reason by its printed name; where two have the same, the first is meant."""
for _reason in JobReason:
    REASONS.setdefault(_reason.text, int(_reason))


class Alike:
    """What jobs that ask for the same are shown alike, made once: for one release and one set of flags, and for as long
    as partitions, settings and nodes stay what they are."""

    __slots__ = ("forms", "sizes")

    def __init__(self) -> None:
        self.forms: dict[tuple[int, str], tuple[JobSpec, JobInfo]] = {}
        self.sizes: Sizes = {}


def job_info(
    cluster: Cluster, job: Job, version: int, show_flags: int, user_name: UserName, alike: Alike | None = None
) -> JobInfo:
    """The record of one job for a client of `version`; `user_name` gives a uid's name or None."""
    spec = job.spec
    partition = cluster.partitions.get(job.partition)
    info = _form_of(cluster, job, partition, version, show_flags, Alike() if alike is None else alike)
    info.step_id = StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL)
    info.job_id = job.id
    info.bitflags = _bitflags(job)
    info.mail_user = spec.mail_user or spec.user_name or user_name(spec.user_id)
    info.priority = 0 if job.pause.by_hand else job.priority
    info.restart_cnt = min(job.restarts, 0xFFFF)
    own = *of_script(cluster, job, version), *of_place(cluster, job, version, show_flags)
    for name, value in zip(OF_SCRIPT + OF_PLACE, own, strict=True):
        setattr(info, name, value)
    info.batch_flag = 1 + job.launch_failures if _is_batch(cluster, job) else 0
    _show_state(info, job, version)
    _show_times(info, job, partition)
    _show_array(info, job)
    info.max_nodes = _shown_max_nodes(job, info.num_nodes, version)
    if job.state.is_finished and not job.node_names and not spec.num_tasks:
        info.num_tasks = NO_VAL
    _show_nodes(info, cluster, job)
    if job.tie is not None and cluster.federation is not None:
        _show_siblings(info, cluster.federation, job.tie, origin_of(job.id))
    if version >= Version.V25_05:
        info.user_name = spec.user_name or user_name(spec.user_id)
    return info


OF_SCRIPT = (*SHOWN_OF_SCRIPT.values(), "std_err", "std_in", "std_out", "command")
_AS_THEY_ARE = attrgetter(*SHOWN_OF_SCRIPT)


def of_script(cluster: Cluster, job: Job, version: int) -> tuple[str | None, ...]:
    """What is shown of a job's script: the values of the fields `OF_SCRIPT`."""
    script = job.script
    usual = default_output(version, is_array_task=job.array is not None) if _is_batch(cluster, job) else None
    return (
        *_AS_THEY_ARE(script),
        _in_work_dir(script, script.std_err),
        _in_work_dir(script, script.std_in) or "/dev/null",
        _in_work_dir(script, script.std_out) or usual,
        _command(script, version),
    )


def _is_batch(cluster: Cluster, job: Job) -> bool:
    return (cluster.parts_of(job)[0] if job.parts else job).script.digest is not None


OF_PLACE = ("batch_host", "sched_nodes", "nodes", "node_inx", "job_resrcs", "gres_total", "gres_detail_str")


def of_place(cluster: Cluster, job: Job, version: int, show_flags: int) -> tuple[object, ...]:
    """What is shown of where a job is, or is to be: the values of the fields `OF_PLACE`."""
    allocation = job.allocation
    if allocation is None:
        return job.batch_host, node_list(cluster, job.planned_nodes), None, None, JobResources(), None, []
    resources = job_resources(cluster, job, requested_cpus(job)) if show_flags & _SHOW_DETAIL else JobResources()
    in_all, on_each = None, []
    if allocation.gres and (first := cluster.nodes.get(job.batch_host or "")):
        in_all = gres.in_all(first, allocation.gres)
    if allocation.gres and job.id in cluster.active:
        on_each = [gres.held_on(cluster.node_at(share.node), share.gres, version) for share in allocation.shares]
    left = lingering(job)
    return (
        job.batch_host,
        None,
        node_list(cluster, left) or fold(cluster.names_by_share(job)),
        node_bits(cluster, left or allocation.node_mask),
        resources,
        in_all,
        on_each,
    )


def lingering(job: Job) -> int:
    """The mask of the nodes that have not let go of a completing job when others have: it is shown on these alone."""
    if not job.completing or job.allocation is None or job.completing == job.allocation.node_mask:
        return 0
    return job.completing


_MOST_FORMS = 1024


def _form_of(
    cluster: Cluster, job: Job, partition: Partition | None, version: int, show_flags: int, alike: Alike
) -> JobInfo:
    """A record with all that follows from what is asked for and where, made once for all jobs that share it."""
    key, spec = (id(job.spec), job.partition), job.spec
    known = alike.forms.get(key)
    if known is None or known[0] is not spec:
        info = form(spec)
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
        info.req_node_inx = _node_request(cluster, spec.required_nodes)
        info.exc_node_inx = _node_request(cluster, spec.excluded_nodes)
        show_request(info, cluster, job, partition, alike.sizes)
        if len(alike.forms) >= _MOST_FORMS:
            alike.forms.clear()
        known = alike.forms[key] = spec, info
    return copy(known[1])


def used_s(job: Job, now_s: int) -> int:
    """How long it has run, without the time that it was suspended."""
    if job.state is JobState.PENDING or not job.start_s:
        return 0
    if job.state is JobState.SUSPENDED:
        return job.pause.ran_s
    end_s = now_s if job.state is JobState.RUNNING else job.end_s
    return max(0, end_s - (job.pause.since_s or job.start_s) + job.pause.ran_s)


def time_limit_min(job: Job, partition: Partition | None) -> int:
    """The time limit that clients see, filled in from the partition while nothing else is known."""
    for limit in (job.time_limit_min, job.spec.time_limit_min):
        if limit is not None:
            return limit
    if partition is None:
        return UNLIMITED
    return partition.usual_time_min(job.spec.takes_max_time)


def reason_number(job: Job, version: int) -> int:
    """Why it waits; for a limit that a release has no number for, that there is one."""
    if job.preparing and job.launch != "prolog":
        return int(JobReason.PROLOG)
    general = REASONS.get(job.reason, 0)
    own = REASONS.get(job.reason_text or "", general) if job.reason is Reason.LIMIT else general
    return own if version >= Version.V24_11 or own <= REASONS[Reason.RESERVATION_DELETED] else general


def state_number(job: Job) -> int:
    """State and flags, as clients get them."""
    number = int(job.state) | int(job.flags)
    return number | int(JobStateFlag.STOPPED) if job.is_stopped else number


def _show_state(info: JobInfo, job: Job, version: int) -> None:
    info.job_state = state_number(job)
    info.state_reason = reason_number(job, version)
    info.state_desc = (
        None if job.reason is Reason.LIMIT and info.state_reason != REASONS[job.reason] else job.reason_text
    )
    signal_number = job.exit_status & 0x7F
    if job.state is JobState.FAILED and job.reason in _ENDED_BADLY and signal_number:
        if version <= Version.V22_05:
            info.state_reason = int(JobReason.FAIL_LAUNCH)
            info.state_desc = None
        else:
            info.state_reason = int(JobReason.FAIL_SIGNAL)
            info.state_desc = f"RaisedSignal:{signal_number}({signal_text(signal_number)})"
    if job.buffer_stage is not None:
        _show_buffer(info, job)
    info.exit_code = job.exit_status
    info.derived_ec = job.derived_exit_status
    info.dependency = describe_dependencies(job.dependencies)


def _show_buffer(info: JobInfo, job: Job) -> None:
    info.burst_buffer_state = str(job.buffer_stage)
    if job.flags & StateFlag.STAGE_OUT and job.reason is not Reason.BURST_BUFFER_OPERATION:
        info.state_desc = f"{PLUGIN}: Stage-out in progress"
    failures = job.buffer.failures if job.buffer else ()
    told = (f"{time.strftime('%m/%d/%y %H:%M:%S', time.localtime(when_s))} {text}" for when_s, text in failures)
    info.system_comment = "\n".join(told) or None


_ENDED_BADLY = (Reason.NON_ZERO_EXIT_CODE, Reason.RAISED_SIGNAL)


def _show_times(info: JobInfo, job: Job, partition: Partition | None) -> None:
    limit = time_limit_min(job, partition)
    eligible_s = 0 if is_blocked(job) else job.startable_s
    end_s = job.end_s
    if job.state is JobState.PENDING:
        end_s = job.start_s + expected_s(limit) if job.start_s else 0
    info.time_limit = limit
    info.submit_time = job.resubmitted_s
    info.eligible_time, info.accrue_time = eligible_s, eligible_s and max(job.eligible_s, job.ageless_s)
    info.start_time = job.start_s
    info.end_time, info.resize_time = end_s, job.resized_s
    info.last_sched_eval = job.last_evaluated_s or job.submit_s


def expected_s(limit_min: int) -> int:
    """For how long a waiting job with this time limit is expected to run."""
    return 60 * min(limit_min, 365 * 24 * 60)


def is_blocked(job: Job) -> bool:
    """Held or waiting for other jobs, and not put off to a time; or the rest of an array behind its limit: nobody
    knows when it is eligible."""
    is_held_up = (job.priority == 0 or bool(job.dependencies)) and job.spec.begin_s <= job.submit_s
    is_throttled = job.reason is Reason.JOB_ARRAY_TASK_LIMIT and job.array is not None and job.array.task_id is None
    return job.state is JobState.PENDING and (is_held_up or is_throttled)


def throttle(array: ArrayTask) -> int:
    """How many of its tasks may run at a time; `--array` takes more digits than clients can be told."""
    return min(array.max_running, 0x7FFFFFFF)


def _show_array(info: JobInfo, job: Job) -> None:
    array = job.array
    if array is None:
        info.array_task_id = NO_VAL
        if job.parts:
            first, last = job.parts[0], job.parts[-1]
            info.het_job_id, info.het_job_offset = first, job.parts.index(job.id)
            info.het_job_id_set = (
                f"{first}-{last}" if last - first + 1 == len(job.parts) else ",".join(map(str, job.parts))
            )
        return
    info.array_job_id = array.job_id
    info.array_task_id = NO_VAL if array.task_id is None else array.task_id
    info.array_max_tasks = throttle(array)
    if array.task_id is None and array.waiting:
        info.array_task_str = f"0x{array.waiting:0{array.highest // 4 + 1}X}"


def _show_siblings(info: JobInfo, federation: Membership, tie: Tie, origin: int) -> None:
    info.has_fed_origin_str, info.fed_origin_str = True, federation.names_in(bit(origin))
    info.fed_siblings_active, info.fed_siblings_active_str = tie.active, federation.names_in(tie.active)
    info.fed_siblings_viable, info.fed_siblings_viable_str = tie.viable, federation.names_in(tie.viable)


def _shown_max_nodes(job: Job, expected_nodes: int, version: int) -> int:
    """The most nodes a waiting job takes; from 23.02 on one is worked out for jobs that were held from the start."""
    spec = job.spec
    if job.node_names:
        return 0
    if spec.max_nodes is not None:
        return spec.max_nodes
    if job.priority or job.restarts or version < Version.V23_02 or spec.cpus_per_task or spec.ntasks_per_core:
        return 0
    return expected_nodes


def _show_nodes(info: JobInfo, cluster: Cluster, job: Job) -> None:
    info.billable_tres = float(requested_cpus(job) if job.restarts else NO_VAL)
    if job.allocation is None:
        named = job.spec.partitions if job.state is JobState.PENDING else ()
        info.partition = ",".join(named) or job.partition
        return
    allocation, partition = job.allocation, job.partition
    held = tres.given(cluster, job.spec, partition, allocation)
    info.partition, info.features, info.prefer = partition, job.features, None
    info.num_cpus, info.max_cpus, info.billable_tres = held[CPU], 0, held[BILLING]
    info.num_nodes = lingering(job).bit_count() or held[NODE]
    if not job.spec.num_tasks:
        info.num_tasks = held[NODE]
    elif job.resized_s and not job.spec.overcommit:
        info.num_tasks = max(1, min(job.spec.num_tasks, held[CPU] // (job.spec.cpus_per_task or 1)))
    info.tres_alloc_str = tres_text(cluster, held)
    if job.spec.licenses and "|" not in job.spec.licenses:  # a requeued job has its choice again before it has left
        info.licenses = licenses.as_asked(job.spec).licenses
        info.licenses_allocated = ",".join(f"{name}:{n}" for name, n in licenses.parse(job.spec.licenses).items())
    info.cpus_per_tres = info.cpus_per_tres or _usual_cpus_per_gpu(cluster, job)
    info.suspend_time, info.pre_sus_time, info.preempt_time = job.pause.since_s, job.pause.ran_s, job.preempted_s
    if (
        cluster.scheduling.preempting.by != "none"
        and job.start_s
        and precedence.mode_of(cluster, job) != precedence.OFF
    ):
        info.preemptable_time = job.start_s + precedence.exempt_s(cluster, job)


def _usual_cpus_per_gpu(cluster: Cluster, job: Job) -> str | None:
    """DefCpuPerGPU, where the job has got its CPUs by that."""
    partition = cluster.partitions.get(job.partition)
    usual = (partition and partition.cpus_per_gpu) or cluster.settings.cpus_per_gpu
    counts = usual and not job.spec.cpus_per_task and any(ask.name == GPU for ask in valid_asks_of(job.spec))
    return f"{GPU}:{usual}" if counts else None


def _node_request(cluster: Cluster, text: str | None) -> Bits | None:
    """The bitmap of a node list that a user wrote, where its nodes are still known."""
    if not text:
        return None
    try:
        return node_bits(cluster, node_mask(cluster, text))
    except (BadNodeList, KeyError):
        return None


def _in_work_dir(script: Script, path: str | None) -> str | None:
    """A file name of a job as an absolute path; its patterns are for the client to fill in."""
    if not path or path.startswith("/") or not script.work_dir:
        return path or None
    return f"{script.work_dir.rstrip('/')}/{path}"


def _command(script: Script, version: int) -> str | None:
    """The script, with its arguments up to 22.05."""
    if not script.argv:
        return None
    return " ".join(script.argv) if version <= Version.V22_05 else script.argv[0]


def _bitflags(job: Job) -> int:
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
