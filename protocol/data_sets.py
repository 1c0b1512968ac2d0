"""The messages about data sets and the nodes' disks. `protocol.extensions` says who may send each of them."""

from typing import Annotated

import msgspec

from protocol.job_inputs import NAME_PATTERN
from protocol.request import Request

ID_PATTERN = "[0-9a-f]{24}"
MAX_BYTES, MAX_FILES = 16 << 40, 10_000_000
"""The limits on one version. Directories and links count as files."""

VersionId = Annotated[str, msgspec.Meta(pattern=rf"\A{ID_PATTERN}\Z")]
Name = Annotated[str, msgspec.Meta(pattern=rf"\A{NAME_PATTERN}\Z")]
_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
DAMAGE_SHOWN_S = 7 * 86400


class Holder(msgspec.Struct, frozen=True):
    """A node that has a copy of a version. Only daemons are told its address."""

    node: str
    is_up: bool
    address: tuple[str, int] | None = None


class VersionInfo(msgspec.Struct, frozen=True):
    """A version of a data set, or an unfinished upload if `number` is 0."""

    id: VersionId
    owner: str
    name: str
    number: int
    is_shared: bool
    size: int
    files: int
    digest: str
    created_s: int
    holders: list[Holder]
    copying_to: str


class DataListing(msgspec.Struct, frozen=True):
    """The caller's name, the versions that the caller may see, the nodes that are up, and their machines."""

    user: str
    versions: list[VersionInfo]
    nodes: list[str]
    machines: int


class ListData(msgspec.Struct, Request[DataListing], tag=True):
    """A request for the caller's data sets and the shared ones. An administrator may ask for all."""

    of_all_users: bool = False


class BeginUpload(msgspec.Struct, Request[None], tag=True):
    """A request for permission to upload a version to a node. The client chooses a random ID."""

    id: VersionId
    name: Name
    node: str
    size: Annotated[int, msgspec.Meta(ge=0, le=MAX_BYTES)]
    files: Annotated[int, msgspec.Meta(ge=0, le=MAX_FILES)]
    is_shared: bool


class PublishUpload(msgspec.Struct, Request[None], tag=True):
    """A request to make a complete upload the current version."""

    id: VersionId
    digest: VersionId


class AbandonUpload(msgspec.Struct, Request[None], tag=True):
    """A request to delete an upload that will not be continued."""

    id: VersionId


class RemoveData(msgspec.Struct, Request[None], tag=True):
    """A request to remove a version, or a whole data set if `number` is 0. An empty `owner` means the caller."""

    owner: Annotated[str, msgspec.Meta(max_length=256)]
    name: Name
    number: _Count


DataRequest = ListData | BeginUpload | PublishUpload | AbandonUpload | RemoveData


class ListFullDisks(msgspec.Struct, Request[list[str]]):
    """A request for the nodes that turn jobs away because a disk is full."""


class ListDamagedDisks(msgspec.Struct, Request[dict[str, str]]):
    """A request for the nodes that have recently found stored files damaged, each with a description."""


class ListLeftovers(msgspec.Struct, Request[dict[str, str]]):
    """A request for the nodes on which ended jobs have left much in /dev/shm, each with a description."""


class ReportDamagedSnapshots(msgspec.Struct, Request[None]):
    """A controller's report that its disk has damaged code snapshots."""

    controller: Annotated[str, msgspec.Meta(max_length=300)]
    text: Annotated[str, msgspec.Meta(max_length=5000)]


class WatchedDisk(msgspec.Struct, frozen=True):
    """A path that had no room for a user's job, and how much that needs."""

    uid: int
    gid: int
    user: str
    path: str
    needed_bytes: int
    inputs: list[VersionId] = []
    """The data sets that the job needs, whose eviction would not help it."""


class StorageOrders(msgspec.Struct, frozen=True):
    """The orders for a node's data sets and disks until its next report."""

    interval_s: float
    copy: VersionInfo | None = None
    discard: list[VersionId] = []
    uploads: list[VersionId] = []
    evict: list[VersionId] = []
    """The cached versions that have been removed."""
    watch: list[WatchedDisk] = []


class StorageReport(msgspec.Struct, Request[StorageOrders | None], tag=True):
    """A node's periodic report. If it changes the cluster's state, there are no orders, and the node asks again."""

    node: str
    digests: dict[str, str]
    room_bytes: int
    declined: list[str] = []
    cached: list[str] = []
    free: list[tuple[int, str, int]] = []
    """The uid, path and free bytes of each watched disk."""
    spool_free_bytes: int = 0
    damage: Annotated[str, msgspec.Meta(max_length=2000)] = ""
    """The text of `flurm status` about stored files that were recently found damaged."""
    leftovers: Annotated[str, msgspec.Meta(max_length=2000)] = ""
    """Its text about what ended jobs have left in /dev/shm."""


class FindVersion(msgspec.Struct, Request[VersionInfo | None], tag=True):
    """A node's request for a version, or for an upload that is still open."""

    id: VersionId


class ListUsedVersions(msgspec.Struct, Request[list[str]], tag=True):
    """A node's request for the IDs of the versions that its jobs have as inputs."""

    node: str


StorageRequest = StorageReport | FindVersion | ListUsedVersions


class UseDataCopy(msgspec.Struct, Request[bytes]):
    """One operation of `flurm.trees.store` on a node's copy of a version, to upload or download it."""

    id: str
    data: bytes = b""


class CacheState(msgspec.Struct, frozen=True):
    """How far a node is with a version that a job needs. Without `is_ready` or `error`, it is being fetched."""

    path: str = ""
    is_ready: bool = False
    done_bytes: int = 0
    error: str = ""
    may_recover: bool = False
    no_room: tuple[int, int] | None = None
    """The free and the needed bytes at `path`, if that is the error."""


class CacheData(msgspec.Struct, Request[CacheState]):
    """A job's request that its node fetch a version. The job repeats it until the version is there."""

    id: str
