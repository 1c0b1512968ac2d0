"""The relay between the controller and the stepds that enforce time limits (`flurm.node.stepd.time_limit`)."""

import structlog

from flurm.net import rpc
from flurm.node import spool
from flurm.node.daemon import messages as m
from flurm.node.daemon.controllers import ControllerClient
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, Response, RpcExchange, rc_response
from flurm.node.launcher import Launcher
from flurm.node.step_events import StepOverdue
from flurm.slurm.launch.spec import StepKey
from flurm.util.threads import background_thread
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError, ProtocolError
from protocol.extensions import decode_reply, encode_request
from protocol.run_messages import TimeLeft, TimeLeftQuery

RECHECK_DELAY_S = 60
"""The extra time that a step gets if a controller responds but does not state the limit."""

log = structlog.get_logger(__name__)


def serve_update(message: TimeLeft, exchange: RpcExchange, system: NodeSystem) -> Response:
    """Handle the controller's message that a job's time limit has changed. The caller has checked the sender."""
    return rc_response(0 if system.call(m.STEPS, message, CALL_TIMEOUT_S) else Errno.ESLURM_INVALID_JOB_ID)


def apply_update(message: TimeLeft, launcher: Launcher) -> bool:
    """Pass a changed time limit to the steps of its run, and return whether there are any."""

    def accepts_limit(key: StepKey) -> bool:
        # The stepd of an earlier release, whose plan lacks this key, would complain in the job's output.
        plan = spool.read_plan(launcher.spool_dir / key.name)
        if plan is None or "kill_wait_s" not in plan.get("programs", {}):
            return False
        return plan.get("run", {}).get("number", key.restart_count) == message.run

    log.info("received a job's time limit", job=message.job_id, left_s=message.left_s)
    return launcher.update_time_limit(
        message.job_id, {"run": message.run, "left_s": message.left_s}, only=accepts_limit
    )


def start_query(event: StepOverdue, controllers: ControllerClient, launcher: Launcher) -> None:
    """Ask the controller about an overdue step in a background thread, and pass the result to its stepd."""
    job_id = event.key.job_id

    def query() -> None:
        result: dict[str, int | None] = {"query": event.query}
        request = TimeLeftQuery(job_id, event.run)
        try:
            response = controllers.call(MessageType.REQUEST_FORWARD_DATA, encode_request(request))
        except (rpc.UnreachableError, ProtocolError) as error:
            log.warning("job is past its time limit and no controller answers", job=job_id, reason=str(error))
        else:
            try:
                result["left_s"] = decode_reply(request, response.body).left_s
            except DecodeError:  # The controller has refused the request.
                result["left_s"] = RECHECK_DELAY_S
            log.info("checked the time limit of an overdue job", job=job_id, left_s=result["left_s"])
        launcher.update_time_limit(job_id, result, only=lambda key: key == event.key)

    background_thread(f"asks the controller for the time limit of job {job_id}", query).start()
