"""REQUEST_REATTACH_TASKS: attaching sattach to a running step alongside its srun.

The stepd connects to sattach for I/O. The address on which sattach listens for task exits is stored in the spool.
"""

import errno
from pathlib import Path

import structlog

from flurm.net.server.tls_connections import callback_pin
from flurm.node import spool
from flurm.node.daemon import callback_check
from flurm.node.daemon import messages as m
from flurm.node.daemon.authorization import recorded_owner
from flurm.node.daemon.callback_check import srun_host
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, DeferredResponse, Response, RpcExchange
from flurm.node.launch.plan_types import ClientAddress
from flurm.node.launch.srun_plan import sattach_io_init
from flurm.node.stepd.streams import MAX_ATTACHED
from flurm.slurm.launch.spec import StepKey
from protocol.constants import MessageType
from protocol.credential import get_io_key
from protocol.errno import Errno
from protocol.messages.launch import ReattachTasks, ReattachTasksResponse
from protocol.stdio import MAX_INIT_BYTES

ATTACHED = "attached"

log = structlog.get_logger(__name__)


class AttachedClient(ClientAddress):
    """The address and user of an sattach, as stored in the spool."""

    uid: int


def attach(exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Connect a step's I/O to sattach and reply with the tasks that are still running."""
    if callback_check.is_quickly_reachable(exchange):
        return _attach(exchange, system)

    def attach_slowly() -> Response:
        """Attach, unless sattach could never receive any output."""
        if callback_check.find_problem(exchange, system.env.settings.node_name):
            return sattach_error_response(errno.EHOSTUNREACH, system)
        return _attach(exchange, system)

    return DeferredResponse(attach_slowly, lambda: _attach(exchange, system))


def _attach(exchange: RpcExchange, system: NodeSystem) -> Response:
    record: ReattachTasks = exchange.record
    settings, step, version = system.env.settings, record.step_id, exchange.frame.version
    keys: tuple[StepKey, ...] = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    key = max((key for key in keys if (key.job_id, key.step_id) == (step.job_id, step.step_id)), default=StepKey(0))
    directory = Path(settings.spool_dir) / key.name
    secret = get_io_key(record.slurm_cred) if record.io_key is None else record.io_key  # 24.11 sends an empty key.
    plan = spool.read_plan(directory)
    if not (plan and "srun" in plan and record.io_port and record.resp_port and len(secret or "") < MAX_INIT_BYTES):
        return sattach_error_response(Errno.ESLURM_INVALID_JOB_ID, system)
    if recorded_owner(plan, exchange.identity) is None:
        return sattach_error_response(Errno.ESLURM_USER_ID_MISSING, system)
    host = srun_host(exchange)
    io_port, resp_port = (ports[plan["node_id"] % len(ports)] for ports in (record.io_port, record.resp_port))
    client: AttachedClient = {"host": host, "resp_port": resp_port, "version": version, "uid": exchange.identity.uid}
    client["pin"] = callback_pin(exchange.connection)
    try:
        spool.write_record(directory, ATTACHED, {"who": [*attached_clients(directory), client][-MAX_ATTACHED:]})
    except FileNotFoundError:  # The step has ended meanwhile.
        return sattach_error_response(Errno.ESLURM_INVALID_JOB_ID, system)
    except OSError as error:  # sattach would never learn that the tasks have exited.
        log.warning(
            "cannot record the sattach connection in the spool directory; refusing it",
            step=key.name,
            reason=str(error),
        )
        can_report_errno = error.errno != errno.EPERM  # EPERM is reserved for unauthorized users.
        return sattach_error_response((can_report_errno and error.errno) or errno.EIO, system)
    pids: dict[int, int] = system.call(
        m.STEPS, m.Attach(key, (host, io_port), sattach_io_init(plan, version, secret), client["pin"]), CALL_TIMEOUT_S
    )
    if not pids:
        return sattach_error_response(Errno.ESLURM_INVALID_JOB_ID, system)
    response = ReattachTasksResponse(
        settings.node_name, 0, len(pids), list(pids), list(pids.values()), list(plan["argv"][:1] * len(pids))
    )
    return Response(MessageType.RESPONSE_REATTACH_TASKS, response)


def sattach_error_response(error_code: int, system: NodeSystem) -> Response:
    """Return an error as RESPONSE_REATTACH_TASKS, because sattach does not accept a bare return code."""
    return Response(
        MessageType.RESPONSE_REATTACH_TASKS, ReattachTasksResponse(system.env.settings.node_name, int(error_code))
    )


def attached_clients(directory: Path) -> list[AttachedClient]:
    """Return the addresses of the sattach clients that most recently attached to a spooled step."""
    return list((spool.read_record(directory, ATTACHED) or {}).get("who", ()))
