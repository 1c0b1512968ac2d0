"""Step creation: building the request from srun's options, and retrying until resources are free."""

import os
import re
import socket
import time
from collections.abc import Collection, Sequence

import protocol.messages.interactive as wire
from flurm.client import caller
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_fields.task_layout import NO_PACK, is_arbitrary
from flurm.client.sbatch.request import Options
from flurm.client.steps.allocation import OUTAGE_TIMEOUT_S, TERMINATING_SIGNALS, cpus_per_node
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.job_options import int_option
from flurm.client.steps.step_ids import make_step_id
from protocol.constants import NO_VAL, NO_VAL16, NO_VAL64, JobFlag, MessageType, StepFlag, TaskDistribution
from protocol.errno import Errno
from protocol.hostlist import difference, expand, fold
from protocol.tls_streams import with_pin

RETRY_DELAY_S = 60.0
_BUSY_ERRORS = (Errno.ESLURM_NODES_BUSY, Errno.ESLURM_PROLOG_RUNNING, Errno.ESLURM_DISABLED, Errno.ESLURM_PORTS_BUSY)
_FLAGS = {
    "overlap": StepFlag.OVERLAP_FORCE,
    "overcommit": StepFlag.OVERCOMMIT,
    "no_kill": StepFlag.NO_KILL,
    "external_launcher": StepFlag.EXT_LAUNCHER,
    "interactive": StepFlag.INTERACTIVE,
}
_FIELDS_FROM_JOB = (
    "name", "container", "submit_line", "network", "plane_size", "threads_per_core", "ntasks_per_core",
    "ntasks_per_tres", "cpu_freq_min", "cpu_freq_max", "cpu_freq_gov", "cpus_per_tres", "mem_per_tres", "tres_per_node",
    "tres_per_socket", "tres_per_task",
)  # fmt: skip
"""Fields that have the same name in a step request and a job description."""


def fit_to_allocation(
    alloc: wire.Allocation,
    options: Options,
    cli_options: Collection[str],
    log: CommandLog,
    *,
    is_component: bool = False,
    pack_nodes: bool = False,
) -> Options:
    """Return a step's options with node and task counts fitted to an existing allocation.

    Without -N, the step gets SLURM_JOB_NUM_NODES nodes, which a script may lower, or else all available nodes. Nodes in
    --nodelist count towards that number. The step gets only those nodes if the variable is unset, or if it
    `is_component` of a step whose other components need nodes of the same job. `pack_nodes` means that the site uses
    CR_Pack_Nodes.
    """
    fitted = dict(options)
    if "interactive" in options:
        return fitted | {"nodes": "1", "ntasks": "1"}
    tasks, per_node = int_option(options, "ntasks", log), int_option(options, "ntasks_per_node", log)
    _check_whole_option(options, log)
    allowed = len(difference(alloc.node_list, options.get("exclude"))) - (int_option(options, "relative", log) or 0)
    if "nodes" not in cli_options:
        fitted["nodes"] = _default_node_count(
            options, allowed, tasks, per_node, is_component=is_component, pack_nodes=pack_nodes
        )
    elif not (tasks or is_component):
        fitted["nodes"] = _resolve_node_range(options["nodes"], allowed)
    min_nodes = (fitted["nodes"] or "").partition("-")[0]
    if min_nodes.isdecimal() and int(min_nodes) > alloc.node_cnt:
        raise log.make_error(f"Only allocated {alloc.node_cnt} nodes asked for {min_nodes}")
    if tasks and per_node and min_nodes.isdecimal() and tasks > per_node * int(min_nodes):
        if _overrides_task_count(alloc, options, cli_options, log, tasks=tasks, nodes=int(min_nodes)):
            return fitted | {"ntasks": str(per_node * int(min_nodes))}  # Override the job's task count, as in 26.05.
        log.info(
            f"Warning: can't honor --ntasks-per-node set to {per_node} which doesn't match the requested tasks {tasks} "
            f"with the number of requested nodes {min_nodes}. Ignoring --ntasks-per-node."
        )
        del fitted["ntasks_per_node"]
    if is_arbitrary(options):
        del fitted["nodes"]
        if "ntasks" not in cli_options:  # The node list overrides the job's task count.
            fitted.pop("ntasks", None)
    return fitted


def _check_whole_option(options: Options, log: CommandLog) -> None:
    """Raise CommandError if --whole is combined with an option that contradicts it."""
    if "whole" in options and (other := next((name for name in ("exact", "exclusive") if name in options), None)):
        raise log.make_error(f"--whole and --{other} are mutually exclusive")


def _default_node_count(
    options: Options, allowed: int, tasks: int | None, per_node: int | None, *, is_component: bool, pack_nodes: bool
) -> str:
    """Return the node count or range of a step without -N that may use `allowed` nodes."""
    num_named, inherited = len(set(expand(options.get("nodelist")))), options.get("nodes") or ""
    num_inherited = min(int(inherited), allowed) if inherited.isdecimal() and not is_component else 0
    nodes = max(num_named, num_inherited) or max(1, allowed)
    is_packed = tasks and "nodelist" not in options and _is_packed(options, pack_nodes=pack_nodes and not is_component)
    return f"{'1-' if is_packed and not per_node else ''}{min(nodes, tasks or nodes)}"


def _resolve_node_range(nodes: str | None, allowed: int) -> str | None:
    """Replace a `min-max` node range with its count closest to `allowed`. Return any other value unchanged."""
    if not (bounds := re.fullmatch(r"([0-9]{1,9})-([0-9]{1,9})", nodes or "")):
        return nodes
    low, high = map(int, bounds.groups())
    return str(max(low, min(high, allowed))) if low < high else nodes


def _overrides_task_count(
    alloc: wire.Allocation, options: Options, cli_options: Collection[str], log: CommandLog, *, tasks: int, nodes: int
) -> bool:
    """Return whether -N and --ntasks-per-node take precedence over the larger task count `tasks`."""
    per_task = 0 if "overcommit" in options else int_option(options, "cpus_per_task", log) or 0
    cannot_fit = tasks * per_task > sum(sorted(cpus_per_node(alloc), reverse=True)[:nodes])
    return "ntasks" not in cli_options and "nodes" in cli_options and ("ntasks_per_node" in cli_options or cannot_fit)


def _is_packed(options: Options, *, pack_nodes: bool) -> bool:
    """Return whether the step fills each node before the next. CR_Pack_Nodes affects only `block`."""
    method, _, packing = (options.get("distribution") or "").lower().partition(",")
    return packing == "pack" or (pack_nodes and not packing and method.partition(":")[0] in ("", "*", "block"))


def _default_task_count(alloc: wire.Allocation, nodes: int, options: Options, log: CommandLog) -> int:
    """Return the task count of a step without -n, which is normally one per node.

    With -c it is as many as fit, provided that the job already exists, has whole nodes, or has a --mincpus larger than
    one task needs.
    """
    per_task = int_option(options, "cpus_per_task", log)
    is_whole = "exclusive" in options and not options["exclusive"]
    if not (per_task and ("jobid" in options or is_whole or (int_option(options, "mincpus", log) or 0) > per_task)):
        return nodes
    required, excluded = (set(expand(options.get(name))) for name in ("nodelist", "exclude"))
    pairs = [*zip(expand(alloc.node_list), cpus_per_node(alloc), strict=False)][
        int_option(options, "relative", log) or 0 :
    ]
    pairs = sorted((pair for pair in pairs if pair[0] not in excluded), key=lambda pair: pair[0] not in required)
    return max(nodes, sum(max(1, cpus // per_task) for _, cpus in pairs[:nodes]))


def build_request(
    job: wire.JobDescription, alloc: wire.Allocation, options: Options, log: CommandLog
) -> wire.StepCreateRequest:
    """Build the step creation request for `job`. In a job created for it, the step uses all nodes."""
    is_new_job = "jobid" not in options
    nodes = (
        alloc.node_cnt if is_new_job else len(set(expand(job.req_nodes))) if is_arbitrary(options) else job.min_nodes
    )
    per_node, relative = int_option(options, "ntasks_per_node", log), int_option(options, "relative", log)
    tasks = job.num_tasks
    if "external_launcher" in options:
        tasks = nodes
    elif tasks == NO_VAL:
        tasks = nodes * per_node if per_node else _default_task_count(alloc, nodes, options, log)
    elif options.get("gpus_per_task") and not (is_new_job or per_node or job.bitflags & JobFlag.NTASKS_SET):
        # GPUs imply a job's task count, not a step's.
        tasks = min(tasks, _default_task_count(alloc, nodes, options, log))
    request = wire.StepCreateRequest(
        step_id=make_step_id(alloc.job_id),
        array_task_id=NO_VAL,
        user_id=os.getuid(),
        min_nodes=nodes,
        max_nodes=nodes,
        num_tasks=tasks,
        cpu_count=0 if "overcommit" in options else tasks * (int_option(options, "cpus_per_task", log) or 1),
        pn_min_memory=0 if job.pn_min_memory == NO_VAL64 else job.pn_min_memory,
        task_dist=job.task_dist,
        relative=NO_VAL16 if relative is None else relative,
        resv_port_cnt=_port_count(options, log),
        flags=_step_flags(options),
        host=socket.gethostname(),
        srun_pid=caller.process_id(),
        tres_per_step=job.tres_per_job,
        node_list=job.req_nodes,
        **{name: getattr(job, name) for name in _FIELDS_FROM_JOB},
    )
    if not is_new_job:
        if "license/" in (options.get("tres_per_task") or ""):
            log.info("Warning: ignoring the licenses in --tres-per-task, because only a job can request licenses")
        _apply_step_limits(request, job, alloc, options)
    if request.task_dist == TaskDistribution.UNKNOWN:
        _set_default_distribution(request, per_node)
    return request


def _port_count(options: Options, log: CommandLog) -> int:
    """Return the count of --resv-ports. As in Slurm, the option without a count reserves none."""
    if not options.get("resv_ports"):
        return 0 if "resv_ports" in options else NO_VAL16
    return min(max(int_option(options, "resv_ports", log) or 0, 0), NO_VAL16 - 1)


def _apply_step_limits(
    request: wire.StepCreateRequest, job: wire.JobDescription, alloc: wire.Allocation, options: Options
) -> None:
    """Set the node, time and GRES limits that restrict a step to part of an existing job."""
    if job.max_nodes != NO_VAL:
        request.max_nodes = min(job.max_nodes, alloc.node_cnt)
    request.time_limit = 0 if job.time_limit == NO_VAL else job.time_limit
    request.exc_nodes, request.features = job.exc_nodes, job.features
    if (options.get("gres") or "").lower() == "none":  # By default a step gets all of the job's GRES.
        request.tres_per_node, request.tres_per_step, request.tres_per_task = "none", None, None
    elif options.get("gres") == "":
        request.tres_per_node = request.tres_per_node or "gres:"  # An empty GRES list.


def _set_default_distribution(request: wire.StepCreateRequest, per_node: int | None) -> None:
    """Choose the task distribution when none was requested.

    Tasks that do not fill the nodes to `per_node` are spread evenly even if the site packs nodes, since packing could
    exceed `per_node`.
    """
    if request.num_tasks <= request.min_nodes:
        request.task_dist = int(TaskDistribution.CYCLIC)
    elif per_node and request.num_tasks > (per_node - 1) * request.min_nodes:
        request.task_dist, request.plane_size = int(TaskDistribution.PLANE), per_node
    else:
        request.task_dist = TaskDistribution.BLOCK | (NO_PACK if per_node else 0)


def _step_flags(options: Options) -> int:
    """Return the `StepFlag` bits for srun's options, such as WHOLE, EXCLUSIVE and OVERLAP_FORCE."""
    shares_job = "jobid" in options
    is_exact = "exact" in options or ("cpus_per_task" in options and "overcommit" not in options)
    is_exact |= bool(options.get("cpus_per_gpu")) and _requests_gpus(options) and "whole" not in options
    flags = sum(int(flag) for name, flag in _FLAGS.items() if name in options)
    flags |= StepFlag.EXCLUSIVE if shares_job and "overlap" not in options else 0
    return int(flags | (0 if is_exact or (shares_job and "exclusive" in options) else StepFlag.WHOLE))


def _requests_gpus(options: Options) -> bool:
    """Return whether --gres or a --gpus* option asks for GPUs. `--gres=none` overrides them all."""
    gres = (options.get("gres") or "").lower()
    has_gpu_option = any(map(options.get, ("gpus", "gpus_per_node", "gpus_per_socket", "gpus_per_task")))
    return gres != "none" and (has_gpu_option or "gpu" in re.split("[,:/]", gres))


def next_component_request(
    requests: Sequence[wire.StepCreateRequest], created: Sequence[wire.StepCreateResponse]
) -> wire.StepCreateRequest:
    """Return the request for the next step component, reusing the step ID of those already created.

    Components within one job get distinct indexes and exclude each other's nodes.
    """
    request = requests[len(created)]
    if created:
        request.step_id.step_id = created[0].job_step_id
    if requests[1:] and requests[0].step_id.job_id == requests[1].step_id.job_id:
        request.step_id.step_het_comp, request.step_het_comp_cnt = len(created), len(requests)
        taken = (
            *(item.step_layout.node_list for item in created),
            *(item.node_list for item in requests[len(created) + 1 :]),
        )
        request.exc_nodes = fold({name: None for item in (request.exc_nodes, *taken) for name in expand(item)}) or None
    return request


def create(
    request: wire.StepCreateRequest,
    version: int,
    controller: ControllerClient,
    inbox: Inbox,
    log: CommandLog,
    timeout_s: int | None,
) -> wire.StepCreateResponse:
    """Create the step, retrying for up to `timeout_s` while the job is busy. Raises CommandError."""
    job_id, deadline_s, has_waited = request.step_id.job_id, time.monotonic() + (timeout_s or float("inf")), False
    request.port, request.immediate = 0 if request.flags & StepFlag.ASYNC else inbox.port, int(timeout_s == 1)
    request.host = with_pin(socket.gethostname(), inbox.pin)
    outage_deadline_s, was_busy = time.monotonic() + OUTAGE_TIMEOUT_S, False
    while True:
        try:
            response = controller.fetch(wire.StepCreateResponse, MessageType.REQUEST_JOB_STEP_CREATE, request, version)
        except RpcError as error:
            was_busy = was_busy or error.number in _BUSY_ERRORS
            is_outage = error.is_transient and (
                was_busy or (not error.may_have_executed and time.monotonic() < outage_deadline_s)
            )
            may_run_twice = error.may_have_executed and request.flags & StepFlag.ASYNC
            can_retry = error.number in _BUSY_ERRORS or (is_outage and not may_run_twice)
            if not can_retry or request.immediate or time.monotonic() >= deadline_s:
                raise log.make_error(f"Unable to create step for job {job_id}: {error}") from error
            log.info(None if has_waited else f"Job {job_id} step creation temporarily disabled, retrying ({error})")
        else:
            log.info(f"Step created for job {job_id}" if has_waited else None)
            return response
        has_waited = True
        if (
            event := inbox.next_event(min(deadline_s, time.monotonic() + (RETRY_DELAY_S if was_busy else 1)))
        ) in TERMINATING_SIGNALS:
            raise CommandError(f"srun: Cancelled pending job step with signal {int(event)}", 128 + event)
