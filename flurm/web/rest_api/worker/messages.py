"""The messages between the controller and its REST worker.

For each request, the controller passes one end of a new socket pair over the worker's standard input. On that channel:

    controller                      worker
    Task                       ->
                               <-   Rpc             (repeated, also while streaming)
    Reply or RpcFailure        ->
                               <-   Started         (the end, if it holds the whole body)
    the client's socket        ->                   (after the HTTP header has been sent)
                               <-   Progress        (repeated)
                               <-   Finished

The worker may send Failed at any time instead. The controller cancels a request by closing its channel.

A message is a header with two lengths, a pickled object and a raw payload. Both processes run the same code as the same
user, and the sockets have no address that another process could connect to.
"""

import pickle
from struct import Struct
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from flurm.core.records.users import UserDirectory
    from flurm.web.rest_api.execution import ApiRequest


HEADER = Struct(">IQ")


class Task(NamedTuple):
    """A request to answer, the settings that read-only operations use, and how to send the body."""

    request: ApiRequest
    cluster_name: str
    accounting_storage_type: str | None
    is_chunked: bool
    """Whether the body uses the chunked transfer coding, which HTTP/1.0 lacks."""
    chunk_bytes: int
    client_timeout_s: float
    directory: UserDirectory | None = None
    """The names behind the cluster's uids and gids."""


class Reply(NamedTuple):
    """The reply to an RPC. The payload is its body."""

    msg_type: int
    version: int


class RpcFailure(NamedTuple):
    """The Slurm error for an RPC that got no reply. `code` is None if the accounting service is unreachable."""

    code: int | None
    text: str


class Started(NamedTuple):
    """The operation has run, with `error` as its first error. If `is_complete`, the payload is the whole body."""

    error: int | None
    is_complete: bool


class Progress(NamedTuple):
    """The worker is still sending the body."""


class Finished(NamedTuple):
    """The worker has stopped sending. The body is incomplete if the client disconnected or stopped reading."""

    is_complete: bool


class Failed(NamedTuple):
    """The request failed with a Slurm error. `traceback` is set if the worker itself is at fault."""

    code: int
    text: str
    traceback: str = ""


def encode(message: object, payload_size: int) -> bytes:
    """Return the bytes to send before a payload of this size."""
    data = pickle.dumps(message)
    return HEADER.pack(len(data), payload_size) + data


def decode(data: bytes) -> Any:
    """Return the message that follows a header."""
    return pickle.loads(data)  # noqa: S301  # See the module docstring.
