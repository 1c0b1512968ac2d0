"""Decoding of request bodies, including launches whose credential has the wrong version label.

slurmctld 26.05 encodes a step's credential in the version with which the job's nodes registered. Its srun forwards
those bytes but labels them with its own version. The signature later confirms that they were decoded correctly.
"""

from typing import Any

from flurm.node.daemon.settings import PREFERRED_VERSION
from protocol.codec import decode_body, pack, unpack_at
from protocol.constants import MessageType
from protocol.errors import DecodeError
from protocol.frame import Frame
from protocol.messages.common import StepId


def decode_request(frame: Frame) -> Any:
    """Decode a request's body, retrying a task launch with a corrected credential version.

    Raises DecodeError.
    """
    try:
        return decode_body(frame.msg_type, frame.body, frame.version, trailing=True)
    except DecodeError:
        if frame.msg_type != MessageType.REQUEST_LAUNCH_TASKS or frame.version <= PREFERRED_VERSION:
            raise
    return decode_body(
        frame.msg_type, _fix_credential_version(bytes(frame.body), frame.version), frame.version, trailing=True
    )


def _fix_credential_version(launch: bytes, version: int) -> bytes:
    """Replace the version label before a launch's credential, which starts with the launch's own step ID."""
    step = pack(unpack_at(StepId, launch, 0, version)[0], PREFERRED_VERSION)
    return launch.replace(version.to_bytes(2, "big") + step, PREFERRED_VERSION.to_bytes(2, "big") + step, 1)
