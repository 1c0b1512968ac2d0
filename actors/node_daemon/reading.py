"""A request's body as a record, also where its sender has mislabelled a part of it.

slurmctld 26.05 makes a step's credential in the release in which the job's nodes have registered. Its srun hands those
bytes on, and names its own release as theirs. Whether they were read rightly in the end, their signature shows.
"""

from __future__ import annotations

from typing import Any

from actors.node_daemon.settings import NEWEST_SPOKEN
from protocol.codec import decode_body, pack, unpack_at
from protocol.constants import MessageType
from protocol.errors import DecodeError
from protocol.frame import Frame
from protocol.messages.common import StepId

__all__ = ["record_in"]


def record_in(frame: Frame) -> Any:
    """Raises DecodeError."""
    try:
        return decode_body(frame.msg_type, frame.body, frame.version, trailing=True)
    except DecodeError:
        if frame.msg_type != MessageType.REQUEST_LAUNCH_TASKS or frame.version <= NEWEST_SPOKEN:
            raise
    return decode_body(frame.msg_type, _relabelled(bytes(frame.body), frame.version), frame.version, trailing=True)


def _relabelled(launch: bytes, version: int) -> bytes:
    """The label stands before the credential, which begins with the same step as the launch."""
    step = pack(unpack_at(StepId, launch, 0, version)[0], NEWEST_SPOKEN)
    return launch.replace(version.to_bytes(2, "big") + step, NEWEST_SPOKEN.to_bytes(2, "big") + step, 1)
