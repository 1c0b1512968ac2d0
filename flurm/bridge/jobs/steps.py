"""Handlers for job steps: creation with a launch credential, updates, and waiting for completion."""

import re
from typing import Any

from flurm.bridge import unsupported
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.bridge.info.steps import build_step_layout
from flurm.bridge.jobs import tres_per_task
from flurm.bridge.jobs.cpu_bind import default_cpu_bind
from flurm.bridge.jobs.job_desc import MAX_PATH_LEN
from flurm.bridge.jobs.submission import MAX_SCRIPT_BYTES
from flurm.bridge.nodes import step_launch
from flurm.bridge.nodes.credentials import step_credential
from flurm.bridge.nodes.identities import with_launch_identity
from flurm.bridge.nodes.signers import signer_for
from flurm.bridge.replies import rc_response
from flurm.config.select_types import slurmd_select_plugin
from flurm.core.commands import CreateStep, UpdateStep, WatchSteps
from flurm.core.effects import Rejected, StepCreated
from flurm.core.jobs import task_licenses
from flurm.core.jobs.budget import SCHEDULING_BUDGET
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.steps import NO_STEPS, Srun, StepSpec, step_number_of
from flurm.core.select import gres_request
from flurm.core.select.node_names import NodeListError, expand, expansion_work, has_unknown_nodes
from flurm.core.steps.distribution import ARBITRARY, distribution_method
from flurm.core.steps.ports import format_ports
from flurm.slurm import step_ids
from protocol import messages as wire
from protocol import versions
from protocol.constants import MEM_PER_CPU, NO_VAL, NO_VAL16, NO_VAL64, MessageType, StepFlag
from protocol.credential import sign_launch_credential
from protocol.errno import Errno
from protocol.hostlist import fold
from protocol.schema import Record
from protocol.tls_streams import split_pin
from protocol.versions import Version

_INFINITE16 = 0xFFFF
_NO_SWITCH = 100
_MAX_DISPLAY_LEN = 1024
"""The length to which display-only strings are truncated."""
_MAX_NODE_LIST_LEN = 128 * 1024
_GRES_NONE = re.compile(r"(^|,)(gres[:/])?none(,|$)", re.IGNORECASE)


def create(record: wire.StepCreateRequest, context: Context) -> Action:
    """Handle REQUEST_JOB_STEP_CREATE (`srun` within a job)."""
    job = _find_job(record, context.cluster, context.version)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if _exceeds_budget(record):
        return Rejected(Refusal.PATHNAME_TOO_LONG)
    if malformed := _check_tres_per_task(record, job, context):
        return malformed
    _reconcile_node_list(record, job)
    if record.num_tasks == record.cpu_count == NO_VAL:
        _derive_task_count(record, job, context.cluster)
    if message := _check_srun_version(record, job, context):
        return Rejected(Refusal.NOT_SUPPORTED, message)
    refusal = _check_step_limits(record, job, context) or _check_step_supported(record, job, context)
    if refusal is not None:
        return Rejected(refusal)
    if context.version < Version.V26_05 and has_unknown_nodes(context.cluster, record.exc_nodes):
        return Rejected(Refusal.INVALID_NODE_NAME)
    if option := _unsupported_option(record, job):
        return unsupported.reject_option(option)
    if isinstance(spec := _with_ports(_build_step_spec(record, context), record, context), Rejected):
        return spec
    if spec.overlap and _repeats_default_memory(spec, job, context):
        spec = spec.with_(memory_per_cpu_mib=None)
    if record.flags & StepFlag.INTERACTIVE:
        spec = _interactive_spec(spec, job)
    component = step_ids.het_component_of(record.step_id)
    command = CreateStep(now_s=context.now_s, user_id=context.uid, job_id=job.id, spec=spec, component=component)
    if record.step_id.step_id != NO_VAL:
        command = command.with_(step_id=record.step_id.step_id)
    return (
        _build_async_step(command, record, job, context) if record.flags & StepFlag.ASYNC else to_job_manager(command)
    )


def _with_ports(spec: StepSpec, record: wire.StepCreateRequest, context: Context) -> StepSpec | Rejected:
    """Add the ports to reserve. As in Slurm, MpiParams=ports= gives a step ports unless it asks for zero."""
    config, count = context.config, _value_or(record.resv_port_cnt, 0)
    if not record.resv_port_cnt or spec.external:
        return spec
    if config.mpi_ports is None:
        return Rejected(Refusal.PORTS_INVALID) if count else spec
    return spec.with_(port_range=config.mpi_ports, port_count=count)


def _exceeds_budget(record: wire.StepCreateRequest) -> bool:
    """Return whether a step's constraint, TRES or node lists cost the state machine too much to evaluate."""
    if len(record.tres_per_task or "") > MAX_PATH_LEN:
        return True
    lists = record.node_list, record.exc_nodes
    if len(record.features or "") > MAX_PATH_LEN or any(len(text or "") > _MAX_NODE_LIST_LEN for text in lists):
        return True
    return sum(map(expansion_work, lists)) > SCHEDULING_BUDGET


def _check_tres_per_task(record: wire.StepCreateRequest, job: Job, context: Context) -> Rejected | None:
    """Reject a malformed --tres-per-task. With --gres=none, only its licenses are checked."""
    if not record.tres_per_task or record.flags & StepFlag.EXT_LAUNCHER:
        return None
    refusal = tres_per_task.check_step_licenses(record.tres_per_task, job.spec, context)
    return refusal if refusal or _is_gres_none(record) else tres_per_task.check_syntax(record.tres_per_task)


def _reconcile_node_list(record: wire.StepCreateRequest, job: Job) -> None:
    """Make a step's node list and node count consistent, in place."""
    if not record.node_list:
        return
    try:
        required = set(expand(record.node_list))
    except NodeListError:
        return
    # A per-task node list fixes the count. srun may also request all the job's nodes, and the rest would get no tasks.
    if distribution_method(record.task_dist) == ARBITRARY:
        record.min_nodes = record.max_nodes = len(required)
    elif len(required) > _value_or(record.max_nodes, UNLIMITED):
        # With more nodes listed than allowed (-w n[1-8] -N2), any listed node of the job will do.
        others = fold([name for name in job.node_names if name not in required])
        record.node_list, record.exc_nodes = None, ",".join(filter(None, (record.exc_nodes, others))) or None


def _derive_task_count(record: wire.StepCreateRequest, job: Job, cluster: Cluster) -> None:
    """Set the task count to as many tasks as the step's nodes have CPUs for, in place.

    A newer srun with -c but without -n leaves this to the controller.
    """
    match = re.search(r"\bcpu[:=]([1-9][0-9]{0,4})", record.tres_per_task or "")
    per_task, threads = int(match[1]) if match else 1, _value_or(record.threads_per_core, NO_VAL16)
    try:
        required, excluded = (set(expand(text or "")) for text in (record.node_list, record.exc_nodes))
    except NodeListError:
        return
    shares = [(cluster.node_order[e.node], e) for e in job.allocation.shares] if job.allocation else []
    shares = sorted((pair for pair in shares if pair[0] not in excluded), key=lambda pair: pair[0] not in required)
    shares = shares[: _value_or(record.min_nodes, 1)]
    cpus = [min(e.cpus_for_tasks or e.held.cpus, e.cores.bit_count() * threads) for _, e in shares]
    record.num_tasks = sum(max(1, count // per_task) for count in cpus)
    record.cpu_count = record.num_tasks * per_task


def _build_async_step(command: CreateStep, record: wire.StepCreateRequest, job: Job, context: Context) -> Action:
    """Add the launch data of `srun --async` to a step command, or return a rejection."""
    if not context.owns(job):
        return Rejected(Refusal.ACCESS_DENIED)
    nodes = (context.cluster.nodes.get(name) for name in job.node_names)
    if command.spec.interactive or not all(node and step_launch.supports_async_steps(node) for node in nodes):
        return Rejected(Refusal.NOT_SUPPORTED)
    launch_blobs, lists = step_launch.encode_launch_blobs(record), (record.node_list, record.exc_nodes, record.features)
    # The lists stay in the replicated state while the step is queued.
    if sum(map(len, launch_blobs)) > MAX_SCRIPT_BYTES or any(len(text or "") > MAX_PATH_LEN for text in lists):
        return Rejected(Refusal.PATHNAME_TOO_LONG)
    digests, new_blobs = context.prepare_blobs(launch_blobs)
    return to_job_manager(command.with_(spec=command.spec.with_(launch_digests=tuple(digests)), blobs=new_blobs))


def subscribe_drained(record: wire.StepsDrainedSub, context: Context) -> Action:
    """Handle REQUEST_STEPS_DRAINED_SUBSCRIBE (`swait`), as forwarded by the job's first node."""
    if record.step_id.job_id not in context.cluster.steps:
        return Rejected(Refusal.STEPS_DRAINED)
    watcher = Srun(address=_truncate(record.host) or "", port=record.port, protocol_version=context.version)
    return to_job_manager(WatchSteps(now_s=context.now_s, job_id=record.step_id.job_id, watcher=watcher))


def _interactive_spec(requested: StepSpec, job: Job) -> StepSpec:
    """Return the spec of salloc's shell: one task on the job's first node, whatever size srun requests."""
    return StepSpec(
        requested.srun, "interactive", required_nodes=job.batch_host, whole_nodes=True, overlap=True, external=True,
        interactive=True, container=requested.container, submit_line=requested.submit_line,
    )  # fmt: skip


def _find_job(record: wire.StepCreateRequest, cluster: Cluster, version: int) -> Job | None:
    """Return the job of a step request, or None. From 23.02 on, it may be given as an array task."""
    job_id, task_id = record.step_id.job_id, record.array_task_id
    if version >= Version.V23_02 and task_id != NO_VAL and (task_id or job_id in cluster.arrays):
        jobs = (cluster.jobs[record_id] for record_id in cluster.arrays.get(job_id, ()))
        return next((job for job in jobs if job.array is not None and job.array.task_id == task_id), None)
    return cluster.jobs.get(job_id)


def _check_srun_version(record: wire.StepCreateRequest, job: Job, context: Context) -> str | None:
    """Return an error message if srun is too new to reach enough of the job's nodes, otherwise None.

    Such an srun could not end its step either, so the step would keep its CPUs.
    """
    too_old = {
        name: facts.protocol_version
        for name in job.node_names
        if (node := context.cluster.nodes.get(name)) and (facts := node.facts) and not facts.is_flurm
        if 0 < facts.protocol_version < versions.spoken_by(context.version, facts.protocol_version)
    }
    if not too_old or len(job.node_names) - len(too_old) >= _value_or(record.min_nodes, 1):
        return None
    srun_name, slurmd_name = versions.name(context.version), versions.name(min(too_old.values()))
    return f"srun {srun_name} is too new for slurmd {slurmd_name} on {fold([*too_old])}; use an older srun"


def _check_step_limits(record: wire.StepCreateRequest, job: Job, context: Context) -> Refusal | None:
    """Return the error if a step exceeds MaxStepCount or MaxTasksPerNode, otherwise None."""
    config = context.config
    nodes = min(_value_or(record.max_nodes, _value_or(record.min_nodes, 1)), len(job.node_names))
    if _value_or(record.num_tasks, 1) > config.max_tasks_per_node * max(1, nodes):
        return Refusal.BAD_TASK_COUNT
    step_count = context.cluster.steps.get(job.id, NO_STEPS).next_id
    return Refusal.STEP_LIMIT if step_count >= config.max_step_count else None


def _check_step_supported(record: wire.StepCreateRequest, job: Job, context: Context) -> Refusal | None:
    """Return the error if FLURM cannot run the requested step, otherwise None."""
    if signer_for(job.node_names, context) is None:
        return Refusal.NOT_SUPPORTED
    if any(len(text) > _MAX_DISPLAY_LEN for text in _gres_fields(record, context.version).values()):
        return Refusal.INVALID_GRES
    return Refusal.NOT_SUPPORTED if record.launch_params.has_argv != bool(record.flags & StepFlag.ASYNC) else None


def _unsupported_option(record: wire.StepCreateRequest, job: Job) -> str | None:
    """Return a description of an unsupported srun option in a step request, or None if it has none."""
    if step_ids.het_component_of(record.step_id) is not None:
        if record.flags & (StepFlag.ASYNC | StepFlag.INTERACTIVE):
            return "`srun a : b` with --async or --interactive"
    elif (record.step_id.step_id != NO_VAL or record.step_het_grps) and not job.het_components:
        return "--het-group in a job that is not heterogeneous"
    return "--container-id" if record.container_id else None


def _is_gres_none(record: wire.StepCreateRequest) -> bool:
    """Return whether the step has --gres=none. srun still sends the job's GPU options with it."""
    return bool(_GRES_NONE.search(record.tres_per_node or ""))


def _gres_fields(record: wire.StepCreateRequest, version: int) -> dict[str, Any]:
    """Return the step's TRES strings that concern GRES, by field name."""
    if _is_gres_none(record):
        return {"tres_per_node": "none"}
    texts = {name: getattr(record, name.replace("job", "step")) or "" for name in gres_request.TRES_FIELDS}
    # Licenses belong to the job, and a name such as `postgres` must not count as a GRES request.
    items = texts["tres_per_task"].split(",")
    texts["tres_per_task"] = ",".join(item for item in items if not item.startswith(task_licenses.PREFIXES))
    requested = {name: text for name, text in texts.items() if "gres" in text or "none" in text.lower()}
    has_devices = _value_or(record.ntasks_per_tres, 0) or any(name.startswith("tres_per") for name in requested)
    if version < Version.V23_02 and not has_devices:
        requested.pop("cpus_per_tres", None)  # This srun sends the job's value even if -c should override it.
    return requested


def _repeats_default_memory(spec: StepSpec, job: Job, context: Context) -> bool:
    """Return whether a step's memory is only its job's default, which srun reads from SLURM_MEM_PER_CPU.

    Without a slurm.conf, a cluster can have such a default although nobody set one. It must not keep a step with
    --overlap from running beside another. A site's DefMemPerCPU does that, as in Slurm.
    """
    is_default = job.spec.memory_is_default and spec.memory_per_cpu_mib == job.spec.memory_per_cpu_mib
    return is_default and context.config.slurm_conf is None


def _task_cpu_count(record: wire.StepCreateRequest, version: int) -> int:
    """Return the total number of CPUs to divide evenly among the step's tasks.

    For --cpus-per-gpu, a newer srun sends the sum over all GPUs. These may be distributed differently from the tasks,
    so their CPUs are allocated with the GPUs instead.
    """
    requested = _gres_fields(record, version)
    if version >= Version.V23_02 and "cpus_per_tres" in requested and "tres_per_task" not in requested:
        return min(_value_or(record.cpu_count, 1), _value_or(record.num_tasks, 1))
    return _value_or(record.cpu_count, 1)


def _build_step_spec(record: wire.StepCreateRequest, context: Context) -> StepSpec:
    """Convert srun's step creation request to the stored step specification, filling in defaults."""
    external = bool(record.flags & StepFlag.EXT_LAUNCHER)
    flags, memory = record.flags, record.pn_min_memory if record.pn_min_memory != NO_VAL64 else 0
    amount = memory & ~MEM_PER_CPU
    host, pin = split_pin(record.host)
    return StepSpec(
        srun=Srun(_truncate(host), record.srun_pid, context.peer[0], record.port, context.version, pin),
        name=_truncate(record.name),
        num_tasks=_value_or(record.num_tasks, 1),
        cpus=_task_cpu_count(record, context.version),
        min_nodes=_value_or(record.min_nodes, 1),
        max_nodes=_value_or(record.max_nodes, _value_or(record.min_nodes, 1)),
        required_nodes=record.node_list,
        excluded_nodes=record.exc_nodes,
        features=record.features,
        first_node=None if record.relative in (NO_VAL16, _INFINITE16) else record.relative,
        whole_nodes=external or bool(flags & StepFlag.WHOLE),
        overlap=external or bool(flags & StepFlag.OVERLAP_FORCE) or not flags & StepFlag.EXCLUSIVE,
        external=external,
        threads_per_core=_value_or(record.threads_per_core, 0) or None,
        tasks_per_core=_value_or(record.ntasks_per_core, 0) or None,
        overcommit=bool(flags & StepFlag.OVERCOMMIT),
        memory_per_node_mib=amount if amount and not (memory & MEM_PER_CPU or external) else None,
        memory_per_cpu_mib=amount if amount and memory & MEM_PER_CPU and not external else None,
        distribution=record.task_dist,
        plane_size=_value_or(record.plane_size, 0),
        immediate=bool(record.immediate),
        outlives_nodes=bool(flags & StepFlag.NO_KILL),
        time_limit_min=_time_limit_or_none(record.time_limit),
        network=_truncate(record.network),
        container=_truncate(record.container),
        submit_line=_truncate(record.submit_line),
        cpu_freq_min=None if record.cpu_freq_min == NO_VAL else record.cpu_freq_min,
        cpu_freq_max=None if record.cpu_freq_max == NO_VAL else record.cpu_freq_max,
        cpu_freq_governor=None if record.cpu_freq_gov == NO_VAL else record.cpu_freq_gov,
        ntasks_per_tres=None if _is_gres_none(record) else _value_or(record.ntasks_per_tres, 0) or None,
        **({} if external else _gres_fields(record, context.version)),
    )


def _time_limit_or_none(minutes: int) -> int | None:
    """Return a step's time limit, or None if it is 0, NO_VAL or unlimited."""
    return None if minutes in (0, NO_VAL, UNLIMITED) else minutes


def _value_or(value: int, default: int) -> int:
    """Return `value`, or `default` if it is 0 or one of the wire's markers for an unset value."""
    return default if value in (0, NO_VAL, NO_VAL16, _INFINITE16) else value


def _truncate(text: str | None) -> str | None:
    """Cut a string from a step request to the maximum length stored for display. None stays None."""
    return text if text is None else text[:_MAX_DISPLAY_LEN]


def update(record: wire.StepUpdate, context: Context) -> Action:
    """Handle REQUEST_UPDATE_JOB_STEP: change the time limit of one step or of all steps of a job."""
    job_id, step_id = record.job_id, record.step_id
    if not job_id:
        job_id, step_id = record.step.job_id, step_ids.from_wire(record.step)
    if job_id not in context.cluster.jobs:
        return Rejected(Refusal.INVALID_JOB_ID)
    return to_job_manager(
        UpdateStep(
            now_s=context.now_s, user_id=context.uid, job_id=job_id,
            time_limit_min=_time_limit_or_none(record.time_limit),
            step_id=None if step_number_of(step_id) == NO_VAL else step_id,
        )
    )  # fmt: skip


def build_create_response(reply: StepCreated, context: Context, request: Record | None = None) -> RpcResponse:
    """Build srun's response for a new step, with the task layout and the signed launch credential."""
    if isinstance(request, wire.StepCreateRequest) and request.flags & StepFlag.ASYNC:
        wire_id = wire.StepId(request.step_id.sluid, reply.job_id, reply.step_id, NO_VAL)
        return MessageType.RESPONSE_JOB_STEP_CREATE, wire.StepCreateResponse(step_id=wire_id)
    cluster, version = context.cluster, context.version
    job, steps = cluster.jobs.get(reply.job_id), cluster.steps.get(reply.job_id, NO_STEPS)
    step = steps.find(reply.step_id)
    signer = signer_for((share.node for share in step.shares), context) if step is not None else None
    if job is None or step is None or signer is None:  # The step ended before srun got the response.
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    layout = build_step_layout(cluster, step, version)
    body = with_launch_identity(
        step_credential(job, step, cluster, context.now_s, version=version), job.spec, context.config
    )
    return MessageType.RESPONSE_JOB_STEP_CREATE, wire.StepCreateResponse(
        def_cpu_bind_type=default_cpu_bind(job, cluster, context.config),
        job_id=job.id,
        job_step_id=body.step_id.step_id,
        step_id=body.step_id,
        resv_ports=format_ports(step.ports),
        step_layout=layout,
        slurm_cred=sign_launch_credential(body, version, signer, context.now_s),
        has_cred=True,
        state=JobState.RUNNING,
        select_jobinfo=slurmd_select_plugin(context.config),
        switch_step=wire.SwitchStepinfo(plugin_id=_NO_SWITCH if version <= Version.V23_02 else 0),
        use_protocol_ver=layout.start_protocol_ver,
    )
