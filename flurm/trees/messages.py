"""The requests for a stored tree and for a live directory, each with the type of its reply.

A message is a line of JSON with its fields, followed by its `data`. The previous release must understand the names.
"""

import json
from typing import Any, Literal

import msgspec

from flurm.trees.listing import Head, Verdict
from protocol.request import Request


class Operation(msgspec.Struct, tag_field="do", tag=str.lower, frozen=True):
    """The base class of the requests."""


class Done(msgspec.Struct):
    """The reply that says nothing more."""


class Blob(msgspec.Struct):
    """The content of a blob."""

    data: bytes = b""


class Names(msgspec.Struct):
    """The names of blobs."""

    blobs: list[str]


class Generations(msgspec.Struct):
    """The number of the current generation of each of several copies, or 0 for one that has none."""

    generations: list[int]


class Open(Operation, Request[Head], frozen=True):
    """Create a copy if needed, and shut out the senders with a lower epoch."""

    owner: str = ""
    epoch: int = 0
    labels: dict[str, Any] = {}


class GetHead(Operation, Request[Head], tag="head", frozen=True):
    """Return the record of a copy. Fails with ENOENT if there is none."""


class Missing(Operation, Request[Names], frozen=True):
    """Return the blobs that no copy of the owner has. `owner` counts only if this copy has yet to be created."""

    blobs: list[str]
    owner: str = ""


class Reserve(Operation, Request[Done], frozen=True):
    """Fail unless there is room for so many bytes."""

    size: int


class Put(Operation, Request[Done], frozen=True):
    """Check and store a blob."""

    blob: str
    data: bytes


class Get(Operation, Request[Blob], frozen=True):
    """Return a blob. The holder checks it unless the caller does."""

    blob: str
    is_checked: bool = False


class Commit(Operation, Request[Head], frozen=True):
    """Make a generation current that is `age_s` old. Unless it `is_whole`, it becomes `Head.remains`."""

    pages: list[str] = []
    epoch: int = 0
    labels: dict[str, Any] = {}
    age_s: float = 0
    is_whole: bool = True
    previous: Literal["drop", "keep", "replace"] = "drop"
    """The fate of `Head.previous`. With "replace", the generation that was current takes its place."""


class Discard(Operation, Request[Done], frozen=True):
    """Delete these blobs, or all with a prefix, if no generation has them. Without either, `Head.previous` goes too."""

    blobs: list[str] | None = None
    prefix: str = ""


class NewCopy(msgspec.Struct, frozen=True):
    """A copy with its first generation, and the name and size of each blob that is sent along."""

    name: str
    owner: str
    labels: dict[str, Any]
    pages: list[str]
    blobs: list[tuple[str, int]]
    age_s: float = 0


class Create(Operation, Request[Generations], frozen=True):
    """Open, fill and commit several copies. `data` has their blobs in order."""

    copies: list[NewCopy]
    data: bytes


StoreRequest = Open | GetHead | Missing | Reserve | Put | Get | Commit | Discard | Create
StoreRead = GetHead | Get
"""The requests that a copy's owner may make."""


class Found(msgspec.Struct):
    """Whether a source exists. Hosts that see the same file have the same `identity`, which is "" for none."""

    identity: str = ""
    is_literal: bool = True
    """Whether the pattern is the name of the only source."""
    is_doubted: bool = False
    """Whether the directory's host may have lost some of what was written there."""
    is_in_use: bool = False
    """Whether its job has a step there."""
    verdict: Verdict = Verdict()
    """The verdict on the last save of the directory's last run."""


class Size(msgspec.Struct):
    """The space that a source takes, or as much of it as could be counted in time."""

    size: int


class Page(msgspec.Struct):
    """Some `flurm.trees.rows` and their data, and where the next page begins unless this is the last."""

    entries: list[list[Any]] = []
    cursor: list[str | int] | None = None
    data: bytes = b""
    waiting_for: str = ""
    """The next file, if the page is empty because that is being saved."""
    is_listing: bool = False
    """Whether the files come without their data."""
    overlap_crc: int | None = None
    """The checksum that was found in place of a cursor's `UNKNOWN_CRC`."""


class Prepared(msgspec.Struct):
    """The directory that receives a copy, and the source's new name or ""."""

    directory: str
    name: str


class Find(Operation, Request[Found], frozen=True):
    """Look for a name or a shell pattern in the directory `path`."""

    path: str
    pattern: str


class Measure(Operation, Request[Size], frozen=True):
    """Add up the sizes of a source."""

    path: str
    pattern: str


class Read(Operation, Request[Page], frozen=True):
    """Return the page of a source after a cursor. `marker` and `name` identify the destination, if there is one."""

    path: str
    pattern: str
    cursor: list[str | int]
    marker: str
    name: str
    is_submission: bool = False
    lists: bool = False
    only: list[str] | None = None
    """The files to return, in order, if not all entries are wanted."""


class Prepare(Operation, Request[Prepared], frozen=True):
    """Resolve a destination as cp does, and create its marker file. With `is_directory`, create it if needed."""

    path: str
    marker: str
    is_directory: bool


class Write(Operation, Request[Page], frozen=True):
    """Store a page in a prepared destination, and return the entries that were left out."""

    path: str
    marker: str
    pattern: str
    name: str
    entries: list[list[Any]]
    data: bytes


class Finish(Operation, Request[Done], frozen=True):
    """Remove a destination's marker, and what has arrived of the files with these `paths`."""

    path: str
    marker: str
    pattern: str
    name: str
    paths: list[str]


DirectoryRequest = Find | Measure | Read | Prepare | Write | Finish
DirectoryRead = Find | Measure | Read


def encode(message: object) -> bytes:
    """Return the bytes of a request or reply."""
    data = getattr(message, "data", b"")
    fields = msgspec.to_builtins(message, builtin_types=(bytes,))
    fields.pop("data", None)
    return b"%b\n%b" % (json.dumps(fields).encode(), data)  # msgspec cannot encode a name that is not UTF-8.


def split(message: bytes) -> dict[str, Any]:
    """Return the fields of a message, with its `data`. Raises ValueError."""
    line, _, data = message.partition(b"\n")
    try:
        return dict(json.loads(line), data=data)
    except TypeError, RecursionError:
        raise ValueError("the message is not a JSON object") from None


def decode(message: bytes, kind: Any) -> Any:
    """Parse a message of a class, or of a union of requests. Raises ValueError."""
    return msgspec.convert(split(message), kind)
