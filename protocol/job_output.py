"""FLURM extension for reading a batch job's output from its node.

The request is a REQUEST_FORWARD_DATA to an address that cannot be a socket, so Slurm's slurmd returns an error. flurmd
replies with the same message type: the address is the file's path, and the data is one chunk (empty at end of file).
The reply is never signed, because it has a request's type and the user chooses its content.

The `usage` stream returns the node's CPU and memory samples for the job in a single chunk. A request `for_status`
returns the file's modification time and size instead of its content.
"""

import re
from typing import NamedTuple

CHUNK_BYTES = 1 << 20


class JobOutputRequest(NamedTuple):
    """A request for a chunk of a job's stdout, stderr, usage samples or image pulls, from byte `offset`."""

    job_id: int
    stream: str
    offset: int
    for_third_party: bool = False
    """Whether the data is for someone other than the job's owner."""
    for_status: bool = False
    """Whether to return the input of `parse_file_status`."""


class FileStatus(NamedTuple):
    """The modification time and the size of an output file. A third party gets the size of what it may read."""

    mtime_ns: int
    size: int


def parse_file_status(data: bytes) -> FileStatus | None:
    """Parse the reply to a request `for_status`. Return None if the job has not opened the file yet."""
    match = re.fullmatch(rb"(-?[0-9]{1,30}) ([0-9]{1,20})", data)
    return FileStatus(int(match[1]), int(match[2])) if match else None
