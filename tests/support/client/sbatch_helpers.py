"""Helpers that `unit/client/test_sbatch.py` shares with other test modules."""

from __future__ import annotations

from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from protocol.auth import MungeKey, Signer
from protocol.constants import MessageType
from protocol.messages import (
    JobDescription,
    ReturnCode,
    SubmitResponse,
)
from protocol.schema import Record


class RecordingController(ControllerClient):
    """A fake controller that accepts and records every request, or raises `refusal` if that is set."""

    def __init__(self, refusal: RpcError | None = None) -> None:
        super().__init__([("localhost", 1)], Signer(MungeKey(bytes(32)), 0, 0))
        self.requests: list[Record | None] = []
        self.refusal = refusal

    def request(
        self,
        msg_type: MessageType,
        record: Record | None = None,
        *,
        address: tuple[str, int] | None = None,
        version=None,
    ) -> Record:
        """Record the request and return a success response."""
        if self.refusal is not None:
            raise self.refusal
        self.requests.append(record)
        return SubmitResponse(job_id=7) if isinstance(record, JobDescription) else ReturnCode()
