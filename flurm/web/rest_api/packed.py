"""RPC replies that are still in Slurm's wire format, so that they can be measured and passed on before decoding."""

from typing import Any, NamedTuple

import msgspec

from flurm.bridge.info.job_export import is_export, read_export
from flurm.net.persistent import PersistentRpcError
from flurm.net.rpc import UnreachableError
from protocol.chunked_body import Body
from protocol.codec import decode_body, iter_records
from protocol.constants import NO_VAL, DbdMessageType, MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.job_listing import decode_lazily
from protocol.messages import DbdJobs, DbJob, PersistReply, Reroute, ReturnCode, ReturnCodeText
from protocol.schema import Record

_COUNT_BYTES = 4
_RETURN_CODE_TYPES = (MessageType.RESPONSE_SLURM_RC, MessageType.RESPONSE_SLURM_RC_MSG)


class Rpc(NamedTuple):
    """A request to the controller in protocol `version`, or to the accounting service if that is None."""

    msg_type: int
    record: Record | None
    version: int | None = None


class PackedReply(NamedTuple):
    """The message type, protocol version and undecoded body of a reply."""

    msg_type: int
    version: int
    body: Body


def decode_controller_reply(reply: PackedReply, *, lazily: bool = False) -> Record:
    """Decode a reply of the controller. Raises PersistentRpcError if it reports an error.

    With `lazily`, the `jobs` of a job listing are an iterator, which needs a fifth of the memory.
    """
    msg_type, version, data = reply.msg_type, reply.version, bytes(reply.body)
    if msg_type == MessageType.RESPONSE_JOB_INFO and is_export(data):
        response = read_export(data, version)
        return response if lazily else msgspec.structs.replace(response, jobs=list(response.jobs))
    if lazily and msg_type == MessageType.RESPONSE_JOB_INFO:
        return decode_lazily(data, 0, version)
    body = decode_body(msg_type, data, version, trailing=True)
    if msg_type in _RETURN_CODE_TYPES and isinstance(body, ReturnCode | ReturnCodeText) and body.return_code:
        code = body.return_code - (1 << 32) if body.return_code >= 1 << 31 else body.return_code
        raise PersistentRpcError(code, getattr(body, "err_msg", None))
    if isinstance(body, Reroute):
        cluster_name = body.working_cluster_rec.name
        raise PersistentRpcError(Errno.ESLURM_NOT_SUPPORTED, f"This request must be sent to cluster {cluster_name}")
    if body is None:
        raise PersistentRpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
    return body


def decode_accounting_reply(reply: PackedReply) -> Any:
    """Decode a reply of the accounting service. The `items` of a job history are an iterator, unless it is empty.

    Raises PersistentRpcError if it reports an error, and UnreachableError if it is malformed.
    """
    data = bytes(reply.body)
    if reply.msg_type == DbdMessageType.DBD_GOT_JOBS and 0 < _record_count(data) < NO_VAL:
        jobs = iter_records(DbJob, data, _COUNT_BYTES, _record_count(data), reply.version)
        return msgspec.structs.replace(DbdJobs(), items=jobs)
    try:
        body = decode_body(reply.msg_type, data, reply.version)
    except DecodeError as error:
        raise UnreachableError(str(error)) from error
    if isinstance(body, PersistReply) and body.rc:
        raise PersistentRpcError(body.rc, body.comment)
    return body


def _record_count(data: bytes) -> int:
    """Return the number of records in a listing, with which its body starts."""
    return int.from_bytes(data[:_COUNT_BYTES])
