"""Job listings that are decoded as they are read, so that a command holds only what it needs of each job."""

from collections.abc import Collection, Iterable, Iterator
from itertools import starmap
from operator import attrgetter
from typing import TYPE_CHECKING, cast

import msgspec

from flurm.client.errors import RpcError
from flurm.net.rpc import lazy_job_listings
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.messages.job_info import JobInfo, JobInfoResponse
from protocol.schema import Record

if TYPE_CHECKING:
    from flurm.client.connection import ControllerClient


def stream_jobs(controller: ControllerClient, msg_type: MessageType, query: Record) -> Iterator[JobInfo]:
    """Fetch a job listing, and return an iterator that decodes its jobs. Both can raise RpcError."""
    with lazy_job_listings():
        return checked(controller.fetch(JobInfoResponse, msg_type, query).jobs)


def checked(jobs: Iterable[JobInfo]) -> Iterator[JobInfo]:
    """Yield the jobs of a lazy listing. Raises RpcError if one cannot be decoded."""
    try:
        yield from jobs
    except DecodeError as error:
        raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR) from error


def keep_attributes(jobs: Iterable[JobInfo], names: Collection[str]) -> list[JobInfo]:
    """Return small records that stand in for the jobs, and have only their ID, state and the named attributes."""
    fields = sorted({"job_id", "job_state", *(name.partition(".")[0] for name in names)})
    record = msgspec.defstruct("PartialJobInfo", fields, gc=False)
    return cast("list[JobInfo]", list(starmap(record, map(attrgetter(*fields), jobs))))
