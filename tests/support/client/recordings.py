"""Replay of the responses that a real slurmctld sent to Slurm's own commands."""

import base64
import json
import zlib
from collections.abc import Mapping
from pathlib import Path

import msgspec

from flurm.client.connection import VERSION, ControllerClient
from flurm.client.errors import RpcError
from protocol.auth import MungeKey, Signer
from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import ReturnCode
from protocol.schema import Record

DATA = Path(__file__).parents[2] / "data" / "client" / "recorded.json"
USERS = {0: "root", 1001: "alice", 1002: "bob", 64030: "slurm"}
_RESPONSE_TYPES = {
    MessageType.REQUEST_JOB_INFO: MessageType.RESPONSE_JOB_INFO,
    MessageType.REQUEST_JOB_INFO_SINGLE: MessageType.RESPONSE_JOB_INFO,
    MessageType.REQUEST_JOB_USER_INFO: MessageType.RESPONSE_JOB_INFO,
    MessageType.REQUEST_JOB_STEP_INFO: MessageType.RESPONSE_JOB_STEP_INFO,
    MessageType.REQUEST_NODE_INFO: MessageType.RESPONSE_NODE_INFO,
    MessageType.REQUEST_PARTITION_INFO: MessageType.RESPONSE_PARTITION_INFO,
    MessageType.REQUEST_BUILD_INFO: MessageType.RESPONSE_BUILD_INFO,
    MessageType.REQUEST_STATS_INFO: MessageType.RESPONSE_STATS_INFO,
    MessageType.REQUEST_SHARE_INFO: MessageType.RESPONSE_SHARE_INFO,
    MessageType.REQUEST_ASSOC_MGR_INFO: MessageType.RESPONSE_ASSOC_MGR_INFO,
    MessageType.REQUEST_JOB_STEP_STAT: MessageType.RESPONSE_JOB_STEP_STAT,
}


class Recording(msgspec.Struct):
    """A recorded command: its arguments, its time, its stdout and the controller's replies by message type."""

    argv: list[str]
    now_s: int
    stdout: str
    replies: dict[str, str]

    def bodies(self) -> dict[int, bytes]:
        """Return the decompressed response bodies by message type."""
        return {int(msg_type): zlib.decompress(base64.b64decode(text)) for msg_type, text in self.replies.items()}


def load_recordings() -> list[Recording]:
    """Load all recorded commands."""
    return msgspec.convert(json.loads(DATA.read_text()), list[Recording])


class ReplayController(ControllerClient):
    """A fake controller that replies from a recording and stores the requests in `requests`."""

    def __init__(self, bodies: Mapping[int, bytes], names: list[str]) -> None:
        signer = Signer(MungeKey(bytes(32)), 1001, 1001)
        super().__init__([(name, 6817) for name in names], signer, names=names)
        self.bodies = dict(bodies)
        self.requests: list[tuple[int, Record | None]] = []

    def request(
        self,
        msg_type: MessageType,
        record: Record | None = None,
        *,
        address: tuple[str, int] | None = None,
        version=None,
    ) -> Record:
        """Return the recorded response. Only the first controller responds to pings."""
        self.requests.append((msg_type, record))
        if msg_type == MessageType.REQUEST_PING:
            if address is not None and address != self.addresses[0]:
                raise RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
            return ReturnCode()
        response_type = _RESPONSE_TYPES[msg_type]
        body = decode_body(response_type, self.bodies[response_type], VERSION)
        assert body is not None
        return body
