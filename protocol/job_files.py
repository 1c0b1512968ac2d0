"""The messages in which a node returns one small file from each of many job directories, for `flurm results`."""

import errno
from typing import Annotated

import msgspec

from protocol.request import Request

MAX_DIRECTORIES, MAX_FILE_BYTES = 5000, 1 << 20
DIRECTORY_NAME = "job-[0-9a-f_-]{1,40}"
NO_DIRECTORY = -1
"""The error if the node has no such directory of the caller."""
DOUBTED = errno.ESTALE
"""The error if the node may have lost some of what the job wrote."""


class JobFile(msgspec.Struct, omit_defaults=True):
    """A file's content and modification time, or the errno for which it could not be read."""

    data: bytes = b""
    mtime_ns: int = 0
    error: int = 0


class ReadJobFiles(msgspec.Struct, Request[list[JobFile]]):
    """A request for the file `path` in each directory. The reply covers as many of the first ones as fit."""

    directory_names: Annotated[
        list[Annotated[str, msgspec.Meta(pattern=rf"^{DIRECTORY_NAME}\Z")]], msgspec.Meta(max_length=MAX_DIRECTORIES)
    ]
    path: Annotated[str, msgspec.Meta(max_length=4096)]
