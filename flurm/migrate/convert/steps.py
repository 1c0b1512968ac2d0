"""Import of running steps, so that their completion is recognized and their IDs are not reused.

Clients see only a step's nodes and task count. Its cores, memory and srun address come from `job_state`. Without that
file, an imported step withholds no resources from later steps.
"""

from collections import defaultdict

from immutables import Map

from flurm.core.records.cluster import Cluster
from flurm.core.records.resources import Resources
from flurm.core.records.steps import INTERACTIVE, JobSteps, Srun, Step, StepShare, StepSpec
from flurm.core.steps.ports import parse_ports
from flurm.migrate.convert import job_state_file
from flurm.migrate.convert.allocations import cores_by_node, parse_node_list
from flurm.migrate.convert.jobs import job_id_of
from flurm.migrate.convert.snapshot import SlurmSnapshot
from flurm.slurm import step_ids
from protocol.constants import INFINITE, NO_VAL, NO_VAL64, JobFlag, JobStateFlag, StepFlag
from protocol.messages import JobInfo, StepId, StepInfo
from protocol.messages.stepmgr_state import LoadStepState

_SHARING = StepFlag.EXCLUSIVE | StepFlag.OVERLAP_FORCE | StepFlag.EXT_LAUNCHER


def convert_steps(cluster: Cluster, snapshot: SlurmSnapshot) -> Map[int, JobSteps]:
    """Convert slurmctld's steps of the imported jobs that are running in `cluster`, keyed by job ID."""
    by_job = defaultdict(list)
    for step in sorted(snapshot.steps, key=lambda step: (step.start_time, step.step_id.step_id)):
        if step.step_id.step_id <= INTERACTIVE:
            by_job[step.step_id.job_id].append(step)
    result = {}
    for info in snapshot.jobs:
        job = cluster.jobs.get(job_id_of(info))
        if job is None or job.id not in cluster.active or job.is_completing:
            continue
        running, next_id = _convert_job_steps(cluster, snapshot, info, by_job[job.id])
        if info.bitflags & JobFlag.STEPMGR_ENABLED and not info.job_state & JobStateFlag.CONFIGURING:
            result[job.id] = JobSteps(next_id, running, manager=job.node_names[0])
        elif next_id or running:
            result[job.id] = JobSteps(next_id, running)
    return Map(result)


def _convert_job_steps(
    cluster: Cluster, snapshot: SlurmSnapshot, info: JobInfo, steps: list[StepInfo]
) -> tuple[tuple[Step, ...], int]:
    """Return the steps that run on one job's nodes, and the ID of the job's next step."""
    job = cluster.jobs[job_id_of(info)]
    record = job_state_file.find_saved_job(snapshot.saved, job.id, info)
    details = {_saved_step_id(state): state for state in record.steps or ()} if record else {}
    on_job_nodes = (step for step in steps if set(job.node_names).issuperset(parse_node_list(step.nodes) or [""]))
    running = tuple(
        _convert_step(cluster, info, step, details.get(step_ids.from_wire(step.step_id))) for step in on_job_nodes
    )
    next_ids = (step.step_id.step_id + 1 for step in steps if step.step_id.step_id < INTERACTIVE)
    return running, max([record.next_step_id if record else 0, *next_ids])


def _saved_step_id(record: LoadStepState) -> int:
    """Pack the number and heterogeneous component of a `job_state` step record into FLURM's step ID."""
    return step_ids.from_wire(StepId(step_id=record.step_id, step_het_comp=record.step_het_comp))


def _convert_step(cluster: Cluster, job: JobInfo, info: StepInfo, record: LoadStepState | None) -> Step:
    """Convert a running step from slurmctld, with details from its `job_state` `record` if it has one.

    Without that record, its tasks are assumed to be spread evenly over its nodes.
    """
    names, is_interactive = parse_node_list(info.nodes), info.step_id.step_id == INTERACTIVE
    spec = StepSpec(
        srun=Srun(info.srun_host, info.srun_pid, protocol_version=info.start_protocol_ver),
        name=info.name,
        num_tasks=info.num_tasks,
        cpus=info.num_cpus,
        min_nodes=len(names),
        max_nodes=len(names),
        overlap=is_interactive,
        external=is_interactive,
        interactive=is_interactive,
        distribution=info.task_dist,
        time_limit_min=None if info.time_limit in (0, NO_VAL, INFINITE) else info.time_limit,
        submit_line=info.submit_line,
    )
    tasks, cpus = _distribute_evenly(info.num_tasks, len(names)), _distribute_evenly(info.num_cpus, len(names))
    shares = tuple(StepShare(name, 0, Resources(cpus[index], 0), tasks[index]) for index, name in enumerate(names))
    queued_s = job.resize_time if job.resize_time < info.start_time else 0
    ports = parse_ports(info.resv_ports)
    step = Step(step_ids.from_wire(info.step_id), spec, shares, info.start_time, queued_s=queued_s, ports=ports)
    return step if record is None else _with_saved_details(cluster, job, step, record)


def _distribute_evenly(count: int, nodes: int) -> list[int]:
    """Split `count` into one amount per node, giving the remainder to the first nodes."""
    return [count // nodes + (index < count % nodes) for index in range(nodes)]


def _with_saved_details(cluster: Cluster, job: JobInfo, step: Step, record: LoadStepState) -> Step:
    """Return the step with its cores, memory, srun address and exit state from `job_state`."""
    cores = cores_by_node(job, record.core_bitmap_job, cluster) if record.core_bitmap_job else {}
    tasks, memory_mib = dict(enumerate(map(len, record.step_layout.tids))), dict(enumerate(record.memory_allocated))
    shares = tuple(
        StepShare(
            share.node,
            cores.get(share.node, 0),
            share.held.with_(memory_mib=memory_mib.get(index, 0)),
            tasks.get(index, share.tasks),
        )
        for index, share in enumerate(step.shares)
    )
    reserves_memory = record.pn_min_memory not in (0, NO_VAL64) and not record.flags & StepFlag.MEM_ZERO
    spec = step.spec.with_(
        srun=step.spec.srun.with_(address=record.host or "", port=record.port),
        overlap=step.spec.overlap or record.flags & _SHARING != StepFlag.EXCLUSIVE,
        memory_per_node_mib=max(memory_mib.values(), default=None) if reserves_memory else None,
    )
    ended = record.exit_node_bitmap.mask if record.exit_node_bitmap else 0
    status = 0 if record.exit_code == NO_VAL else record.exit_code
    return step.with_(spec=spec, shares=shares, ended=ended, exit_status=status, suspended_s=record.tot_sus_time)
