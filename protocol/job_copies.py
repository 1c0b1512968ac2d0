"""FLURM extensions with which nodes, commands and the controllers talk about the second copies of jobs' files.

The files themselves go from node to node (`protocol.extensions.StoredCopy` and `CopiedOutput`).
"""

from typing import Annotated

import msgspec

from protocol.request import Request

MAX_HOLDERS, MAX_REPORTED, MAX_TEXT_CHARS = 16, 500, 300
MAX_NAMED_JOBS, MAX_ASKED, MAX_NOTICE_CHARS = 20, 2000, 2000
BEHIND = "the copy is more than ten minutes behind"
"""The start of the `problem` of a directory whose changes have long been in no generation."""
_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
_Text = Annotated[str, msgspec.Meta(max_length=MAX_TEXT_CHARS)]


def directory_copy_name(directory_name: str, rank: int) -> str:
    """Return the name of the copy of the directory on a job's node with this rank, which is 0 for the first."""
    return f"{directory_name}.{rank}"


class OutputHeader(msgspec.Struct, frozen=True):
    """The origin and the state of a copied output file."""

    job_id: int
    node: str
    stream: str
    owner: str
    name: str
    """The name under which `flurm clean` lists it."""
    run: int
    path: str
    mtime_ns: int
    size: int
    is_final: bool
    updated_s: float = 0


class ReadOutput(msgspec.Struct, tag_field="do", tag="read"):
    """The `data` of a `CopiedOutput` that asks for a header, and for the chunk at an offset unless that is None."""

    job_id: int
    stream: str
    offset: int | None


class OutputChunk(msgspec.Struct):
    """The reply to `ReadOutput`."""

    header: OutputHeader
    data: bytes = b""


class AppendOutput(msgspec.Struct, tag_field="do", tag="append"):
    """The `data` of a `CopiedOutput` with consecutive pieces of files, each from an offset to its header's size."""

    files: list[tuple[OutputHeader, int]]
    data: bytes


class Appended(msgspec.Struct):
    """The reply to `AppendOutput`. A piece is refused if the holder lacks what comes before it."""

    stored: list[bool]


class Holder(msgspec.Struct, frozen=True):
    """A node that may hold another's copies."""

    name: str
    host: str
    port: int
    is_up: bool
    started_s: int = 0
    """When its daemon has started."""
    damage: str = ""
    """A digest of what it reports about damage."""


class Holders(msgspec.Struct, frozen=True):
    """The nodes for a node's copies, in order of preference. It is empty if the cluster makes no copies."""

    nodes: list[Holder] = []
    is_origin_up: bool = True


class FindHolders(msgspec.Struct, Request[Holders]):
    """A request for the first holders for a node that are up, and for those `in_use` that still exist."""

    node: str
    in_use: Annotated[list[str], msgspec.Meta(max_length=MAX_REPORTED)] = []


class DirectoryReport(msgspec.Struct, frozen=True):
    """The state of a job's directory on the reporting node. The fields are those of the replicated record."""

    job_id: _Count
    name: _Text
    rank: _Count
    run: _Count
    holder: _Text = ""
    generation: _Count = 0
    made_s: _Count = 0
    is_final: bool = False
    is_shared: bool = False
    problem: _Text = ""


class CopyReport(msgspec.Struct, Request[None], omit_defaults=True):
    """A node's report of changed directories, and of how many of its `jobs` are `single`: they lack a current copy."""

    node: str
    directories: Annotated[list[DirectoryReport], msgspec.Meta(max_length=MAX_REPORTED)]
    jobs: _Count
    single: _Count
    reason: _Text
    job_ids: Annotated[list[_Count], msgspec.Meta(max_length=MAX_NAMED_JOBS)] = []
    """Some of the single ones. A controller of 0.5.0 accepts no more than these."""
    held: Annotated[list[JobFiles], msgspec.Meta(max_length=MAX_REPORTED)] = []
    """Copies that it has of the directories of unfinished jobs, whose own nodes are down or gone."""
    more_job_ids: Annotated[list[_Count], msgspec.Meta(max_length=MAX_REPORTED)] = []
    """Further single ones."""


class SendAgain(msgspec.Struct, Request[bytes]):
    """A holder's request to the node of a job's directory, or without a `name` of its output, whose copy is damaged."""

    job_id: _Count
    name: _Text
    holder: _Text


class Pinned(msgspec.Struct, omit_defaults=True):
    """The name of a pin in the node's store, or why there is none. All fields are empty if there is nothing to pin."""

    name: str = ""
    is_pending: bool = False
    error: str = ""


class PinFiles(msgspec.Struct, Request[Pinned], frozen=True, omit_defaults=True):
    """A request for the caller's pin with a key, which lasts as long as the job or array `job_id`.

    If there is none, it is made of a `path` in the `directory_name` of a `run` or a later one, or else of `copy_name`.
    """

    key: _Text
    job_id: _Count
    directory_name: Annotated[str, msgspec.Meta(pattern=r"^(job-[0-9a-f_-]{1,40})?\Z")] = ""
    rank: _Count = 0
    run: _Count = 0
    path: Annotated[str, msgspec.Meta(max_length=4096)] = ""
    copy_name: _Text = ""
    generation: _Text = ""
    """The digest of the copy's generation, if that is not the current one."""
    dropped: Annotated[list[Annotated[str, msgspec.Meta(max_length=4096)]], msgspec.Meta(max_length=MAX_REPORTED)] = []
    notice: Annotated[str, msgspec.Meta(max_length=MAX_NOTICE_CHARS)] = ""
    """The cut files that the pin's readers leave out, and what they are told."""


class JobFiles(msgspec.Struct, frozen=True, array_like=True):
    """The copy of a directory with this name, or with an `origin`, this stream of a job's output on that node."""

    job_id: _Count
    name: _Text
    run: _Count
    is_final: bool
    origin: _Text = ""


class FindFiles(msgspec.Struct, Request[bytes]):
    """A node's question which of these files another has. The reply is a list of Booleans in JSON."""

    files: Annotated[list[JobFiles], msgspec.Meta(max_length=MAX_ASKED)]


class DirectoryPlace(msgspec.Struct, frozen=True):
    """Where the newest directory of one rank of a job is, and its copy."""

    rank: int
    run: int
    node: str
    holder: str
    made_s: int
    is_holder_up: bool
    is_given_up: bool
    """Whether the job may start without these files."""
    is_shared: bool
    problem: str
    is_being_copied: bool = False
    """Whether its node is up and has yet to send the last files."""


class JobCopies(msgspec.Struct, frozen=True):
    """A job's directories, and the nodes of its ended runs by run number."""

    directories: list[DirectoryPlace] = []
    nodes_of_runs: dict[int, list[str]] = {}
    lost_runs: list[int] = []
    """The runs that a node failure has ended."""


class GetJobCopies(msgspec.Struct, Request[JobCopies]):
    """A request for the places of a job's files."""

    job_id: int


class JobGroup(msgspec.Struct, frozen=True):
    """A job, some tasks of an array, or a range of purged jobs, which have no name."""

    job_id: int
    """The ID of the first."""
    label: str
    """The IDs as users know them: `12`, `12_[0-7]` or `12-19`."""
    name: str = ""
    count: int = 1


class SingleCopies(msgspec.Struct, frozen=True):
    """The number of jobs whose newest files are on only one machine, and some of the reasons."""

    jobs: int = 0
    reasons: list[str] = []
    job_ids: list[int] = []
    """The first job of each of the first groups."""
    groups: list[JobGroup] = []
    """The jobs with one copy, as far as they can be listed. A controller of 0.5.0 sends none."""


class CountSingleCopies(msgspec.Struct, Request[SingleCopies]):
    """A request for the number of jobs without a second copy."""
