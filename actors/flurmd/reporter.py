"""The actor that resends reports to the controllers until one acknowledges them.

Calls    PrepareToStop -> bool
Casts    Report: deliver it, unless the same report is already queued
Infos    DeliveryResult, from the sending threads; ("retry", job_id)
Effects  RPCs to the controllers from a few threads, in order within each job; notifies the steps actor of
         acknowledgements

The reporter stores nothing durably. After a crash, the steps actor resends all reports, based on the spool.
"""

import time
from collections import deque
from typing import Any

import msgspec
import structlog

from flurm.net import rpc
from flurm.node.daemon import messages as m
from flurm.node.daemon.controllers import ControllerClient, describe_controller_error, retry_delay_s, return_code
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.daemon.step_completion_tree import PARENT_TIMEOUT_S, StepCompletionTree
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.util.linked_pool import LinkedPool
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.flurm_extensions import with_report_delay
from protocol.messages.launch import BatchComplete
from protocol.messages.steps import StepComplete
from protocol.schema import Record

SENDERS = 4
MAX_RETRY_DELAY_S = 15.0
MIN_DELAY_S = 2
"""A completion that is reported sooner counts as prompt."""
NO_REPLY_TYPES = frozenset({MessageType.MESSAGE_EPILOG_COMPLETE})
FINAL_CODES = frozenset(
    {
        0,
        Errno.ESLURM_INVALID_JOB_ID,
        Errno.ESLURM_ALREADY_DONE,
        Errno.ESLURM_JOB_FINISHED,
        Errno.ESLURM_JOB_PENDING,
        Errno.ESLURM_TRANSITION_STATE_NO_UPDATE,
    }
)
"""Return codes after which a retry is pointless: the report was accepted or is obsolete."""

REFUSAL_CODES = frozenset({Errno.ESLURM_DISABLED, Errno.ESLURM_BATCH_ONLY})
"""Return codes with which a controller declines an operation for this job."""

log = structlog.get_logger(__name__)


class DeliveryResult(msgspec.Struct, frozen=True):
    """The outcome of one attempt to send a job's oldest queued status report to the controller.

    `done` means that no retry is needed, and `refused` that the controller declined the operation.
    """

    job_id: int
    done: bool
    reason: str = ""
    refused: bool = False


class State(msgspec.Struct):
    """Each job's queue of status reports for the controller, and its count of failed attempts.

    The first entry of a queue is the one being delivered.
    """

    controllers: ControllerClient
    senders: LinkedPool
    waiting: dict[int, deque[m.Report]] = msgspec.field(default_factory=dict)
    failed: dict[int, int] = msgspec.field(default_factory=dict)


class Reporter(GenServer[NodeEnvironment]):
    """The actor that reliably delivers this node's job reports to a controller."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Create the threads that send job reports to the controller, and queue a request for old reports."""
        senders = LinkedPool("sends job status reports to the controller", SENDERS)
        return Ok(State(self.system.env.controllers, senders), continue_="ask")

    def handle_continue(self, what: Any, state: State) -> NoReply:
        """Ask the steps actor to resend all job reports that no controller has acknowledged."""
        self.cast(m.STEPS, m.ResendReports())
        return NoReply(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        """Answer PrepareToStop with whether any job report has yet to reach the controller."""
        match request:
            case m.PrepareToStop():
                return Reply(bool(state.waiting), state)
        raise NotImplementedError(f"{request!r}")

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Queue a job's report for the controller unless it is a duplicate, and send it if it is first."""
        match message:
            case m.Report(job_id, name):
                queue = state.waiting.setdefault(job_id, deque())
                if all(report.name != name for report in queue):
                    queue.append(message)
                    if len(queue) == 1:
                        self._send(job_id, state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Handle the outcome of sending a job report to the controller, or the timer for a retry."""
        match message:
            case DeliveryResult(job_id, _, reason, True) if state.waiting[job_id][0].fallback is not None:
                self._send_fallback(job_id, reason, state)
            case DeliveryResult(job_id, True):
                self._on_delivered(job_id, state)
            case DeliveryResult(job_id, _, reason):
                self._retry_later(job_id, reason, state)
            case ("retry", int(job_id)):
                self._send(job_id, state)
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        """Shut down the threads that send job reports, without waiting for them."""
        state.senders.shutdown(wait=False, cancel_futures=True)

    def format_status(self, state: State) -> Any:
        """Return the names of the undelivered reports, by job ID."""
        return {"waiting": {job_id: [report.name for report in queue] for job_id, queue in state.waiting.items()}}

    def _send(self, job_id: int, state: State) -> None:
        """Start sending a job's oldest queued report to the controller on a sender thread."""
        report, pid, system = state.waiting[job_id][0], self.pid, self.system
        state.senders.submit(lambda: system.info(pid, deliver(report, state.controllers, system.env.completion_tree)))

    def _on_delivered(self, job_id: int, state: State) -> None:
        """Dequeue a delivered report, notify the steps actor, and send the job's next report."""
        queue = state.waiting[job_id]
        report = queue.popleft()
        state.failed.pop(job_id, None)
        log.debug("job status reported to the controller", job=job_id, report=report.name)
        if report.done is not None:
            self.cast(m.STEPS, report.done)
        if queue:
            self._send(job_id, state)
        else:
            del state.waiting[job_id]

    def _send_fallback(self, job_id: int, reason: str, state: State) -> None:
        """Replace a job report that the controller refused with its alternative request, and send that."""
        queue = state.waiting[job_id]
        refused = queue.popleft()
        assert refused.fallback is not None
        log.info(
            "controller refused a job status report; sending the fallback request",
            job=job_id,
            report=refused.name,
            reason=reason,
        )
        queue.appendleft(refused.fallback)
        self._send(job_id, state)

    def _retry_later(self, job_id: int, reason: str, state: State) -> None:
        """Log a failed delivery of a job's report to the controller, and schedule a retry with backoff."""
        attempts = state.failed[job_id] = state.failed.get(job_id, 0) + 1
        delay_s = retry_delay_s(attempts, MAX_RETRY_DELAY_S)
        log.warning(
            "cannot report job status to the controller; will retry", job=job_id, reason=reason, retry_s=delay_s
        )
        self.send_after(delay_s, ("retry", job_id))


def deliver(report: m.Report, controllers: ControllerClient, tree: StepCompletionTree) -> DeliveryResult:
    """Make one attempt to send a job status report to the controller. Runs in a sender thread.

    A step completion is first offered to this node's parent in the step's completion tree.
    """
    try:
        if isinstance(report.record, StepComplete) and tree.report_to_parent(report.record, PARENT_TIMEOUT_S):
            return DeliveryResult(report.job_id, True)
        response = controllers.call(report.msg_type, _with_delay(report, controllers))
    except rpc.NoResponseError as error:
        return DeliveryResult(report.job_id, report.msg_type in NO_REPLY_TYPES, str(error))
    except (rpc.UnreachableError, ProtocolError) as error:
        return DeliveryResult(report.job_id, False, str(error))
    except Exception as error:
        log.exception(
            "unexpected error while reporting job status to the controller", job=report.job_id, report=report.name
        )
        return DeliveryResult(report.job_id, False, repr(error))
    code = return_code(response)
    reason = describe_controller_error(code)
    is_final = report.accepts_any_reply or code in FINAL_CODES or (report.is_optional and code in REFUSAL_CODES)
    return DeliveryResult(report.job_id, is_final, reason, refused=code in REFUSAL_CODES)


def _with_delay(report: m.Report, controllers: ControllerClient) -> Record:
    """Return a report's message. A late completion tells FLURM's controller how long ago the work ended."""
    record, delay_s = report.record, int(time.time() - report.ended_s) if report.ended_s else 0
    if delay_s >= MIN_DELAY_S and isinstance(record, BatchComplete | StepComplete) and controllers.detect_flurm():
        return msgspec.structs.replace(record, jobacct=with_report_delay(record.jobacct, delay_s))
    return record
