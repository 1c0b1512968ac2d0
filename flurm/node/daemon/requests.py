"""flurmd's RPC dispatch table, `ROUTES`, with the handler and access level of each message type.

FLURM's own requests are in the table of `protocol.extensions`, and their handlers in `EXTENSION_HANDLERS`.

`authorize_request` checks access, and `serve_request` calls the handler. A handler takes the request and the actor
system and returns a `Response`, or None where Slurm closes the connection without a reply.
"""

import errno
import os
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import msgspec
import structlog

from flurm.config.debug_levels import from_slurm_level
from flurm.core.records.registry import GPU_USAGE_TRES, INITIAL_REGISTRY, STANDARD_TRES, Tres
from flurm.net import rpc
from flurm.node import inventory
from flurm.node.copies import healing, pins
from flurm.node.copies import service as copy_service
from flurm.node.daemon import (
    batch_launch,
    bcast,
    directory_cleanup,
    feature_helpers,
    job_files,
    job_output,
    mpi,
    pid_to_job,
    read_batch,
    registration,
    sattach,
    signal_requests,
    srun_launch,
    time_limits,
    tunnels,
    usage,
    work_directory,
)
from flurm.node.daemon import messages as m
from flurm.node.daemon.authorization import RpcAccess, authorization_error
from flurm.node.daemon.controllers import NO_STEPMGR_MESSAGE, return_code
from flurm.node.daemon.curves import serve_curves, serve_events
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.health_and_reboot import starts_at_boot
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, DeferredResponse, Response, RpcExchange, rc_response
from flurm.node.daemon.settings import VERSIONS
from flurm.node.data_sets import service as data_service
from flurm.slurm.launch.spec import EXTERN_STEP
from flurm.slurm.step_usage import tres_record
from flurm.util.log_levels import LEVELS
from flurm.util.threads import background_thread
from protocol.auth.identity import Identity
from protocol.constants import MessageType
from protocol.curves import ReadCurves, ReadEvents
from protocol.data_sets import CacheData, UseDataCopy
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.extensions import (
    TO_NODE,
    Callers,
    CleanDirectories,
    CopiedOutput,
    CopyFiles,
    Extension,
    LookAtDirectory,
    OpenTunnel,
    PromptRenewal,
    StoredCopy,
    decode_request,
    find_extension,
)
from protocol.job_copies import FindFiles, PinFiles, SendAgain
from protocol.job_files import ReadJobFiles
from protocol.job_output import JobOutputRequest
from protocol.job_waits import AwaitOutput
from protocol.messages import Allocation, AllocationInfoRequest
from protocol.messages.common import StepId
from protocol.messages.launch import ForwardData
from protocol.messages.nodes import RebootRequest
from protocol.messages.replies import ReturnCodeText
from protocol.messages.steps import StepPids, StepStat
from protocol.node_health import HealthChecks
from protocol.pauses import StartsAtBoot
from protocol.read_batch import ReadBatch
from protocol.run_messages import TimeLeft

log = structlog.get_logger(__name__)


def authorize_request(exchange: RpcExchange, system: NodeSystem) -> Response | None:
    """Return the error response for an unknown or unauthorized request, or None if it is allowed.

    Raises OtpError if a required actor is unavailable.
    """
    msg_type, uid = exchange.frame.msg_type, exchange.identity.uid
    route = _find_route(exchange)
    if route is None:
        return rc_response(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
    settings = system.env.settings
    get_owner = CREDENTIAL_UID_GETTERS.get(msg_type, _owner_of_job)
    rc = authorization_error(route.access, uid, settings.trusted_uids, lambda: get_owner(exchange, system))
    if rc is None:
        return None
    log.warning("request refused by the node daemon", message=msg_type, uid=uid, reason=rc.name)
    return route.error_response(rc, system)


def serve_request(exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse | None:
    """Run the handler of an authorized request. Raises OtpError if a required actor is unavailable."""
    route = _find_route(exchange)
    assert route is not None
    if route.access is RpcAccess.CONTROLLER:
        system.env.controllers.record_contact()
    return route.serve(exchange, system)


def _authorize_and_serve(exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse | None:
    return authorize_request(exchange, system) or serve_request(exchange, system)


def _find_route(exchange: RpcExchange) -> Route | None:
    """Return the route of a request, or None if flurmd does not serve it."""
    if (extension := find_extension(TO_NODE, exchange.record)) is not None:
        return Route(partial(_serve_extension, extension), EXTENSION_ACCESS[extension.callers])
    return ROUTES.get(exchange.frame.msg_type)


def _serve_extension(extension: Extension, exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Decode one of FLURM's own requests and run its handler."""
    if (request := decode_request(extension, exchange.record)) is None:
        return rc_response(errno.EINVAL)
    return EXTENSION_HANDLERS[extension.request](request, exchange, system)


def _owner_of_extension(request: object, caller: Identity, system: NodeSystem) -> int | None:
    """Return the UID that owns what one of FLURM's own requests refers to, or None if that is unknown."""
    match request:
        case JobOutputRequest():
            return job_output.output_owner(request, caller, system)
        case CopyFiles():
            return job_files.directory_owner(request, caller, system)
        case CleanDirectories():
            return directory_cleanup.directories_owner(request, system)
    return None


def _owner_of_job(exchange: RpcExchange, system: NodeSystem) -> int | None:
    """Return the UID that owns the job a request refers to, or None if the job is unknown here."""
    record = exchange.record
    step: StepId
    if isinstance(record, ForwardData):
        if (extension := find_extension(TO_NODE, record)) is not None:
            return _owner_of_extension(decode_request(extension, record), exchange.identity, system)
        step = mpi.target_step(exchange, system)
    else:
        step = record if isinstance(record, StepId) else record.step_id
    owner: int | None = system.call(m.STEPS, m.GetJobOwner(step.job_id), CALL_TIMEOUT_S)
    return owner


def _ping(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Answer REQUEST_PING with this node's current load and free memory."""
    return Response(MessageType.RESPONSE_PING_SLURMD, registration.build_ping_response(system.env.settings))


def _register(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Reply like a ping and trigger a registration, which is sent as a separate message."""
    system.cast(m.REGISTRAR, m.REGISTER)
    return _ping(exchange, system)


def _acknowledge(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Reply with success to an RPC that needs no action from flurmd."""
    return rc_response(0)


def _renew_leases(request: PromptRenewal, exchange: RpcExchange, system: NodeSystem) -> Response:
    """Make this node ask the leader for its leases now."""
    system.cast(m.LEASES, m.RenewLeases())
    return rc_response(0)


def _forward_swait(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Forward the job owner's swait subscription to the controller, which will notify swait.

    swait contacts the job's first node, where Slurm's stepmgr runs. In FLURM the controller manages steps.
    """
    record, call = msgspec.structs.replace(exchange.record, host=exchange.peer), system.env.controllers.call

    def get_owner() -> int | None:
        """Return the job's UID, asking the controller if the job is not known here yet."""
        if (known := _owner_of_job(exchange, system)) is not None:
            return known
        request = AllocationInfoRequest(record.step_id.job_id, record.step_id)
        job = call(MessageType.REQUEST_JOB_ALLOCATION_INFO, request, exchange.frame.version).body
        return job.uid if isinstance(job, Allocation) else None

    try:
        denial = authorization_error(
            RpcAccess.OWNER, exchange.identity.uid, system.env.settings.trusted_uids, get_owner
        )
        rc = denial or return_code(call(exchange.frame.msg_type, record, exchange.frame.version))
    except rpc.UnreachableError, ProtocolError:
        rc = None
    return rc_response(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR if rc is None else rc)


def _forward_step_complete(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Forward a step completion from a slurmd lower in the step's tree to the parent node or a controller.

    Nothing is stored here. Unless the reply is a success, slurmd retries, and after four seconds contacts the
    controller directly.
    """
    frame, tree = exchange.frame, system.env.completion_tree
    is_accepted = False if tree.is_early(exchange.record) else tree.report_to_parent(exchange.record)
    if is_accepted is not None:
        return rc_response(0 if is_accepted else Errno.ESLURMD_JOB_NOTRUNNING)
    try:
        rc = return_code(system.env.controllers.call(frame.msg_type, exchange.record, frame.version))
    except rpc.UnreachableError, ProtocolError:
        rc = None
    return rc_response(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR if rc is None else rc)


def _reject_stepmgr_request(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Reject a request that slurmctld redirected here as if this node ran the job's stepmgr."""
    log.warning(
        "request refused by the node daemon",
        message=exchange.frame.msg_type,
        uid=exchange.identity.uid,
        reason=NO_STEPMGR_MESSAGE,
    )
    return Response(MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(Errno.ESLURM_NOT_SUPPORTED, NO_STEPMGR_MESSAGE))


def _daemon_status(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Answer `scontrol show slurmd` with this node's hardware, steps and last controller contact."""
    env = system.env
    hardware = registration.effective_hardware(env.settings, inventory.detect_hardware(env.settings.tmp_fs))
    steps = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    body = registration.build_slurmd_status(
        env.settings, hardware, steps, VERSIONS[0], started_s=env.started_s,
        last_contact_s=int(env.controllers.last_contact_s), pid=os.getpid(),
    )  # fmt: skip
    return Response(MessageType.RESPONSE_SLURMD_STATUS, body)


def _step_stat(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Reply to sstat with a running step's PIDs and, for REQUEST_JOB_STEP_STAT, its resource usage."""
    settings = system.env.settings
    step = exchange.record
    running = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    key = next((key for key in running if (key.job_id, key.step_id) == (step.job_id, step.step_id)), None)
    pids = usage.step_pids(settings.spool_dir, key) if key else []
    if key is None or not (pids or key.step_id == EXTERN_STEP):
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    step_pids = StepPids(node_name=settings.node_name, pid=pids)
    if exchange.frame.msg_type == MessageType.REQUEST_JOB_STEP_PIDS:
        return Response(MessageType.RESPONSE_JOB_STEP_PIDS, step_pids)
    step_usage, node_id = usage.current_usage(settings.spool_dir, key, pids)
    jobacct = usage.to_jobacct(step_usage, node_id)
    controllers = system.env.controllers
    jobacct.tres_list = list(controllers.tracked_tres) or [
        tres_record(INITIAL_REGISTRY.tres[name]) for name in STANDARD_TRES
    ]
    jobacct.tres_list += map(tres_record, map(Tres, GPU_USAGE_TRES, step_usage.gpu_tres))
    stat = StepStat(num_tasks=len(step_usage.tasks), jobacct=jobacct, step_pids=step_pids)
    return Response(MessageType.RESPONSE_JOB_STEP_STAT, controllers.pad_usage(stat))


def _check_health(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Handle REQUEST_HEALTH_CHECK: start HealthCheckProgram and reply without waiting for it."""
    system.env.maintenance.start_health_check()
    return rc_response(0)


def _run_builtin_checks(checks: HealthChecks, exchange: RpcExchange, system: NodeSystem) -> Response:
    """Start the built-in health checks. Their result is sent as a separate message."""
    system.env.maintenance.start_builtin_checks(checks, system.env.controllers, lambda: system.env.reconfigure(None))
    return rc_response(0)


def _reboot(exchange: RpcExchange, system: NodeSystem) -> None:
    """Run RebootProgram, which is expected to stop this daemon. The controller expects no reply."""
    record: RebootRequest | None = exchange.record
    features = record.features or "" if record is not None else ""
    action = record.power_action_name if record is not None else None
    background_thread("reboots the node", lambda: _change_features_and_reboot(features, action, system)).start()


def _starts_at_boot(request: StartsAtBoot, exchange: RpcExchange, system: NodeSystem) -> DeferredResponse:
    """Tell the leader whether this daemon would come back after a reboot."""

    def respond() -> Response:
        data = msgspec.json.encode(starts_at_boot())
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(data), data))

    return DeferredResponse(respond, lambda: rc_response(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR))


def _change_features_and_reboot(features: str, action: str | None, system: NodeSystem) -> None:
    helpers, names = system.env.settings.feature_helpers, tuple(filter(None, features.split(",")))
    if helpers is not None:
        if not feature_helpers.activate(helpers, names):
            return
        if helpers.features.issuperset(names) and helpers.are_rebootless(names):
            system.cast(m.REGISTRAR, m.REGISTER)
            return
    system.env.maintenance.reboot(features, action)
    if system.env.settings.shuts_down_on_reboot:
        system.env.shutdown()


def _reconfigure(exchange: RpcExchange, system: NodeSystem) -> None:
    """Make flurmd reload its configuration, using any files in the request. No reply is sent."""
    system.env.reconfigure(exchange.record)


def _set_log_level(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Handle REQUEST_SET_DEBUG_LEVEL: set flurmd's log level from a Slurm debug level."""
    LEVELS.set(from_slurm_level(exchange.record.debug_level))
    return rc_response(0)


def _shutdown(exchange: RpcExchange, system: NodeSystem) -> None:
    """Handle REQUEST_SHUTDOWN by asking flurmd to stop. No reply is sent."""
    log.info("node daemon shutdown requested", uid=exchange.identity.uid)
    system.env.shutdown()


class Route(NamedTuple):
    """The handler and access level of one request type.

    An `is_slow` request always runs in a background thread, because users control its duration. A `uses_spool` request
    starts or ends a job and may block on the spool, so such requests never occupy all handlers.
    """

    serve: Callable[[RpcExchange, NodeSystem], Response | DeferredResponse | None]
    access: RpcAccess
    is_slow: bool = False
    uses_spool: bool = False
    error_response: Callable[[int, NodeSystem], Response] = lambda rc, system: rc_response(rc)


EXTENSION_ACCESS = {
    Callers.ANY_USER: RpcAccess.ANYBODY,
    Callers.OWNER: RpcAccess.OWNER,
    Callers.DAEMONS: RpcAccess.DAEMON,
    Callers.CONTROLLERS: RpcAccess.CONTROLLER,
}
EXTENSION_HANDLERS: dict[type, Callable[[Any, RpcExchange, NodeSystem], Response | DeferredResponse]] = {
    HealthChecks: _run_builtin_checks,
    StartsAtBoot: _starts_at_boot,
    PromptRenewal: _renew_leases,
    TimeLeft: time_limits.serve_update,
    JobOutputRequest: lambda request, exchange, system: job_output.read_output(request, system),
    AwaitOutput: job_output.await_output,
    UseDataCopy: data_service.serve_copy,
    CacheData: data_service.serve_cache,
    LookAtDirectory: work_directory.serve,
    ReadCurves: serve_curves,
    ReadEvents: serve_events,
    OpenTunnel: tunnels.open_tunnel,
    CopyFiles: job_files.serve,
    StoredCopy: copy_service.serve,
    PinFiles: pins.serve,
    FindFiles: healing.serve_find,
    SendAgain: copy_service.serve_send_again,
    CopiedOutput: copy_service.serve_output,
    CleanDirectories: directory_cleanup.serve,
    ReadJobFiles: job_files.serve_many,
    ReadBatch: partial(read_batch.serve, _authorize_and_serve),
}
ROUTES: dict[int, Route] = {
    MessageType.REQUEST_PING: Route(_ping, RpcAccess.ANYBODY),
    MessageType.REQUEST_NODE_REGISTRATION_STATUS: Route(_register, RpcAccess.CONTROLLER),
    MessageType.REQUEST_HEALTH_CHECK: Route(_check_health, RpcAccess.CONTROLLER),
    MessageType.REQUEST_REBOOT_NODES: Route(_reboot, RpcAccess.CONTROLLER),
    MessageType.REQUEST_ACCT_GATHER_UPDATE: Route(_acknowledge, RpcAccess.CONTROLLER),
    MessageType.REQUEST_LAUNCH_PROLOG: Route(batch_launch.launch_prolog, RpcAccess.CONTROLLER, uses_spool=True),
    MessageType.REQUEST_BATCH_JOB_LAUNCH: Route(batch_launch.launch_batch, RpcAccess.CONTROLLER, uses_spool=True),
    MessageType.REQUEST_LAUNCH_TASKS: Route(srun_launch.launch_tasks, RpcAccess.CREDENTIAL_HOLDER, uses_spool=True),
    MessageType.REQUEST_FILE_BCAST: Route(bcast.handle_file_bcast, RpcAccess.CREDENTIAL_HOLDER, is_slow=True),
    MessageType.REQUEST_FORWARD_DATA: Route(mpi.forward_pmi_data, RpcAccess.OWNER),
    MessageType.REQUEST_REATTACH_TASKS: Route(
        sattach.attach, RpcAccess.OWNER, error_response=sattach.sattach_error_response
    ),
    MessageType.REQUEST_SIGNAL_TASKS: Route(signal_requests.signal_tasks, RpcAccess.OWNER),
    MessageType.REQUEST_TERMINATE_TASKS: Route(signal_requests.signal_tasks, RpcAccess.OWNER),
    MessageType.REQUEST_TERMINATE_JOB: Route(signal_requests.terminate, RpcAccess.CONTROLLER, uses_spool=True),
    MessageType.REQUEST_KILL_TIMELIMIT: Route(signal_requests.terminate, RpcAccess.CONTROLLER, uses_spool=True),
    MessageType.REQUEST_KILL_PREEMPTED: Route(signal_requests.terminate, RpcAccess.CONTROLLER, uses_spool=True),
    MessageType.REQUEST_ABORT_JOB: Route(signal_requests.terminate, RpcAccess.CONTROLLER, uses_spool=True),
    MessageType.REQUEST_SUSPEND_INT: Route(signal_requests.suspend, RpcAccess.CONTROLLER),
    MessageType.REQUEST_UPDATE_JOB_MEM: Route(signal_requests.decline_memory_update, RpcAccess.CONTROLLER),
    MessageType.REQUEST_JOB_NOTIFY: Route(signal_requests.notify, RpcAccess.OWNER),
    # Checks the owner itself.
    MessageType.REQUEST_STEPS_DRAINED_SUBSCRIBE: Route(_forward_swait, RpcAccess.ANYBODY, is_slow=True),
    MessageType.REQUEST_STEP_COMPLETE: Route(_forward_step_complete, RpcAccess.DAEMON, is_slow=True),
    MessageType.REQUEST_JOB_STEP_CREATE: Route(_reject_stepmgr_request, RpcAccess.ANYBODY),
    MessageType.REQUEST_HET_JOB_ALLOC_INFO: Route(_reject_stepmgr_request, RpcAccess.ANYBODY),
    MessageType.REQUEST_JOB_SBCAST_CRED: Route(_reject_stepmgr_request, RpcAccess.ANYBODY),
    MessageType.REQUEST_DAEMON_STATUS: Route(_daemon_status, RpcAccess.ANYBODY),
    MessageType.REQUEST_JOB_STEP_STAT: Route(_step_stat, RpcAccess.OWNER, is_slow=True),
    MessageType.REQUEST_JOB_STEP_PIDS: Route(_step_stat, RpcAccess.OWNER, is_slow=True),
    MessageType.REQUEST_JOB_ID: Route(pid_to_job.job_of_process, RpcAccess.ANYBODY, is_slow=True),
    # Only for the caller's own jobs.
    MessageType.REQUEST_NETWORK_CALLERID: Route(pid_to_job.job_of_connection, RpcAccess.ANYBODY, is_slow=True),
    MessageType.REQUEST_RECONFIGURE: Route(_reconfigure, RpcAccess.CONTROLLER),
    MessageType.REQUEST_RECONFIGURE_WITH_CONFIG: Route(_reconfigure, RpcAccess.CONTROLLER),
    MessageType.REQUEST_SET_DEBUG_LEVEL: Route(_set_log_level, RpcAccess.CONTROLLER),
    # FLURM logs by module, not by flag.
    MessageType.REQUEST_SET_DEBUG_FLAGS: Route(_acknowledge, RpcAccess.CONTROLLER),
    MessageType.REQUEST_SHUTDOWN: Route(_shutdown, RpcAccess.CONTROLLER),
}
CREDENTIAL_UID_GETTERS: dict[int, Callable[[RpcExchange, NodeSystem], int | None]] = {
    MessageType.REQUEST_LAUNCH_TASKS: srun_launch.credential_uid,
    MessageType.REQUEST_FILE_BCAST: bcast.credential_uid,
}
"""For requests authorized by a credential, the function that returns the credential's UID."""
