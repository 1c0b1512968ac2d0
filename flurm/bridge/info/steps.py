"""Info records for steps and allocations, and other small responses about one job.

Besides the steps created by srun, every running batch job is listed with a batch step on its first node.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import reduce
from typing import Protocol

from msgspec.structs import replace

from flurm.bridge.info.nodes import node_alias_list
from flurm.bridge.info.requested import requested_memory
from flurm.bridge.info.resources import cpu_groups, format_tres_memory, has_default_cpus, node_bits
from flurm.bridge.nodes import mixed_daemons
from flurm.bridge.nodes.credentials import format_tasks_per_node, sluid_of
from flurm.core.policy import tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.resources import NO_RESOURCES
from flurm.core.records.steps import NO_STEPS, Step, WaitingStep, step_id_matches, step_number_of
from flurm.core.select import gres_request
from flurm.core.select.node_names import expand
from flurm.core.steps.distribution import ARBITRARY, assign_arbitrary_task_ids, assign_task_ids, distribution_method
from flurm.core.steps.ports import format_ports
from flurm.slurm import step_ids
from flurm.slurm.launch.environment import compress_counts, expand_counts
from protocol.constants import (
    BATCH_STEP,
    EXTERN_STEP,
    INFINITE16,
    NO_VAL,
    PENDING_STEP,
    SELECT_CONS_TRES,
    ReadyBit,
    TaskDistribution,
)
from protocol.constants import JobFlag as JobOption
from protocol.hostlist import fold
from protocol.messages import (
    Allocation,
    JobStateInfo,
    JobStateResponse,
    SrunTimeout,
    StepId,
    StepInfo,
    StepInfoResponse,
    StepLayout,
    StepmgrJobInfo,
)
from protocol.versions import Version, spoken_by
from protocol.wire import Bits


class NameResolver(Protocol):
    """A cached lookup of user and group names that never blocks for long."""

    def user(self, uid: int) -> str | None:
        """Return the login name for a uid, or None if it is unknown."""

    def group(self, gid: int) -> str | None:
        """Return the group name for a gid, or None if it is unknown."""


def steps_response(
    cluster: Cluster,
    jobs: Iterable[Job],
    version: int,
    now_s: int,
    step_filter: int | None = None,
    *,
    with_extern: bool = False,
    shows_command_line: Callable[[Job], bool] = lambda job: True,
) -> StepInfoResponse:
    """List the steps of the given jobs that are running or suspended.

    `step_filter` keeps only the steps that match this ID. `with_extern` adds each job's extern step, which accounts for
    processes outside the other steps.
    """
    steps: list[StepInfo] = []
    managed = []
    for job in jobs:
        if manager := cluster.steps.get(job.id, NO_STEPS).manager:
            managed.append(StepmgrJobInfo(job.id, StepId(0, job.id, NO_VAL, NO_VAL), manager))
        if _holds_nodes(job):
            steps += [_extern_step(cluster, job, version, now_s)] if with_extern else []
            infos = _iter_step_infos(cluster, job, version, now_s)
            steps += infos if shows_command_line(job) else (replace(info, submit_line=None) for info in infos)
    if step_filter is not None:
        steps = [step for step in steps if step_id_matches(step_filter, step_ids.from_wire(step.step_id))]
    return StepInfoResponse(job_step_count=len(steps), last_update=now_s, job_steps=steps, stepmgr_jobs=managed or None)


def _iter_step_infos(cluster: Cluster, job: Job, version: int, now_s: int) -> Iterator[StepInfo]:
    """Yield the info records of a job's batch step, if any, then its running and pending steps."""
    steps = cluster.steps.get(job.id, NO_STEPS)
    if job.is_batch:
        yield _batch_step(cluster, job, version, now_s)
    for step in steps.running:
        yield _running_step(cluster, job, step, version, now_s)
    for step in steps.queued:
        info = _pending_step(cluster, job, WaitingStep(step.spec.srun, 0, step.spec.num_tasks, step.spec.cpus), version)
        info.step_id.step_id, info.name = step.id, step.spec.name
        yield info
    for waiting in steps.waiting:
        yield _pending_step(cluster, job, waiting, version)


def _holds_nodes(job: Job) -> bool:
    """Return whether a job is running or suspended and has an allocation."""
    return job.state in (JobState.RUNNING, JobState.SUSPENDED) and job.allocation is not None


def _base_step_info(cluster: Cluster, job: Job, step_id: int) -> StepInfo:
    """Build a step record with the fields that all steps of a job share."""
    array = job.array
    return StepInfo(
        array_job_id=array.job_id if array else 0,
        array_task_id=NO_VAL if array is None or array.task_id is None else array.task_id,
        step_id=step_ids.to_wire(job.id, step_id),
        user_id=job.spec.user_id,
        time_limit=UNLIMITED,
        cluster=cluster.settings.cluster_name,
        partition=job.partition,
        select_jobinfo=SELECT_CONS_TRES,
        job_name=job.script.name,
    )


def _ran_until_s(job: Job, now_s: int) -> int:
    """Return the time at which a job was suspended, or `now_s` if it is not suspended."""
    return job.suspension.since_s if job.state is JobState.SUSPENDED else now_s


def _batch_step(cluster: Cluster, job: Job, version: int, now_s: int) -> StepInfo:
    """Build the info record of a job's batch step, which runs on its first node."""
    assert job.allocation is not None
    info = _base_step_info(cluster, job, BATCH_STEP)
    info.num_tasks = 1
    info.state = int(job.state)
    info.start_time = job.start_s
    info.run_time = job.suspension.ran_s + max(0, _ran_until_s(job, now_s) - (job.suspension.since_s or job.start_s))
    info.nodes = job.batch_host
    info.name = "batch"
    info.node_inx = node_bits(cluster, cluster.mask_of([name for name in job.node_names[:1] if name in cluster.nodes]))
    info.start_protocol_ver = spoken_by(version, job.spec.protocol_version)
    info.container = job.spec.container
    info.submit_line = job.script.submit_line
    return info


def _extern_step(cluster: Cluster, job: Job, version: int, now_s: int) -> StepInfo:
    """Build the info record of a job's extern step, which spans all of its nodes."""
    assert job.allocation is not None
    info = _batch_step(cluster, job, version, now_s)
    info.step_id = StepId(job_id=job.id, step_id=EXTERN_STEP, step_het_comp=NO_VAL)
    info.name = "extern"
    info.num_tasks = len(job.node_names)
    info.nodes = fold(cluster.names_by_share(job))
    info.node_inx = node_bits(cluster, job.allocation.node_mask)
    return info


def _running_step(cluster: Cluster, job: Job, step: Step, version: int, now_s: int) -> StepInfo:
    """Build the info record (`scontrol show step`) of a running step that srun created."""
    spec, names = step.spec, [share.node for share in step.shares]
    total = sum((share.held for share in step.shares), NO_RESOURCES)
    info = _base_step_info(cluster, job, step.id)
    info.num_cpus = 0 if spec.external else total.cpus
    info.num_tasks = spec.num_tasks
    info.cpu_freq_min = NO_VAL if spec.cpu_freq_min is None else spec.cpu_freq_min
    info.cpu_freq_max = NO_VAL if spec.cpu_freq_max is None else spec.cpu_freq_max
    info.cpu_freq_gov = NO_VAL if spec.cpu_freq_governor is None else spec.cpu_freq_governor
    info.task_dist = spec.distribution
    info.time_limit = UNLIMITED if spec.time_limit_min is None else spec.time_limit_min
    info.state = int(job.state)
    info.srun_pid, info.srun_host = spec.srun.pid, spec.srun.host
    info.start_time = step.start_s
    info.run_time = max(0, _ran_until_s(job, now_s) - step.start_s - step.suspended_s)
    info.nodes = fold(names)
    info.name = spec.name
    info.resv_ports = format_ports(step.ports)
    info.network = spec.network
    info.container = spec.container
    info.node_inx = node_bits(cluster, cluster.mask_of([name for name in names if name in cluster.nodes]))
    memory = format_tres_memory(total.memory_mib) if total.memory_mib else "0"
    gres_counts = tres.by_name([grant for share in step.shares for grant in share.gres])
    gres = "".join(sorted(f"{name}={count}," for name, count in gres_counts.items() if name in cluster.registry.tres))
    for field in gres_request.TRES_FIELDS:
        setattr(info, field.replace("job", "step"), getattr(spec, field))
    info.tres_fmt_alloc_str = None if spec.external else f"cpu={total.cpus},{gres}mem={memory},node={len(names)}"
    info.start_protocol_ver = spoken_by(version, spec.srun.protocol_version)
    info.submit_line = spec.submit_line
    return info


def _pending_step(cluster: Cluster, job: Job, waiting: WaitingStep, version: int) -> StepInfo:
    """Build the record of a step that waits for resources. scontrol shows it on all nodes of its job."""
    assert job.allocation is not None
    info = _base_step_info(cluster, job, PENDING_STEP)
    info.num_cpus, info.num_tasks = waiting.cpus, waiting.num_tasks
    info.cpu_freq_min = info.cpu_freq_max = info.cpu_freq_gov = NO_VAL
    info.task_dist = TaskDistribution.UNKNOWN
    info.state = int(JobState.PENDING)
    info.srun_pid, info.srun_host = waiting.srun.pid, waiting.srun.host
    info.nodes = fold(cluster.names_by_share(job))
    info.node_inx = node_bits(cluster, job.allocation.node_mask)
    info.start_protocol_ver = spoken_by(version, waiting.srun.protocol_version)
    return info


def build_step_layout(cluster: Cluster, step: Step, version: int) -> StepLayout:
    """Build a step's assignment of tasks to nodes, with the protocol version that srun must use for them."""
    spec, task_counts = step.spec, [share.tasks for share in step.shares]
    method, names = distribution_method(spec.distribution), [share.node for share in step.shares]
    task_nodes = expand(spec.required_nodes or "") if method == ARBITRARY else []
    facts = [node.facts for share in step.shares if (node := cluster.nodes.get(share.node)) is not None]
    node_versions = [info.protocol_version for info in facts if info is not None and info.protocol_version]
    return StepLayout(
        has_layout=1,
        node_list=fold(names),
        node_cnt=len(names),
        start_protocol_ver=min([version, *node_versions]),
        task_cnt=spec.num_tasks,
        task_dist=spec.distribution if spec.distribution != TaskDistribution.UNKNOWN else method,
        tids=assign_arbitrary_task_ids(names, task_nodes)
        if task_nodes
        else assign_task_ids(task_counts, method, spec.plane_size),
    )


def step_layout(cluster: Cluster, job: Job, step_id: int, version: int) -> StepLayout | None:
    """Return the task layout of a step by ID, or None if the step is not running."""
    if components := cluster.steps.get(job.id, NO_STEPS).find_matching(step_id):
        return reduce(_append_layout, (build_step_layout(cluster, step, version) for step in components))
    step_id = step_number_of(step_id)
    if step_id not in ((BATCH_STEP, EXTERN_STEP) if job.is_batch else (EXTERN_STEP,)) or not _holds_nodes(job):
        return None
    names = cluster.names_by_share(job) if step_id == EXTERN_STEP else job.node_names[:1]
    node_version = 0 if version <= Version.V22_05 else spoken_by(version, job.spec.protocol_version)
    return StepLayout(
        has_layout=1, node_list=fold(names), node_cnt=len(names), start_protocol_ver=node_version, task_cnt=len(names),
        tids=[[index] for index in range(len(names))],
    )  # fmt: skip


def _append_layout(layout: StepLayout, other: StepLayout) -> StepLayout:
    """Extend a step's task layout, in place, with another heterogeneous component's, and return it.

    The appended component's task IDs restart at 0.
    """
    layout.node_list = fold([*expand(layout.node_list or ""), *expand(other.node_list or "")])
    layout.node_cnt += other.node_cnt
    layout.task_cnt += other.task_cnt
    layout.tids += other.tids
    return layout


def build_allocation_record(cluster: Cluster, job: Job, names: NameResolver, version: int = 0) -> Allocation:
    """Build a job's allocation record for salloc or for tools inside the job.

    Pass the caller's `version` if the caller is not the submitting client.
    """
    spec = job.spec
    values, reps = cpu_groups(job, for_tasks=bool(version))  # `srun -c` derives its task count from these.
    return Allocation(
        account=spec.account,
        alias_list=node_alias_list(cluster, job),
        batch_host=job.batch_host,
        environment=[
            *(job.buffer.variables if job.buffer else ()),
            *([f"SLURM_JOB_SEGMENT_SIZE={spec.segment_size}"] if spec.segment_size else ()),
            *([f"SLURM_JOB_LICENSES={job.spec.licenses}"] if job.spec.licenses else ()),
            *(f"{name}={value}" for name, value in mixed_daemons.pmi2_variables(job, cluster).items()),
            *(_all_cpus_variable(job) if version else _tasks_per_node_variable(job, cluster)),
        ],
        gid=spec.group_id,
        group_name=names.group(spec.group_id),
        uid=spec.user_id,
        user_name=spec.user_name or names.user(spec.user_id),
        job_id=job.id,
        step_id=StepId(sluid_of(job, version or spec.protocol_version or 0), job.id, NO_VAL, NO_VAL),
        node_cnt=len(job.node_names),
        node_list=fold(cluster.names_by_share(job)),
        ntasks_per_board=spec.ntasks_per_board or 0,
        ntasks_per_core=spec.ntasks_per_core or INFINITE16,
        ntasks_per_socket=spec.ntasks_per_socket or INFINITE16,
        ntasks_per_tres=spec.ntasks_per_tres or 0,
        num_cpu_groups=len(values),
        cpus_per_node=values,
        cpu_count_reps=reps,
        partition=job.partition,
        pn_min_memory=requested_memory(spec) if spec.bit_flags & JobOption.MEM_SET else 0,
        qos=spec.qos,
        resv_name=spec.reservation,
        segment_size=spec.segment_size,
        select_jobinfo=SELECT_CONS_TRES,
        start_protocol_ver=_launch_protocol_version(cluster, job, version or spec.protocol_version),
        tres_per_node=spec.tres_per_node,
        tres_per_task=spec.tres_per_task,
    )


def _all_cpus_variable(job: Job) -> Iterator[str]:
    """Yield SLURM_JOB_CPUS_PER_NODE if the allocation record for srun omits a GPU job's default CPUs."""
    if has_default_cpus(job):
        yield f"SLURM_JOB_CPUS_PER_NODE={compress_counts(expand_counts(*cpu_groups(job)))}"


def _tasks_per_node_variable(job: Job, cluster: Cluster) -> Iterator[str]:
    """Yield SLURM_TASKS_PER_NODE for mpirun, unless salloc computes the same itself, as it does up to 24.11."""
    if (job.spec.protocol_version > Version.V24_11 and job.allocation is not None) or has_default_cpus(job):
        yield f"SLURM_TASKS_PER_NODE={format_tasks_per_node(job, cluster)}"


def _launch_protocol_version(cluster: Cluster, job: Job, client_version: int) -> int:
    """Return the protocol version that srun 25.11 or later uses to create and launch steps.

    flurmd accepts any version, but slurmd accepts none newer than its own.
    """
    default = spoken_by(client_version, job.spec.protocol_version)
    if client_version < Version.V25_11:
        return default
    facts = (node.facts for name in job.node_names if (node := cluster.nodes.get(name)) is not None)
    slurmds = (info.protocol_version for info in facts if info and info.protocol_version and not info.is_flurm)
    return spoken_by(client_version, min([default, *slurmds]))


def ready_bits(job: Job) -> int:
    """Return the flags that show whether a job's nodes and prolog are ready, for `scontrol wait_job`."""
    if job.state not in (JobState.RUNNING, JobState.SUSPENDED):
        return int(ReadyBit.PROLOG_STATE)
    bits = ReadyBit.JOB_STATE if job.prolog_nodes else ReadyBit.JOB_STATE | ReadyBit.PROLOG_STATE
    if not job.flags & JobFlag.CONFIGURING:
        bits |= ReadyBit.NODE_STATE
    return int(bits)


def end_time(job: Job) -> SrunTimeout:
    """Build the response with a job's actual or latest possible end time."""
    return SrunTimeout(step_id=StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL), timeout=job.end_s)


def job_states(jobs: Iterable[Job]) -> JobStateResponse:
    """Build the response for `squeue --only-job-state`."""
    infos = []
    for job in jobs:
        state = int(job.state) | int(job.flags)
        array = job.array
        if array is None:
            infos.append(
                JobStateInfo(job_id=job.id, het_job_id=job.het_components[0] if job.het_components else 0, state=state)
            )
            continue
        waiting = Bits(array.highest + 1, array.waiting) if array.task_id is None else None
        task_id = NO_VAL if array.task_id is None else array.task_id
        infos.append(JobStateInfo(job.id, array.job_id, task_id, waiting, 0, state))
    return JobStateResponse(infos)
