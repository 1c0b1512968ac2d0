"""What a node daemon does with each request, and who may make it: one row per message in `SERVED`.

`refused` looks at the rights, `answer` serves what was not refused. The function of a row gets the exchange and the
daemon's environment and returns a `Response`, or None where Slurm closes the connection without a word.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import NamedTuple

import msgspec
import structlog

from actors.node_daemon import (
    attaching,
    bcast,
    interfering,
    job_output,
    launching,
    mpi,
    registration,
    srun_launch,
    usage,
    whose,
)
from actors.node_daemon import messages as m
from actors.node_daemon.controllers import NO_MANAGER, return_code
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange, Later, Response, code
from actors.node_daemon.registrar import REGISTER
from actors.node_daemon.rights import Who, refusal
from actors.node_daemon.settings import VERSIONS
from flurm.accounting.registry import shown
from flurm.config.debug_levels import nearest_level
from flurm.core.records.registry import FIRST, STANDARD_TRES
from flurm.log_levels import LEVELS
from flurm.net import rpc
from flurm.node import inventory
from flurm.node.spec import EXTERN_STEP
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.job_output import OutputPiece
from protocol.messages import Allocation, AllocationInfoRequest
from protocol.messages.common import StepId
from protocol.messages.launch import ForwardData
from protocol.messages.nodes import RebootRequest
from protocol.messages.replies import ReturnCodeText
from protocol.messages.steps import StepPids, StepStat

log = structlog.get_logger(__name__)


def refused(exchange: Exchange, system: NodeSystem) -> Response | None:
    """The answer to a request that is not served, None where it is. Raises OtpError as `answer`."""
    msg_type, uid = exchange.frame.msg_type, exchange.identity.uid
    row = SERVED.get(msg_type)
    if row is None:
        return code(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
    settings = system.env.settings
    owner = HOLDERS.get(msg_type, _owner_of_job)
    number = refusal(row.who, uid, settings.trusted_uids, lambda: owner(exchange, system))
    if number is None:
        return None
    log.warning("request refused by the node daemon", message=msg_type, uid=uid, reason=number.name)
    return row.refuse(number, system)


def answer(exchange: Exchange, system: NodeSystem) -> Response | Later | None:
    """Serve a request that is not refused. Raises OtpError where the process that would do it is not there."""
    row = SERVED[exchange.frame.msg_type]
    if row.who is Who.CONTROLLER:
        system.env.controllers.heard()
    return row.serve(exchange, system)


def _owner_of_job(exchange: Exchange, system: NodeSystem) -> int | None:
    """Whose job a request is about: it names the job's step, or is nothing but its name."""
    record = exchange.record
    step: StepId
    if isinstance(record, ForwardData):
        if piece := OutputPiece.at(record.address):
            return job_output.owner(piece, system)
        step = mpi.step_of(exchange, system)
    else:
        step = record if isinstance(record, StepId) else record.step_id
    owner: int | None = system.call(m.STEPS, m.OwnerOf(step.job_id), CALL_TIMEOUT_S)
    return owner


def _ping(exchange: Exchange, system: NodeSystem) -> Response:
    return Response(MessageType.RESPONSE_PING_SLURMD, registration.ping(system.env.settings))


def _register(exchange: Exchange, system: NodeSystem) -> Response:
    """The controller wants to know: tell it in a message of its own, after this answer."""
    system.cast(m.REGISTRAR, REGISTER)
    return _ping(exchange, system)


def _nothing_to_do(exchange: Exchange, system: NodeSystem) -> Response:
    return code(0)


def _forward_data(exchange: Exchange, system: NodeSystem) -> Response | Later:
    piece = OutputPiece.at(exchange.record.address)
    return mpi.pass_on(exchange, system) if piece is None else job_output.read(piece, system)


def _watch_steps(exchange: Exchange, system: NodeSystem) -> Response:
    """swait comes to a job's first node, where Slurm manages its steps. Here the controller does, and will call it.

    It is for the job's owner. Where nothing of the job has come here yet, the controller says who that is.
    """
    record, call = msgspec.structs.replace(exchange.record, host=exchange.peer), system.env.controllers.call

    def owner() -> int | None:
        if (known := _owner_of_job(exchange, system)) is not None:
            return known
        asked = AllocationInfoRequest(record.step_id.job_id, record.step_id)
        job = call(MessageType.REQUEST_JOB_ALLOCATION_INFO, asked, exchange.frame.version).body
        return job.uid if isinstance(job, Allocation) else None

    try:
        denial = refusal(Who.OWNER, exchange.identity.uid, system.env.settings.trusted_uids, owner)
        number = denial or return_code(call(exchange.frame.msg_type, record, exchange.frame.version))
    except (rpc.Unreachable, ProtocolError):
        number = None
    return code(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR if number is None else number)


def _hand_on_an_end(exchange: Exchange, system: NodeSystem) -> Response:
    """A slurmd below this node in a step's tree (`flurm.core.jobs.step_tree`) tells its end. Nothing of it is kept
    here: unless the answer is that a controller or the node above has it, slurmd asks again, and after four seconds
    goes to the controller itself."""
    frame, tree = exchange.frame, system.env.tree
    is_taken = False if tree.is_early(exchange.record) else tree.tell_above(exchange.record)
    if is_taken is not None:
        return code(0 if is_taken else Errno.ESLURMD_JOB_NOTRUNNING)
    try:
        number = return_code(system.env.controllers.call(frame.msg_type, exchange.record, frame.version))
    except (rpc.Unreachable, ProtocolError):
        number = None
    return code(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR if number is None else number)


def _manage_nothing(exchange: Exchange, system: NodeSystem) -> Response:
    """slurmctld has sent a command here, as to the manager of its job's steps."""
    log.warning(
        "request refused by the node daemon",
        message=exchange.frame.msg_type,
        uid=exchange.identity.uid,
        reason=NO_MANAGER,
    )
    return Response(MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(Errno.ESLURM_NOT_SUPPORTED, NO_MANAGER))


def _status(exchange: Exchange, system: NodeSystem) -> Response:
    env = system.env
    hardware = registration.shape(env.settings, inventory.hardware(env.settings.tmp_fs))
    steps = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    body = registration.status(
        env.settings, hardware, steps, VERSIONS[0], started_s=env.started_s,
        heard_s=int(env.controllers.heard_s), pid=os.getpid(),
    )  # fmt: skip
    return Response(MessageType.RESPONSE_SLURMD_STATUS, body)


def _step_stat(exchange: Exchange, system: NodeSystem) -> Response:
    settings = system.env.settings
    step = exchange.record
    running = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    key = next((key for key in running if (key.job_id, key.step_id) == (step.job_id, step.step_id)), None)
    pids = usage.step_pids(settings.spool_dir, key) if key else []
    if key is None or not (pids or key.step_id == EXTERN_STEP):
        return code(Errno.ESLURM_INVALID_JOB_ID)
    where = StepPids(node_name=settings.node_name, pid=pids)
    if exchange.frame.msg_type == MessageType.REQUEST_JOB_STEP_PIDS:
        return Response(MessageType.RESPONSE_JOB_STEP_PIDS, where)
    so_far, node_id = usage.so_far(settings.spool_dir, key, pids)
    used = usage.gathered(so_far, node_id)
    controllers = system.env.controllers
    used.tres_list = list(controllers.tracked_tres) or [shown.tres(FIRST.tres[name]) for name in STANDARD_TRES]
    stat = StepStat(num_tasks=len(so_far.tasks), jobacct=used, step_pids=where)
    return Response(MessageType.RESPONSE_JOB_STEP_STAT, controllers.pad_usage(stat))


def _check_health(exchange: Exchange, system: NodeSystem) -> Response:
    system.env.upkeep.check_health()
    return code(0)


def _reboot(exchange: Exchange, system: NodeSystem) -> None:
    """Run the site's program; the controller waits for no answer, and the program ends this daemon by itself."""
    record: RebootRequest | None = exchange.record
    system.env.upkeep.reboot(record.features or "" if record is not None else "")
    if system.env.settings.shuts_down_on_reboot:
        system.env.shutdown()


def _reconfigure(exchange: Exchange, system: NodeSystem) -> None:
    system.env.reconfigure(exchange.record)


def _set_log_level(exchange: Exchange, system: NodeSystem) -> Response:
    LEVELS.set(nearest_level(exchange.record.debug_level))
    return code(0)


def _shutdown(exchange: Exchange, system: NodeSystem) -> None:
    log.info("node daemon shutdown requested", uid=exchange.identity.uid)
    system.env.shutdown()


class Served(NamedTuple):
    """What is done with a request, and who may make it. One that `lasts` takes no handler: how long is up to users.
    One that `is_order` begins or ends something, and waits for the spool: these never take all handlers."""

    serve: Callable[[Exchange, NodeSystem], Response | Later | None]
    who: Who
    lasts: bool = False
    is_order: bool = False
    refuse: Callable[[int, NodeSystem], Response] = lambda number, system: code(number)


SERVED: dict[int, Served] = {
    MessageType.REQUEST_PING: Served(_ping, Who.ANYBODY),
    MessageType.REQUEST_NODE_REGISTRATION_STATUS: Served(_register, Who.CONTROLLER),
    MessageType.REQUEST_HEALTH_CHECK: Served(_check_health, Who.CONTROLLER),
    MessageType.REQUEST_REBOOT_NODES: Served(_reboot, Who.CONTROLLER),
    MessageType.REQUEST_ACCT_GATHER_UPDATE: Served(_nothing_to_do, Who.CONTROLLER),
    MessageType.REQUEST_LAUNCH_PROLOG: Served(launching.launch_prolog, Who.CONTROLLER, is_order=True),
    MessageType.REQUEST_BATCH_JOB_LAUNCH: Served(launching.launch_batch, Who.CONTROLLER, is_order=True),
    MessageType.REQUEST_LAUNCH_TASKS: Served(srun_launch.launch_tasks, Who.HOLDER, is_order=True),
    MessageType.REQUEST_FILE_BCAST: Served(bcast.take_block, Who.HOLDER, lasts=True),
    MessageType.REQUEST_FORWARD_DATA: Served(_forward_data, Who.OWNER),
    MessageType.REQUEST_REATTACH_TASKS: Served(attaching.attach, Who.OWNER, refuse=attaching.refuse),
    MessageType.REQUEST_SIGNAL_TASKS: Served(interfering.signal_tasks, Who.OWNER),
    MessageType.REQUEST_TERMINATE_TASKS: Served(interfering.signal_tasks, Who.OWNER),
    MessageType.REQUEST_TERMINATE_JOB: Served(interfering.terminate, Who.CONTROLLER, is_order=True),
    MessageType.REQUEST_KILL_TIMELIMIT: Served(interfering.terminate, Who.CONTROLLER, is_order=True),
    MessageType.REQUEST_KILL_PREEMPTED: Served(interfering.terminate, Who.CONTROLLER, is_order=True),
    MessageType.REQUEST_ABORT_JOB: Served(interfering.terminate, Who.CONTROLLER, is_order=True),
    MessageType.REQUEST_SUSPEND_INT: Served(interfering.suspend, Who.CONTROLLER),
    MessageType.REQUEST_UPDATE_JOB_MEM: Served(interfering.keep_memory, Who.CONTROLLER),
    MessageType.REQUEST_JOB_NOTIFY: Served(interfering.notify, Who.OWNER),
    MessageType.REQUEST_STEPS_DRAINED_SUBSCRIBE: Served(_watch_steps, Who.ANYBODY, lasts=True),  # it checks the owner
    MessageType.REQUEST_STEP_COMPLETE: Served(_hand_on_an_end, Who.DAEMON, lasts=True),
    MessageType.REQUEST_JOB_STEP_CREATE: Served(_manage_nothing, Who.ANYBODY),
    MessageType.REQUEST_HET_JOB_ALLOC_INFO: Served(_manage_nothing, Who.ANYBODY),
    MessageType.REQUEST_JOB_SBCAST_CRED: Served(_manage_nothing, Who.ANYBODY),
    MessageType.REQUEST_DAEMON_STATUS: Served(_status, Who.ANYBODY),
    MessageType.REQUEST_JOB_STEP_STAT: Served(_step_stat, Who.OWNER, lasts=True),
    MessageType.REQUEST_JOB_STEP_PIDS: Served(_step_stat, Who.OWNER, lasts=True),
    MessageType.REQUEST_JOB_ID: Served(whose.job_of_process, Who.ANYBODY, lasts=True),
    MessageType.REQUEST_NETWORK_CALLERID: Served(whose.job_of_connection, Who.ANYBODY, lasts=True),  # of his own jobs
    MessageType.REQUEST_RECONFIGURE: Served(_reconfigure, Who.CONTROLLER),
    MessageType.REQUEST_RECONFIGURE_WITH_CONFIG: Served(_reconfigure, Who.CONTROLLER),
    MessageType.REQUEST_SET_DEBUG_LEVEL: Served(_set_log_level, Who.CONTROLLER),
    MessageType.REQUEST_SET_DEBUG_FLAGS: Served(_nothing_to_do, Who.CONTROLLER),  # FLURM logs by module, not by flag
    MessageType.REQUEST_SHUTDOWN: Served(_shutdown, Who.CONTROLLER),
}
HOLDERS: dict[int, Callable[[Exchange, NodeSystem], int | None]] = {
    MessageType.REQUEST_LAUNCH_TASKS: srun_launch.holder,
    MessageType.REQUEST_FILE_BCAST: bcast.holder,
}
"""Whose credential a request carries, for those that their holder may make."""
