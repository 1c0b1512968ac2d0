"""Decoding of a job listing one job at a time. Decoded all at once, it takes five times the memory of its bytes."""

from struct import Struct

from msgspec.structs import replace

from protocol.codec import iter_records
from protocol.errors import DecodeError
from protocol.messages.job_info import JobInfo, JobInfoResponse

HEADER = Struct(">Iqq")
"""The start of a RESPONSE_JOB_INFO body: the job count, the update time and the time of the last backfill cycle."""


def decode_lazily(data: bytes, offset: int, version: int) -> JobInfoResponse:
    """Decode the RESPONSE_JOB_INFO body at `offset`, with `jobs` as an iterator. Both can raise DecodeError."""
    if len(data) < offset + HEADER.size:
        raise DecodeError("RESPONSE_JOB_INFO", "", len(data), "the message body is truncated")
    response = JobInfoResponse(*HEADER.unpack_from(data, offset))
    return replace(response, jobs=iter_records(JobInfo, data, offset + HEADER.size, response.record_count, version))
