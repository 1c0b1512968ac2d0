"""Checks that a job is allocated this node, for stale launches and for files that precede their job.

If flurmd hangs, the controller runs its jobs elsewhere, but their launches are still in its sockets when it recovers. A
launch older than `MAX_LAUNCH_AGE_S` is therefore confirmed with a controller first. Ages are measured on this host
only. Tasks launched by srun need no check, because they cannot start without their srun.
"""

import enum
import time
from collections.abc import Collection

import msgspec
import structlog

from flurm.net import rpc
from flurm.node.daemon import messages as m
from flurm.node.daemon.controllers import describe_controller_error, return_code
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, RpcExchange
from flurm.otp import OtpError
from flurm.portable.sockets import connection_age_s, has_hung_up
from flurm.slurm.launch.return_codes import LAUNCH_TIMED_OUT
from flurm.util.threads import background_thread
from protocol.constants import JOB_STATE_BASE, NO_VAL, JobState, MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.hostlist import HostlistError, contains, expand
from protocol.messages import Allocation, AllocationInfoRequest, AllocationList
from protocol.messages.common import StepId
from protocol.messages.job_info import JobStateItem, JobStateRequest, JobStateResponse

MAX_LAUNCH_AGE_S = 1.0
NO_LOCAL_COMPONENT = 0
UNKNOWN_JOB_ID = NO_VAL - 1
"""No job has this ID. A query that names it is answered only by the confirmed leader, like any about an unknown job."""
_CONTROLLER_WAIT_TIMEOUT_S = 600.0
"""A controller that returns later notices the missing job when this node registers."""
_NOT_RUNNING_CODES = (Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_JOB_PENDING, Errno.ESLURM_ALREADY_DONE)

log = structlog.get_logger(__name__)


def launch_if_allocated(
    request: m.Launch | m.LaunchProlog, job_id: int, exchange: RpcExchange, system: NodeSystem, timeout_s: float
) -> int:
    """Launch a batch script or prolog, first confirming a delayed request with a controller.

    Return 0 or an error code. If no controller answers, a delayed launch counts as valid while its sender is still
    connected. Otherwise it is held until a controller confirms the allocation, because slurmctld does not resend
    launches. Raises OtpError.
    """

    def launch_within(seconds: float) -> int:
        """Call the steps actor with a launch that expires after `seconds`, and return its result code."""
        rc: int = system.call(
            m.STEPS, msgspec.structs.replace(request, deadline_s=time.monotonic() + seconds), timeout_s
        )
        return rc

    def launch_or_discard(is_allocated: bool | None) -> int:
        """Launch if the allocation is confirmed, or else log and discard the request. Return the reply code."""
        if is_allocated:
            return launch_within(CALL_TIMEOUT_S)
        log.warning(
            "discarding a delayed job launch request",
            job=job_id,
            reason="no controller confirmed that the job is still allocated this node"
            if is_allocated is None
            else "the job is no longer allocated this node",
        )
        is_script = isinstance(request, m.Launch) and request.spec.key.is_batch
        # Refusing a batch launch makes slurmctld end the job wherever it runs.
        return 0 if is_script else Errno.ESLURMD_CREDENTIAL_REVOKED

    def launch_when_confirmed() -> None:
        """Wait for a controller to return, then launch or discard the request."""
        try:
            if launch_or_discard(_wait_for_confirmation(job_id, system)) and isinstance(request, m.LaunchProlog):
                system.env.displays.close(job_id)
        except OtpError as error:
            log.error("job launch failed", job=job_id, reason=str(error))

    connection = exchange.connection
    if (
        not has_hung_up(connection)
        and (rc := launch_within(MAX_LAUNCH_AGE_S - connection_age_s(connection))) != LAUNCH_TIMED_OUT
    ):
        return rc
    is_allocated = is_allocated_here(job_id, system)
    if is_allocated is None and has_hung_up(connection):
        background_thread(
            f"asks the controller whether job {job_id} is still allocated this node", launch_when_confirmed
        ).start()
        return 0
    return launch_or_discard(is_allocated is not False)


def is_allocated_here(job_id: int, system: NodeSystem) -> bool | None:
    """Ask the active controller whether a job is allocated this node. Return None without an answer.

    The answer may refer to a later run. That is safe, because the earlier run is terminated first, which revokes its
    launches.
    """
    try:
        response = _query_allocation(MessageType.REQUEST_JOB_ALLOCATION_INFO, job_id, system)
        if isinstance(response.body, Allocation):
            return system.env.settings.node_name in expand(response.body.node_list or "")
    except (rpc.UnreachableError, ProtocolError, HostlistError) as error:
        log.info("cannot ask the controller whether a delayed job launch is still valid", job=job_id, reason=str(error))
        return None
    return False if return_code(response) in _NOT_RUNNING_CODES else None


class JobPhase(enum.Enum):
    """How far a job is. A finished one can be requeued until it is purged."""

    ACTIVE = enum.auto()
    FINISHED = enum.auto()
    PURGED = enum.auto()


_PHASES: dict[int | None, JobPhase] = {
    Errno.ESLURM_JOB_PENDING: JobPhase.ACTIVE,
    Errno.ESLURM_ALREADY_DONE: JobPhase.FINISHED,
    Errno.ESLURM_INVALID_JOB_ID: JobPhase.PURGED,
}


def query_job_phase(job_id: int, system: NodeSystem) -> JobPhase | None:
    """Ask the active controller whether a job has finished or been purged. Return None without an answer."""
    try:
        response = _query_allocation(MessageType.REQUEST_JOB_ALLOCATION_INFO, job_id, system)
    except rpc.UnreachableError, ProtocolError:
        return None
    return JobPhase.ACTIVE if isinstance(response.body, Allocation) else _PHASES.get(return_code(response))


def list_job_phases(job_ids: Collection[int], system: NodeSystem) -> dict[int, JobPhase]:
    """Ask the active controller for the phases of many jobs at once. Return none without an answer.

    slurmctld is not asked: before 23.11 it lacks the request.
    """
    if not job_ids or system.env.controllers.is_slurmctld:
        return {}
    request = JobStateRequest([JobStateItem(job_id, NO_VAL, NO_VAL) for job_id in (*job_ids, UNKNOWN_JOB_ID)])
    try:
        reply = system.env.controllers.call(MessageType.REQUEST_JOB_STATE, request).body
    except rpc.UnreachableError, ProtocolError:
        return {}
    if not isinstance(reply, JobStateResponse):
        return {}
    return dict.fromkeys(job_ids, JobPhase.PURGED) | {
        job.job_id: JobPhase.FINISHED if job.state & JOB_STATE_BASE > JobState.SUSPENDED else JobPhase.ACTIVE
        for job in reply.jobs
    }


def query_local_component(job_id: int, system: NodeSystem) -> int | None:
    """Ask the controller for the ID of the heterogeneous job's component that is allocated this node.

    Return `NO_LOCAL_COMPONENT` if there is none, and None without an answer. A plain job or a non-leader ID counts as
    its own only component.
    """
    try:
        response = _query_allocation(MessageType.REQUEST_HET_JOB_ALLOC_INFO, job_id, system)
        if isinstance(response.body, AllocationList):
            local = (
                component
                for component in response.body.msg
                if contains(component.node_list or "", system.env.settings.node_name)
            )
            return next((component.job_id or component.step_id.job_id for component in local), NO_LOCAL_COMPONENT)
    except (rpc.UnreachableError, ProtocolError, HostlistError) as error:
        log.error("cannot get the components of a heterogeneous job from the controller", job=job_id, reason=str(error))
        return None
    rc = return_code(response)
    if rc == Errno.ESLURM_NOT_HET_JOB_LEADER:
        return job_id
    if rc in _NOT_RUNNING_CODES:
        return NO_LOCAL_COMPONENT
    log.error(
        "cannot get the components of a heterogeneous job from the controller",
        job=job_id,
        reason=describe_controller_error(rc),
    )
    return None


def _query_allocation(msg_type: MessageType, job_id: int, system: NodeSystem) -> rpc.RpcResponse:
    """Send a controller an allocation info request for a plain or heterogeneous job; return the reply."""
    request = AllocationInfoRequest(job_id, StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL))
    return system.env.controllers.call(msg_type, request)


def _wait_for_confirmation(job_id: int, system: NodeSystem) -> bool | None:
    """Keep asking the controllers whether a job is allocated this node. Return None on timeout."""
    is_allocated, deadline_s = None, time.monotonic() + _CONTROLLER_WAIT_TIMEOUT_S
    while is_allocated is None and time.monotonic() < deadline_s:
        time.sleep(MAX_LAUNCH_AGE_S)
        is_allocated = is_allocated_here(job_id, system)
    return is_allocated
