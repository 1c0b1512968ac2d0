"""FLURM extension for listing and deleting a user's job directories on a node (`flurm clean`).

The request and its reply are REQUEST_FORWARD_DATA messages, as in `protocol.job_files`. The address names the user, and
the data is a `Request` or a `Reply` in JSON. A node works for a limited time on each request, and the client asks again
for the rest.
"""

from __future__ import annotations

import re
from typing import Annotated

import msgspec

CLEAN_PREFIX = "/dev/null/flurm-clean/"
MAX_DIRECTORIES = 500
"""The limit on the directories in one request or reply."""


class Request(msgspec.Struct, frozen=True):
    """Delete the directories with the names in `delete`. Without any, list those whose names sort `after` this one."""

    after: str = ""
    delete: Annotated[list[str], msgspec.Meta(max_length=MAX_DIRECTORIES)] = []
    job_ids: Annotated[list[int], msgspec.Meta(max_length=MAX_DIRECTORIES)] = []
    """Unless this is empty, only the directories of these jobs and arrays are listed, and measured."""


class Directory(msgspec.Struct, frozen=True):
    """One job directory on one node."""

    name: str
    job_id: int
    ended_s: float | None = None
    """When the node learned that the job had finished, or None if it has not."""
    size: int = 0
    """The disk space in bytes."""
    is_partial: bool = False
    """Whether `size` leaves out files, for lack of time or permission."""
    identity: str = ""
    """A text that is equal on nodes that share the directory, or "" if it does not exist."""
    error: str = ""
    """Why it was not deleted."""


class Reply(msgspec.Struct, frozen=True):
    """The first directories of the listing, or the outcomes for the first of those to delete."""

    directories: list[Directory] = []
    is_last: bool = True
    error: str = ""


def format_address(uid: int) -> str:
    """Return the address for a user's directories."""
    return f"{CLEAN_PREFIX}{uid}"


def parse_address(address: str | None) -> int | None:
    """Return the uid in an address, or None if it is invalid."""
    match = re.fullmatch(CLEAN_PREFIX + "([0-9]{1,10})", address or "")
    return int(match[1]) if match else None
