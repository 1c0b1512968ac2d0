"""Steps, allocations and the smaller answers about one job.

Beside the steps that srun has made, every running batch job is shown its batch step, on its first node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import reduce
from typing import Protocol

from flurm.bridge import step_ids
from flurm.bridge.nodes import mixed
from flurm.bridge.nodes.credentials import sluid_of, tasks_on_nodes
from flurm.bridge.shown.nodes import aliases
from flurm.bridge.shown.requested import requested_memory
from flurm.bridge.shown.resources import cpu_groups, memory_text, node_bits
from flurm.core.jobs.step_tasks import ARBITRARY, ids, ids_listed, way_of
from flurm.core.places import asks
from flurm.core.places.names import expand
from flurm.core.policy import tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.resources import NOTHING
from flurm.core.records.steps import NO_STEPS, Step, WaitingStep, means, number_of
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

__all__ = [
    "Names",
    "allocation",
    "end_time",
    "job_states",
    "layout_of",
    "ready_bits",
    "step_layout",
    "steps_response",
]


class Names(Protocol):
    """Names of users and groups, from a cache that never blocks for long."""

    def user(self, uid: int) -> str | None:
        """The name of a user, None where it has none."""

    def group(self, gid: int) -> str | None:
        """The name of a group, None where it has none."""


def steps_response(
    cluster: Cluster, jobs: Iterable[Job], version: int, now_s: int, only: int | None = None, *, contained: bool = False
) -> StepInfoResponse:
    """The steps of those of the jobs that run; `only`: those that this id means. `contained`: every job has its extern
    step, to which its nodes count what it runs beside the others."""
    steps: list[StepInfo] = []
    managed = []
    for job in jobs:
        if manager := cluster.steps.get(job.id, NO_STEPS).manager:
            managed.append(StepmgrJobInfo(job.id, StepId(0, job.id, NO_VAL, NO_VAL), manager))
        if _holds_nodes(job):
            steps += [_extern_step(cluster, job, version, now_s)] if contained else []
            steps += _steps_of(cluster, job, version, now_s)
    if only is not None:
        steps = [step for step in steps if means(only, step_ids.from_wire(step.step_id))]
    return StepInfoResponse(job_step_count=len(steps), last_update=now_s, job_steps=steps, stepmgr_jobs=managed or None)


def _steps_of(cluster: Cluster, job: Job, version: int, now_s: int) -> Iterator[StepInfo]:
    steps = cluster.steps.get(job.id, NO_STEPS)
    if job.is_batch:
        yield _batch_step(cluster, job, version, now_s)
    for step in steps.running:
        yield _running_step(cluster, job, step, version, now_s)
    for step in steps.queued:
        info = _waiting_step(cluster, job, WaitingStep(step.spec.srun, 0, step.spec.num_tasks, step.spec.cpus), version)
        info.step_id.step_id, info.name = step.id, step.spec.name
        yield info
    for waiting in steps.waiting:
        yield _waiting_step(cluster, job, waiting, version)


def _holds_nodes(job: Job) -> bool:
    return job.state in (JobState.RUNNING, JobState.SUSPENDED) and job.allocation is not None


def _of_job(cluster: Cluster, job: Job, step_id: int) -> StepInfo:
    """What all steps of a job have in common."""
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
    return job.pause.since_s if job.state is JobState.SUSPENDED else now_s


def _batch_step(cluster: Cluster, job: Job, version: int, now_s: int) -> StepInfo:
    assert job.allocation is not None
    info = _of_job(cluster, job, BATCH_STEP)
    info.num_tasks = 1
    info.state = int(job.state)
    info.start_time = job.start_s
    info.run_time = job.pause.ran_s + max(0, _ran_until_s(job, now_s) - (job.pause.since_s or job.start_s))
    info.nodes = job.batch_host
    info.name = "batch"
    info.node_inx = node_bits(cluster, cluster.mask_of([name for name in job.node_names[:1] if name in cluster.nodes]))
    info.start_protocol_ver = spoken_by(version, job.spec.protocol_version)
    info.container = job.spec.container
    info.submit_line = job.script.submit_line
    return info


def _extern_step(cluster: Cluster, job: Job, version: int, now_s: int) -> StepInfo:
    assert job.allocation is not None
    info = _batch_step(cluster, job, version, now_s)
    info.step_id = StepId(job_id=job.id, step_id=EXTERN_STEP, step_het_comp=NO_VAL)
    info.name = "extern"
    info.num_tasks = len(job.node_names)
    info.nodes = fold(cluster.names_by_share(job))
    info.node_inx = node_bits(cluster, job.allocation.node_mask)
    return info


def _running_step(cluster: Cluster, job: Job, step: Step, version: int, now_s: int) -> StepInfo:
    spec, names = step.spec, [share.node for share in step.shares]
    held = sum((share.held for share in step.shares), NOTHING)
    info = _of_job(cluster, job, step.id)
    info.num_cpus = 0 if spec.external else held.cpus
    info.num_tasks = spec.num_tasks
    info.cpu_freq_min = NO_VAL if spec.cpu_freq_min is None else spec.cpu_freq_min
    info.cpu_freq_max = NO_VAL if spec.cpu_freq_max is None else spec.cpu_freq_max
    info.cpu_freq_gov = NO_VAL if spec.cpu_freq_governor is None else spec.cpu_freq_governor
    info.task_dist = spec.distribution
    info.time_limit = UNLIMITED if spec.time_limit_min is None else spec.time_limit_min
    info.state = int(job.state)
    info.srun_pid, info.srun_host = spec.srun.pid, spec.srun.host
    info.start_time = step.start_s
    info.run_time = max(0, _ran_until_s(job, now_s) - step.start_s - step.stood_s)
    info.nodes = fold(names)
    info.name = spec.name
    info.network = spec.network
    info.container = spec.container
    info.node_inx = node_bits(cluster, cluster.mask_of([name for name in names if name in cluster.nodes]))
    memory = memory_text(held.memory_mib) if held.memory_mib else "0"
    named = tres.by_name([grant for share in step.shares for grant in share.gres])
    gres = "".join(sorted(f"{name}={count}," for name, count in named.items() if name in cluster.registry.tres))
    for field in asks.TEXTS:
        setattr(info, field.replace("job", "step"), getattr(spec, field))
    info.tres_fmt_alloc_str = None if spec.external else f"cpu={held.cpus},{gres}mem={memory},node={len(names)}"
    info.start_protocol_ver = spoken_by(version, spec.srun.protocol_version)
    info.submit_line = spec.submit_line
    return info


def _waiting_step(cluster: Cluster, job: Job, waiting: WaitingStep, version: int) -> StepInfo:
    """A step for which there is no room yet, as scontrol shows it: on all nodes of its job."""
    assert job.allocation is not None
    info = _of_job(cluster, job, PENDING_STEP)
    info.num_cpus, info.num_tasks = waiting.cpus, waiting.num_tasks
    info.cpu_freq_min = info.cpu_freq_max = info.cpu_freq_gov = NO_VAL
    info.task_dist = TaskDistribution.UNKNOWN
    info.state = int(JobState.PENDING)
    info.srun_pid, info.srun_host = waiting.srun.pid, waiting.srun.host
    info.nodes = fold(cluster.names_by_share(job))
    info.node_inx = node_bits(cluster, job.allocation.node_mask)
    info.start_protocol_ver = spoken_by(version, waiting.srun.protocol_version)
    return info


def layout_of(cluster: Cluster, step: Step, version: int) -> StepLayout:
    """Which tasks of a step run on which of its nodes, and the release in which srun speaks to these."""
    spec, tasks_on = step.spec, [share.tasks for share in step.shares]
    how, names = way_of(spec.distribution), [share.node for share in step.shares]
    one_by_one = expand(spec.required_nodes or "") if how == ARBITRARY else []
    facts = [node.facts for share in step.shares if (node := cluster.nodes.get(share.node)) is not None]
    spoken = [known.protocol_version for known in facts if known is not None and known.protocol_version]
    return StepLayout(
        has_layout=1,
        node_list=fold(names),
        node_cnt=len(names),
        start_protocol_ver=min([version, *spoken]),
        task_cnt=spec.num_tasks,
        task_dist=spec.distribution if spec.distribution != TaskDistribution.UNKNOWN else how,
        tids=ids_listed(names, one_by_one) if one_by_one else ids(tasks_on, how, spec.plane_size),
    )


def step_layout(cluster: Cluster, job: Job, step_id: int, version: int) -> StepLayout | None:
    """Where the tasks of a step are; None for a step that does not run."""
    if parts := cluster.steps.get(job.id, NO_STEPS).named(step_id):
        return reduce(_joined, (layout_of(cluster, part, version) for part in parts))
    step_id = number_of(step_id)
    if step_id not in ((BATCH_STEP, EXTERN_STEP) if job.is_batch else (EXTERN_STEP,)) or not _holds_nodes(job):
        return None
    names = cluster.names_by_share(job) if step_id == EXTERN_STEP else job.node_names[:1]
    node_version = 0 if version <= Version.V22_05 else spoken_by(version, job.spec.protocol_version)
    return StepLayout(
        has_layout=1, node_list=fold(names), node_cnt=len(names), start_protocol_ver=node_version, task_cnt=len(names),
        tids=[[place] for place in range(len(names))],
    )  # fmt: skip


def _joined(layout: StepLayout, more: StepLayout) -> StepLayout:
    """With those of a further part, which counts its tasks from 0 again."""
    layout.node_list = fold([*expand(layout.node_list or ""), *expand(more.node_list or "")])
    layout.node_cnt += more.node_cnt
    layout.task_cnt += more.task_cnt
    layout.tids += more.tids
    return layout


def allocation(cluster: Cluster, job: Job, names: Names, version: int = 0) -> Allocation:
    """What a job was given, as salloc and the tools inside a job ask for it; `version` where another than its
    submitter asks."""
    spec = job.spec
    values, reps = cpu_groups(job)
    return Allocation(
        account=spec.account,
        alias_list=aliases(cluster, job),
        batch_host=job.batch_host,
        environment=[
            *(job.buffer.variables if job.buffer else ()),
            *([f"SLURM_JOB_LICENSES={job.spec.licenses}"] if job.spec.licenses else ()),
            *(f"{name}={value}" for name, value in mixed.variables(job, cluster).items()),
            *(() if version else _of_tasks(job, cluster)),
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
        select_jobinfo=SELECT_CONS_TRES,
        start_protocol_ver=_spoken_to_its_nodes(cluster, job, version or spec.protocol_version),
        tres_per_node=spec.tres_per_node,
        tres_per_task=spec.tres_per_task,
    )


def _of_tasks(job: Job, cluster: Cluster) -> Iterator[str]:
    """The variable that mpirun goes by, which salloc up to 24.11 reckons by itself."""
    if job.spec.protocol_version > Version.V24_11 and job.allocation is not None:
        yield f"SLURM_TASKS_PER_NODE={tasks_on_nodes(job, cluster)}"


def _spoken_to_its_nodes(cluster: Cluster, job: Job, asker: int) -> int:
    """The version in which an srun from 25.11 on asks for steps and launches them. flurmd takes any, slurmd none that
    is newer than its own."""
    usual = spoken_by(asker, job.spec.protocol_version)
    if asker < Version.V25_11:
        return usual
    facts = (node.facts for name in job.node_names if (node := cluster.nodes.get(name)) is not None)
    slurmds = (each.protocol_version for each in facts if each and each.protocol_version and not each.is_flurm)
    return spoken_by(asker, min([usual, *slurmds]))


def ready_bits(job: Job) -> int:
    """Whether a job's nodes and prolog are ready (scontrol wait_job polls this)."""
    if job.state not in (JobState.RUNNING, JobState.SUSPENDED):
        return int(ReadyBit.PROLOG_STATE)
    bits = ReadyBit.JOB_STATE if job.preparing else ReadyBit.JOB_STATE | ReadyBit.PROLOG_STATE
    if not job.flags & JobFlag.CONFIGURING:
        bits |= ReadyBit.NODE_STATE
    return int(bits)


def end_time(job: Job) -> SrunTimeout:
    """When a job ends, or will end at the latest."""
    return SrunTimeout(step_id=StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL), timeout=job.end_s)


def job_states(jobs: Iterable[Job]) -> JobStateResponse:
    """Nothing but the states: what squeue --only-job-state asks for."""
    infos = []
    for job in jobs:
        state = int(job.state) | int(job.flags)
        array = job.array
        if array is None:
            infos.append(JobStateInfo(job_id=job.id, het_job_id=job.parts[0] if job.parts else 0, state=state))
            continue
        waiting = Bits(array.highest + 1, array.waiting) if array.task_id is None else None
        task_id = NO_VAL if array.task_id is None else array.task_id
        infos.append(JobStateInfo(job.id, array.job_id, task_id, waiting, 0, state))
    return JobStateResponse(infos)
