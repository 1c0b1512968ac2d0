"""FLURM extension for listing and deleting a user's job directories on a node (`flurm clean`).

A `Request` travels in `protocol.extensions.CleanDirectories`. A node works for a limited time on each request, and the
client asks again for the rest.
"""

from typing import Annotated, Literal

import msgspec

MAX_DIRECTORIES = 500
"""The limit on the directories in one request, and in a reply about a node's own."""
CacheVariable = Literal["UV_CACHE_DIR", "XDG_CACHE_HOME"]
_Path = Annotated[str, msgspec.Meta(pattern=r"\A/[^\0]{0,4095}\Z")]


class Request(msgspec.Struct, frozen=True):
    """Delete the directories with the names in `delete`. Without any, list those whose names sort `after` this one."""

    after: str = ""
    delete: Annotated[list[str], msgspec.Meta(max_length=MAX_DIRECTORIES)] = []
    job_ids: Annotated[list[int], msgspec.Meta(max_length=MAX_DIRECTORIES)] = []
    """Unless this is empty, only the directories of these jobs and arrays are listed, and measured."""
    user: str | msgspec.UnsetType = msgspec.UNSET
    """The name of the directories' owner, by which a node of a joined cluster finds its own uid."""
    for_copies: bool = False
    """Whether the request is about the copies that the node holds for others, instead of its own directories."""
    uv_variables: dict[CacheVariable, _Path] | msgspec.UnsetType = msgspec.UNSET
    """If this is set, the last page of a listing also has the `UvCache` that the user has with these variables."""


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
    is_copy: bool = False


class UvCache(msgspec.Struct, frozen=True):
    """The cache in which uv keeps a user's downloads on one node. No job's directory includes it."""

    path: str = ""
    size: int | None = None
    """The disk space in bytes, or None if uv has failed or taken too long."""


class Reply(msgspec.Struct, frozen=True):
    """The first directories of the listing, or the outcomes for the first of those to delete."""

    directories: list[Directory] = []
    is_last: bool = True
    error: str = ""
    uv_cache: UvCache | msgspec.UnsetType = msgspec.UNSET
