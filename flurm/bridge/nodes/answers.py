"""What the answers of node daemons to a launch and to a termination mean."""

from __future__ import annotations

from typing import NamedTuple

from protocol import messages as wire
from protocol.errno import Errno
from protocol.schema import Record

__all__ = ["NODE_FAILS", "TOO_SLOW", "Verdict", "is_already_gone", "verdict_of"]

NODE_FAILS = {
    int(Errno.ESLURMD_CREATE_BATCH_DIR_ERROR): "SlurmdSpoolDir is full",
    int(Errno.ESLURMD_CREATE_BATCH_SCRIPT_ERROR): "SlurmdSpoolDir cannot be written",
    int(Errno.ESLURMD_FORK_FAILED): "Out of processes or open files",
}
"""Refusals that every other job would get there too."""
_EAGAIN = 11
TOO_SLOW = int(Errno.SLURM_COMMUNICATIONS_SEND_ERROR)
"""flurmd has not come to it in time, and may yet start the job."""
_AGAIN = frozenset({_EAGAIN, TOO_SLOW, int(Errno.ESLURMD_TOO_MANY_RPCS), int(Errno.ESLURMD_CREDENTIAL_REVOKED)})
"""Refusals that pass: a credential is revoked that is not at least a second younger than the job's last end there."""


class Verdict(NamedTuple):
    """What a node daemon made of a launch: accepted (no error), refused, or to be asked again."""

    error: str | None
    retry: bool = False
    drains: bool = False
    """Whether the fault is the node's own, which is to get no further job."""


def verdict_of(msg_type: int, body: Record | None) -> Verdict:
    """What the answer to a batch launch says. A daemon that has the job already has accepted it."""
    code = _return_code(msg_type, body)
    if code is None:
        return Verdict(f"unexpected answer {msg_type} to a batch launch", retry=True)
    if code in (0, Errno.ESLURM_DUPLICATE_JOB_ID):
        return Verdict(None)
    if code in _AGAIN:
        return Verdict(_describe(code), retry=True)
    if code in NODE_FAILS:
        return Verdict(NODE_FAILS[code], drains=True)
    return Verdict(_describe(code))


def is_already_gone(msg_type: int, body: Record | None) -> bool:
    """Whether the answer to a termination says that nothing of the job is on the node."""
    return _return_code(msg_type, body) == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE


def _return_code(msg_type: int, body: Record | None) -> int | None:
    if isinstance(body, wire.ReturnCode | wire.ReturnCodeText):
        return body.return_code
    return None


def _describe(code: int) -> str:
    text = next((known.text for known in Errno if known == code), "")
    return f"{text} ({code})" if text else f"error {code}"
