"""What `srun` asks for in a running job: a step, its credential, and later its end."""

from __future__ import annotations

import re
from typing import Any

from flurm.bridge import step_ids, unbuilt
from flurm.bridge.calls import Answer, Mapped, for_jobs
from flurm.bridge.context import Context
from flurm.bridge.jobs.asked import PATH
from flurm.bridge.jobs.binding import usual_binding
from flurm.bridge.jobs.submission import MAX_SCRIPT_BYTES
from flurm.bridge.nodes import step_launch
from flurm.bridge.nodes.credentials import step_credential
from flurm.bridge.nodes.identities import with_identity_told
from flurm.bridge.nodes.signers import signer_for
from flurm.bridge.replies import number
from flurm.bridge.shown.steps import layout_of
from flurm.config.select_types import plugin_of_slurmd
from flurm.core.commands import CreateStep, UpdateStep, WatchSteps
from flurm.core.effects import Rejected, StepCreated
from flurm.core.jobs.budget import SCHEDULING_BUDGET
from flurm.core.jobs.step_tasks import ARBITRARY, way_of
from flurm.core.places import asks
from flurm.core.places.names import BadNodeList, expand, expansion_work, names_unknown_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.steps import NO_STEPS, Srun, StepSpec, number_of
from protocol import messages as wire
from protocol import versions
from protocol.constants import MEM_PER_CPU, NO_VAL, NO_VAL16, NO_VAL64, MessageType, StepFlag
from protocol.credential import launch_credential
from protocol.errno import Errno
from protocol.hostlist import fold
from protocol.schema import Record
from protocol.versions import Version

__all__ = ["create", "created", "update", "watch"]

_INFINITE16 = 0xFFFF
_NO_SWITCH = 100
_SHOWN = 1024
"""Characters that are kept of texts that are only shown."""
_LISTED = 128 * 1024
_NONE = re.compile(r"(^|,)(gres[:/])?none(,|$)", re.IGNORECASE)


def create(record: wire.StepCreateRequest, context: Context) -> Mapped:
    """REQUEST_JOB_STEP_CREATE: srun in a job."""
    job = _job_of(record, context.cluster, context.version)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if _exceeds_budget(record):
        return Rejected(Refusal.PATHNAME_TOO_LONG)
    _leave_the_choice(record, job)
    if record.num_tasks == record.cpu_count == NO_VAL:
        _fill_the_nodes(record, job, context.cluster)
    if why := _too_new(record, job, context):
        return Rejected(Refusal.NOT_SUPPORTED, why)
    refusal = _beyond_limits(record, job, context) or _not_built(record, job, context)
    if refusal is not None:
        return Rejected(refusal)
    if context.version < Version.V26_05 and names_unknown_nodes(context.cluster, record.exc_nodes):
        return Rejected(Refusal.INVALID_NODE_NAME)
    if option := _unbuilt_option(record, job):
        return unbuilt.refused(option)
    spec = _spec(record, context)
    if record.flags & StepFlag.INTERACTIVE:
        spec = _interactive(spec, job)
    part = step_ids.part_in(record.step_id)
    command = CreateStep(now_s=context.now_s, user_id=context.uid, job_id=job.id, spec=spec, part=part)
    if record.step_id.step_id != NO_VAL:
        command = command.with_(step_id=record.step_id.step_id)
    return _unattended(command, record, job, context) if record.flags & StepFlag.ASYNC else for_jobs(command)


def _exceeds_budget(record: wire.StepCreateRequest) -> bool:
    """Return whether a step's constraint or node lists are too expensive to evaluate in `apply`."""
    lists = record.node_list, record.exc_nodes
    if len(record.features or "") > PATH or any(len(text or "") > _LISTED for text in lists):
        return True
    return sum(map(expansion_work, lists)) > SCHEDULING_BUDGET


def _leave_the_choice(record: wire.StepCreateRequest, job: Job) -> None:
    """Of more nodes than a step may have (-w n[1-8] -N2) any will do that its job has. A list of each task's node
    leaves none: srun may ask for all nodes of the job beside it, and the others would get a step without tasks."""
    if not record.node_list:
        return
    try:
        named = set(expand(record.node_list))
    except BadNodeList:
        return
    if way_of(record.task_dist) == ARBITRARY:
        record.min_nodes = record.max_nodes = len(named)
    elif len(named) > _given(record.max_nodes, UNLIMITED):
        others = fold([name for name in job.node_names if name not in named])
        record.node_list, record.exc_nodes = None, ",".join(filter(None, (record.exc_nodes, others))) or None


def _fill_the_nodes(record: wire.StepCreateRequest, job: Job, cluster: Cluster) -> None:
    """A newer srun with -c and without -n leaves the tasks to be counted here: as many as its nodes have CPUs for."""
    said = re.search(r"\bcpu[:=]([1-9][0-9]{0,4})", record.tres_per_task or "")
    each, threads = int(said[1]) if said else 1, _given(record.threads_per_core, NO_VAL16)
    try:
        named, excluded = (set(expand(text or "")) for text in (record.node_list, record.exc_nodes))
    except BadNodeList:
        return
    shares = [(cluster.node_order[e.node], e) for e in job.allocation.shares] if job.allocation else []
    shares = sorted((pair for pair in shares if pair[0] not in excluded), key=lambda pair: pair[0] not in named)
    cpus = [min(e.held.cpus, e.cores.bit_count() * threads) for _, e in shares[: _given(record.min_nodes, 1)]]
    record.num_tasks = sum(max(1, count // each) for count in cpus)
    record.cpu_count = record.num_tasks * each


def _unattended(command: CreateStep, record: wire.StepCreateRequest, job: Job, context: Context) -> Mapped:
    """srun --async: the command with what the step is to run. Its lists stay in the state while it is queued."""
    if job.spec.user_id != context.uid:
        return Rejected(Refusal.ACCESS_DENIED)
    nodes = (context.cluster.nodes.get(name) for name in job.node_names)
    if command.spec.interactive or not all(node and step_launch.can_run(node) for node in nodes):
        return Rejected(Refusal.NOT_SUPPORTED)
    orders, lists = step_launch.orders_of(record), (record.node_list, record.exc_nodes, record.features)
    if sum(map(len, orders)) > MAX_SCRIPT_BYTES or any(len(text or "") > PATH for text in lists):
        return Rejected(Refusal.PATHNAME_TOO_LONG)
    digests, new = context.introduce_blobs(orders)
    return for_jobs(command.with_(spec=command.spec.with_(orders=tuple(digests)), blobs=new))


def watch(record: wire.StepsDrainedSub, context: Context) -> Mapped:
    """REQUEST_STEPS_DRAINED_SUBSCRIBE: swait, as the job's first node passes it on."""
    if record.step_id.job_id not in context.cluster.steps:
        return Rejected(Refusal.STEPS_DRAINED)
    watcher = Srun(address=_shown(record.host) or "", port=record.port, protocol_version=context.version)
    return for_jobs(WatchSteps(now_s=context.now_s, job_id=record.step_id.job_id, watcher=watcher))


def _interactive(asked: StepSpec, job: Job) -> StepSpec:
    """The shell of salloc: one task on the job's first node, whatever srun has made of the job's variables."""
    return StepSpec(
        asked.srun, "interactive", required_nodes=job.batch_host, whole_nodes=True, overlap=True, external=True,
        interactive=True, container=asked.container, submit_line=asked.submit_line,
    )  # fmt: skip


def _job_of(record: wire.StepCreateRequest, cluster: Cluster, version: int) -> Job | None:
    """The job that is meant, which from 23.02 on may be named as the task of an array."""
    job_id, task_id = record.step_id.job_id, record.array_task_id
    if version >= Version.V23_02 and task_id != NO_VAL and (task_id or job_id in cluster.arrays):
        jobs = (cluster.jobs[each] for each in cluster.arrays.get(job_id, ()))
        return next((job for job in jobs if job.array is not None and job.array.task_id == task_id), None)
    return cluster.jobs.get(job_id)


def _too_new(record: wire.StepCreateRequest, job: Job, context: Context) -> str | None:
    """Why this srun cannot reach enough nodes of the job. Nor could it end its step, which would keep its CPUs."""
    old = {
        name: facts.protocol_version
        for name in job.node_names
        if (node := context.cluster.nodes.get(name)) and (facts := node.facts) and not facts.is_flurm
        if 0 < facts.protocol_version < versions.spoken_by(context.version, facts.protocol_version)
    }
    if not old or len(job.node_names) - len(old) >= _given(record.min_nodes, 1):
        return None
    ours, theirs = versions.name(context.version), versions.name(min(old.values()))
    return f"srun {ours} is too new for slurmd {theirs} on {fold([*old])}; use an older srun"


def _beyond_limits(record: wire.StepCreateRequest, job: Job, context: Context) -> Refusal | None:
    """Why a step is refused of which the site wants no more (MaxStepCount), or not so many tasks (MaxTasksPerNode)."""
    config = context.config
    nodes = min(_given(record.max_nodes, _given(record.min_nodes, 1)), len(job.node_names))
    if _given(record.num_tasks, 1) > config.max_tasks_per_node * max(1, nodes):
        return Refusal.BAD_TASK_COUNT
    made = context.cluster.steps.get(job.id, NO_STEPS).next_id
    return Refusal.STEP_LIMIT if made >= config.max_step_count else None


def _not_built(record: wire.StepCreateRequest, job: Job, context: Context) -> Refusal | None:
    """Why a step that asks for what FLURM cannot give yet is refused; None where it can."""
    if context.cluster.machine_version < 2 or signer_for(job.node_names, context) is None:
        return Refusal.NOT_SUPPORTED
    if any(len(text) > _SHOWN for text in _of_gres(record, context.version).values()):
        return Refusal.INVALID_GRES
    return Refusal.NOT_SUPPORTED if record.launch_params.has_argv != bool(record.flags & StepFlag.ASYNC) else None


def _unbuilt_option(record: wire.StepCreateRequest, job: Job) -> str | None:
    if step_ids.part_in(record.step_id) is not None:
        if record.flags & (StepFlag.ASYNC | StepFlag.INTERACTIVE):
            return "`srun a : b` with --async or --interactive"
    elif (record.step_id.step_id != NO_VAL or record.step_het_grps) and not job.parts:
        return "--het-group in a job that is not heterogeneous"
    if record.container_id:
        return "--container-id"
    return "--resv-ports" if record.resv_port_cnt != NO_VAL16 else None


def _wants_no_gres(record: wire.StepCreateRequest) -> bool:
    """--gres=none, beside which srun sends whatever its job's variables say of cards."""
    return bool(_NONE.search(record.tres_per_node or ""))


def _of_gres(record: wire.StepCreateRequest, version: int) -> dict[str, Any]:
    """The texts that speak of generic resources."""
    if _wants_no_gres(record):
        return {"tres_per_node": "none"}
    texts = {name: getattr(record, name.replace("job", "step")) or "" for name in asks.TEXTS}
    said = {name: text for name, text in texts.items() if "gres" in text or "none" in text.lower()}
    names_cards = _given(record.ntasks_per_tres, 0) or any(name.startswith("tres_per") for name in said)
    if version < Version.V23_02 and not names_cards:
        said.pop("cpus_per_tres", None)  # that srun sends its job's also beside a -c that is to take its place
    return said


def _cpus_of_tasks(record: wire.StepCreateRequest, version: int) -> int:
    """What its tasks want, each as much as the others. For --cpus-per-gpu a newer srun sends the sum over all cards,
    which need not lie on the nodes as the tasks do: those CPUs come with the cards."""
    said = _of_gres(record, version)
    if version >= Version.V23_02 and "cpus_per_tres" in said and "tres_per_task" not in said:
        return min(_given(record.cpu_count, 1), _given(record.num_tasks, 1))
    return _given(record.cpu_count, 1)


def _spec(record: wire.StepCreateRequest, context: Context) -> StepSpec:
    external = bool(record.flags & StepFlag.EXT_LAUNCHER)
    flags, memory = record.flags, record.pn_min_memory if record.pn_min_memory != NO_VAL64 else 0
    amount = memory & ~MEM_PER_CPU
    return StepSpec(
        srun=Srun(_shown(record.host), record.srun_pid, context.peer[0], record.port, context.version),
        name=_shown(record.name),
        num_tasks=_given(record.num_tasks, 1),
        cpus=_cpus_of_tasks(record, context.version),
        min_nodes=_given(record.min_nodes, 1),
        max_nodes=_given(record.max_nodes, _given(record.min_nodes, 1)),
        required_nodes=record.node_list,
        excluded_nodes=record.exc_nodes,
        features=record.features,
        first_node=None if record.relative in (NO_VAL16, _INFINITE16) else record.relative,
        whole_nodes=external or bool(flags & StepFlag.WHOLE),
        overlap=external or bool(flags & StepFlag.OVERLAP_FORCE) or not flags & StepFlag.EXCLUSIVE,
        external=external,
        threads_per_core=_given(record.threads_per_core, 0) or None,
        tasks_per_core=_given(record.ntasks_per_core, 0) or None,
        overcommit=bool(flags & StepFlag.OVERCOMMIT),
        memory_per_node_mib=amount if amount and not (memory & MEM_PER_CPU or external) else None,
        memory_per_cpu_mib=amount if amount and memory & MEM_PER_CPU and not external else None,
        distribution=record.task_dist,
        plane_size=_given(record.plane_size, 0),
        immediate=bool(record.immediate),
        outlives_nodes=bool(flags & StepFlag.NO_KILL),
        time_limit_min=_limit(record.time_limit),
        network=_shown(record.network),
        container=_shown(record.container),
        submit_line=_shown(record.submit_line),
        cpu_freq_min=None if record.cpu_freq_min == NO_VAL else record.cpu_freq_min,
        cpu_freq_max=None if record.cpu_freq_max == NO_VAL else record.cpu_freq_max,
        cpu_freq_governor=None if record.cpu_freq_gov == NO_VAL else record.cpu_freq_gov,
        ntasks_per_tres=None if _wants_no_gres(record) else _given(record.ntasks_per_tres, 0) or None,
        **({} if external else _of_gres(record, context.version)),
    )


def _limit(minutes: int) -> int | None:
    return None if minutes in (0, NO_VAL, UNLIMITED) else minutes


def _given(value: int, otherwise: int) -> int:
    return otherwise if value in (0, NO_VAL, NO_VAL16, _INFINITE16) else value


def _shown(text: str | None) -> str | None:
    return text if text is None else text[:_SHOWN]


def update(record: wire.StepUpdate, context: Context) -> Mapped:
    """REQUEST_UPDATE_JOB_STEP: another time limit for a step, or for all of a job."""
    job_id, step_id = record.job_id, record.step_id
    if not job_id:
        job_id, step_id = record.step.job_id, step_ids.from_wire(record.step)
    if job_id not in context.cluster.jobs:
        return Rejected(Refusal.INVALID_JOB_ID)
    return for_jobs(
        UpdateStep(
            now_s=context.now_s, user_id=context.uid, job_id=job_id, time_limit_min=_limit(record.time_limit),
            step_id=None if number_of(step_id) == NO_VAL else step_id,
        )
    )  # fmt: skip


def created(reply: StepCreated, context: Context, asked: Record | None = None) -> Answer:
    """What srun launches its step with: where its tasks run, and the credential that proves it to the nodes."""
    if isinstance(asked, wire.StepCreateRequest) and asked.flags & StepFlag.ASYNC:
        own = wire.StepId(asked.step_id.sluid, reply.job_id, reply.step_id, NO_VAL)
        return MessageType.RESPONSE_JOB_STEP_CREATE, wire.StepCreateResponse(step_id=own)
    cluster, version = context.cluster, context.version
    job, steps = cluster.jobs.get(reply.job_id), cluster.steps.get(reply.job_id, NO_STEPS)
    step = steps.find(reply.step_id)
    signer = signer_for((share.node for share in step.shares), context) if step is not None else None
    if job is None or step is None or signer is None:  # it has ended before its srun heard of its beginning
        return number(Errno.ESLURM_INVALID_JOB_ID)
    layout = layout_of(cluster, step, version)
    body = with_identity_told(step_credential(job, step, cluster, context.now_s, version=version), context.config)
    return MessageType.RESPONSE_JOB_STEP_CREATE, wire.StepCreateResponse(
        def_cpu_bind_type=usual_binding(job, cluster, context.config),
        job_id=job.id,
        job_step_id=body.step_id.step_id,
        step_id=body.step_id,
        step_layout=layout,
        slurm_cred=launch_credential(body, version, signer, context.now_s),
        has_cred=True,
        state=JobState.RUNNING,
        select_jobinfo=plugin_of_slurmd(context.config),
        switch_step=wire.SwitchStepinfo(plugin_id=_NO_SWITCH if version <= Version.V23_02 else 0),
        use_protocol_ver=layout.start_protocol_ver,
    )
