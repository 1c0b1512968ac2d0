"""Requests that wait for a change, so that `flurm run`, `flurm logs --follow` and `flurm wait` need not poll.

They only save time. A daemon that has too many of them answers EBUSY, and Slurm's do not know them. After any error,
the client polls for a while.
"""

from typing import Annotated, Literal

import msgspec

from protocol.messages.job_info import JobInfoResponse
from protocol.request import Request

MAX_WAIT_MS = 3000
"""Less than the time after which a gateway takes a node for unreachable."""
_Id = Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)]
_WaitMs = Annotated[int, msgspec.Meta(ge=0, le=MAX_WAIT_MS)]


class AwaitJob(msgspec.Struct, Request[JobInfoResponse]):
    """A request for the records of a job or an array, once it or one task has started or finished, or after a time."""

    job_id: _Id
    task_id: _Id | None
    until: Literal["start", "end"]
    wait_ms: _WaitMs
    run: _Id | None = None
    """A restart count. If there is one, the wait also ends when the job has another."""


class AwaitOutput(msgspec.Struct, Request[bytes]):
    """A `JobOutputRequest` that the node answers once the chunk no longer has `known_bytes`.

    The error is ETIMEDOUT after `wait_ms`, and ESLURM_ALREADY_DONE if the run's script has ended.
    """

    job_id: _Id
    run: _Id
    stream: Literal["stdout", "stderr"]
    offset: Annotated[int, msgspec.Meta(ge=0, lt=10**18)]
    known_bytes: _Id
    wait_ms: _WaitMs
