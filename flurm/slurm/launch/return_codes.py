"""Interpretation of a node daemon's response to a launch or termination request."""

from typing import NamedTuple

from flurm.core.records.storage import SPOOL_FULL_REASON
from protocol import messages as wire
from protocol.errno import Errno
from protocol.schema import Record

NODE_FAULT_REASONS = {
    int(Errno.ESLURMD_CREATE_BATCH_DIR_ERROR): SPOOL_FULL_REASON,
    int(Errno.ESLURMD_CREATE_BATCH_SCRIPT_ERROR): "SlurmdSpoolDir cannot be written",
    int(Errno.ESLURMD_FORK_FAILED): "Out of processes or open files",
}
"""Errors that any other job would also get on this node, with their drain reasons."""
_EAGAIN = 11
LAUNCH_TIMED_OUT = int(Errno.SLURM_COMMUNICATIONS_SEND_ERROR)
"""flurmd did not process the launch in time and may still start the job."""
_RETRYABLE = frozenset(
    {_EAGAIN, LAUNCH_TIMED_OUT, int(Errno.ESLURMD_TOO_MANY_RPCS), int(Errno.ESLURMD_CREDENTIAL_REVOKED)}
)
"""Transient errors.

A credential counts as revoked unless it is at least a second newer than the job's last termination on the node.
"""
PROLOG_ERROR = "Prolog error"


class LaunchResult(NamedTuple):
    """The outcome of a launch request: accepted (no error), rejected, or to be retried."""

    error: str | None
    retry: bool = False
    drains: bool = False
    """Whether the node is at fault and must be drained."""


def parse_launch_response(msg_type: int, body: Record | None) -> LaunchResult:
    """Classify the response to a batch launch. A daemon that already has the job counts as success."""
    code = _return_code(msg_type, body)
    if code is None:
        return LaunchResult(f"unexpected answer {msg_type} to a batch launch", retry=True)
    if code in (0, Errno.ESLURM_DUPLICATE_JOB_ID):
        return LaunchResult(None)
    if code in _RETRYABLE:
        return LaunchResult(_format_error(code), retry=True)
    if code in NODE_FAULT_REASONS:
        return LaunchResult(NODE_FAULT_REASONS[code], drains=True)
    return LaunchResult(_format_error(code))


def is_already_complete(msg_type: int, body: Record | None) -> bool:
    """Return whether the response to a termination reports that nothing of the job remains on the node."""
    return _return_code(msg_type, body) == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE


def _return_code(msg_type: int, body: Record | None) -> int | None:
    """Return the code in a node daemon's response, or None if it is not a return code message."""
    if isinstance(body, wire.ReturnCode | wire.ReturnCodeText):
        return body.return_code
    return None


def _format_error(code: int) -> str:
    """Format a Slurm error code as `text (code)`, or as `error code` if it is unknown."""
    text = next((errno.text for errno in Errno if errno == code), "")
    return f"{text} ({code})" if text else f"error {code}"
