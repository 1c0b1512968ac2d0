"""The steps that run in a slurmctld's jobs, so that their ends are heard and later ones get other numbers.

Clients are told a step's nodes and how many tasks it has. Which cores and how much memory it has of its job, and where
its srun listens, only `job_state` says: without that a step keeps nothing from later ones.
"""

from __future__ import annotations

from collections import defaultdict

from immutables import Map

from flurm.bridge import step_ids
from flurm.bridge.importing import saved
from flurm.bridge.importing.answers import Answers
from flurm.bridge.importing.holdings import cores_by_node, names_of
from flurm.bridge.importing.jobs import job_id_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.resources import Resources
from flurm.core.records.steps import INTERACTIVE, JobSteps, Srun, Step, StepShare, StepSpec
from protocol.constants import INFINITE, NO_VAL, NO_VAL64, JobFlag, JobStateFlag, StepFlag
from protocol.messages import JobInfo, StepId, StepInfo
from protocol.messages.stepmgr import LoadStepState

__all__ = ["steps_of"]

_SHARING = StepFlag.EXCLUSIVE | StepFlag.OVERLAP_FORCE | StepFlag.EXT_LAUNCHER


def steps_of(cluster: Cluster, answers: Answers) -> Map[int, JobSteps]:
    """By job id, of the jobs that run in `cluster`."""
    by_job = defaultdict(list)
    for step in sorted(answers.steps, key=lambda step: (step.start_time, step.step_id.step_id)):
        if step.step_id.step_id <= INTERACTIVE:
            by_job[step.step_id.job_id].append(step)
    found = {}
    for info in answers.jobs:
        job = cluster.jobs.get(job_id_of(info))
        if job is None or job.id not in cluster.active or job.is_completing:
            continue
        kept = saved.find(answers.saved, job.id, info)
        details = {_id_of(each): each for each in kept.steps or ()} if kept else {}
        there = (step for step in by_job[job.id] if set(job.node_names).issuperset(names_of(step.nodes) or [""]))
        running = tuple(_step(cluster, info, step, details.get(step_ids.from_wire(step.step_id))) for step in there)
        following = (step.step_id.step_id + 1 for step in by_job[job.id] if step.step_id.step_id < INTERACTIVE)
        next_id = max([kept.next_step_id if kept else 0, *following])
        if info.bitflags & JobFlag.STEPMGR_ENABLED and not info.job_state & JobStateFlag.CONFIGURING:
            found[job.id] = JobSteps(next_id, running, manager=job.node_names[0])
        elif next_id or running:
            found[job.id] = JobSteps(next_id, running)
    return Map(found)


def _id_of(kept: LoadStepState) -> int:
    return step_ids.from_wire(StepId(step_id=kept.step_id, step_het_comp=kept.step_het_comp))


def _step(cluster: Cluster, job: JobInfo, info: StepInfo, kept: LoadStepState | None) -> Step:
    names, is_shell = names_of(info.nodes), info.step_id.step_id == INTERACTIVE
    spec = StepSpec(
        srun=Srun(info.srun_host, info.srun_pid, protocol_version=info.start_protocol_ver),
        name=info.name,
        num_tasks=info.num_tasks,
        cpus=info.num_cpus,
        min_nodes=len(names),
        max_nodes=len(names),
        overlap=is_shell,
        external=is_shell,
        interactive=is_shell,
        distribution=info.task_dist,
        time_limit_min=None if info.time_limit in (0, NO_VAL, INFINITE) else info.time_limit,
        submit_line=info.submit_line,
    )
    tasks, cpus = _dealt(info.num_tasks, len(names)), _dealt(info.num_cpus, len(names))
    shares = tuple(StepShare(name, 0, Resources(cpus[at], 0), tasks[at]) for at, name in enumerate(names))
    queued_s = job.resize_time if job.resize_time < info.start_time else 0
    step = Step(step_ids.from_wire(info.step_id), spec, shares, info.start_time, queued_s=queued_s)
    return step if kept is None else _with_saved(cluster, job, step, kept)


def _dealt(count: int, nodes: int) -> list[int]:
    return [count // nodes + (place < count % nodes) for place in range(nodes)]


def _with_saved(cluster: Cluster, job: JobInfo, step: Step, kept: LoadStepState) -> Step:
    cores = cores_by_node(job, kept.core_bitmap_job, cluster) if kept.core_bitmap_job else {}
    tasks, memory_mib = dict(enumerate(map(len, kept.step_layout.tids))), dict(enumerate(kept.memory_allocated))
    shares = tuple(
        StepShare(
            each.node,
            cores.get(each.node, 0),
            each.held.with_(memory_mib=memory_mib.get(at, 0)),
            tasks.get(at, each.tasks),
        )
        for at, each in enumerate(step.shares)
    )
    keeps_memory = kept.pn_min_memory not in (0, NO_VAL64) and not kept.flags & StepFlag.MEM_ZERO
    spec = step.spec.with_(
        srun=step.spec.srun.with_(address=kept.host or "", port=kept.port),
        overlap=step.spec.overlap or kept.flags & _SHARING != StepFlag.EXCLUSIVE,
        memory_per_node_mib=max(memory_mib.values(), default=None) if keeps_memory else None,
    )
    ended = kept.exit_node_bitmap.mask if kept.exit_node_bitmap else 0
    status = 0 if kept.exit_code == NO_VAL else kept.exit_code
    return step.with_(spec=spec, shares=shares, ended=ended, exit_status=status, stood_s=kept.tot_sus_time)
