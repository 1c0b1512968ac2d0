"""The one way to a job's files: from its node, or else from a copy, with what a copy of release 0.4.0 lacks."""

import errno
import posixpath
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from flurm.client.connection import ControllerClient
from flurm.client.cp.job_source import JobSource
from flurm.client.cp.node_files import RETRY_S, NodeFiles, NodeOffError, NoDirectoryError
from flurm.client.errors import CommandError
from flurm.client.nodes import find_holders
from flurm.client.output.copy_source import describe_age
from flurm.client.read_ahead import ReadAhead
from flurm.client.sync.download import Download
from flurm.trees import snapshots
from flurm.trees.blobs import DAMAGED
from flurm.trees.calls import Call, CopyError, Exchange, direct
from flurm.trees.listing import FAILED, OMITTED, SKIPPED, Entry, Head, Piece, Verdict, is_within
from flurm.trees.live import LiveTree
from flurm.trees.messages import Finish, Found, GetHead, encode
from flurm.trees.source import IsHeld, Selection, Source, holds_nothing, read_file
from flurm.trees.stored import StoredTree
from flurm.trees.walking import TEMP_PREFIX
from flurm.util.threads import create_thread_pool
from protocol.extensions import CopyFiles, StoredCopy
from protocol.job_copies import MAX_HOLDERS, Holders, directory_copy_name
from protocol.job_directory import CACHE_REASON, MARKER_NAME, OWN_NAMES, digest_in_marker
from protocol.request import Request

_FINISH = encode(Finish("", "", "", "", [])).partition(b",")[0]

Input = tuple[str, Source, Selection]
"""The absolute path of a `--from` in a job's directory, and where those files came from."""


class Nodes(Protocol):
    """The way to the cluster's nodes as a job's owner."""

    def ask(self, node: str, request: Request[bytes]) -> bytes:
        """Return a node's reply. Raises NodeOffError, NoDirectoryError or CommandError."""

    def find_holders(self, node: str) -> Holders:
        """Return the nodes that may have a node's copies."""

    def open_snapshot(self, digest: str) -> Download | None:
        """Return the way to a snapshot, if there is one."""

    def open_inputs(self) -> Iterable[Input]:
        """Yield the job's inputs, if there is a way to them."""


class ClientNodes:
    """The `Nodes` of a command."""

    def __init__(
        self,
        controller: ControllerClient,
        ahead: ReadAhead | None = None,
        open_inputs: Callable[[], Iterable[Input]] = tuple,
    ) -> None:
        """Prepare to send requests, unless `ahead` has their replies."""
        self._controller, self._ahead, self._nodes = controller, ahead, dict[str, NodeFiles]()
        self._open_inputs = open_inputs

    def ask(self, node: str, request: Request[bytes]) -> bytes:
        """Return a node's reply. Raises NodeOffError, NoDirectoryError or CommandError."""
        if node not in self._nodes:
            self._nodes[node] = NodeFiles(self._controller, node, self._ahead)
        is_cleanup = getattr(request, "data", b"").startswith(_FINISH)  # An interrupted command must not wait for it.
        return self._nodes[node].ask(request, 0 if is_cleanup else RETRY_S)

    def find_holders(self, node: str) -> Holders:
        """Return the nodes that may have a node's copies."""
        return self._ahead.holders(node) if self._ahead else find_holders(self._controller, node)

    def open_snapshot(self, digest: str) -> Download:
        """Return the way to a snapshot."""
        return Download(self._controller.gateway, digest)

    def open_inputs(self) -> Iterable[Input]:
        """Yield the job's inputs."""
        return self._open_inputs()


class FoundCopy(NamedTuple):
    """A copy on a holder."""

    holder: str
    head: Head
    call: Call

    def without_remains(self) -> FoundCopy:
        """Return the copy as if its last instant were all that it has."""
        head = self.head
        return self._replace(
            head=replace(head, remains=None, updated_s=head.made_s, labels=head.labels | {"verdict": None})
        )

    def find_previous(self) -> FoundCopy | None:
        """Return the copy as if the instant before its last one were all that it has."""
        if (previous := self.head.previous) is None:
            return None
        return self._replace(head=replace(self.head, pages=previous.pages, made_s=previous.made_s)).without_remains()


class Place(NamedTuple):
    """A job's directory on one node. Without a `name`, it is the job's working directory, which has no copy."""

    nodes: Nodes
    job_id: int
    node: str
    name: str
    root: str = "/"
    rank: int = 0

    @property
    def copy_name(self) -> str:
        """The name of the directory's copy on its holders."""
        return directory_copy_name(self.name, self.rank)

    def to_request(self, message: bytes) -> CopyFiles:
        """Return the request that carries a `DirectoryRequest` to the node."""
        return CopyFiles(self.job_id, self.name, message)

    def call[Reply](self, request: Request[Reply], /) -> Reply:
        """Perform a `DirectoryRequest` on the node. Raises CommandError or CopyError."""
        try:
            return direct(lambda message: self.nodes.ask(self.node, self.to_request(message)))(request)
        except CopyError as error:
            raise CopyError(error.number, f"{self.node}: {error}") from None

    def list_holders(self) -> list[str]:
        """Return the nodes that are up and may have the copy."""
        holders = self.nodes.find_holders(self.node)
        # A job that has moved to the holder of its copy has that one until it has made another.
        own = [self.node] if holders.nodes and holders.is_origin_up else []
        return [*(holder.name for holder in holders.nodes if holder.is_up), *own]

    def find_copies(self, on_damage: Callable[[str], None] = lambda text: None) -> list[FoundCopy]:
        """Return the copies that can be reached and read, with the newest first."""

        def find(holder: str) -> FoundCopy | None:
            call = direct(exchange_with(self.nodes, holder, self.copy_name))
            try:
                head = call(GetHead())
            except CopyError as error:
                if error.number == DAMAGED:
                    on_damage(f"{holder}: {error}")
                return None
            return FoundCopy(holder, head, call) if head.updated_s else None

        with create_thread_pool("looks for copies", MAX_HOLDERS) as pool:
            found = list(filter(None, pool.map(find, self.list_holders() if self.name else ())))
        return sorted(found, key=lambda copy: (copy.head.labels.get("run", 0), copy.head.updated_s), reverse=True)


def exchange_with(nodes: Nodes, holder: str, name: str) -> Exchange:
    """Return the way to the copy of this name on a node. A node that does not answer raises EHOSTUNREACH."""

    def exchange(request: bytes) -> bytes:
        try:
            return nodes.ask(holder, StoredCopy(name, request))
        except CommandError as error:
            raise CopyError(errno.EHOSTUNREACH if isinstance(error, NodeOffError) else errno.EIO, str(error)) from None

    return exchange


class Located(NamedTuple):
    """Where a job's files are read from, and what is there of a selection."""

    place: Place
    source: JobSource
    found: Found
    copy: FoundCopy | None = None
    notice: str = ""
    """The notice for the user if these may not be the latest files."""


def locate_latest(
    place: Place,
    selection: Selection,
    accepts: Callable[[Head], bool] = lambda head: True,
    on_wait: Callable[[str], None] = lambda path: None,
    *,
    trusts_node: bool = False,
) -> Located:
    """Choose the source of a job's files as they are. Raises the node's error if no copy is accepted either."""
    live = JobSource(LiveTree(place.call, on_wait=on_wait), place.root)
    try:
        if not (found := live.find(selection)).is_doubted:
            return Located(place, live, found)
        reason = f"{place.node} was restarted before the job's files were on its disk"
    except (NodeOffError, NoDirectoryError) as error:
        reason = f"{place.node} is off or unreachable" if isinstance(error, NodeOffError) else str(error)
        if located := _locate_copy(place, selection, accepts, reason, is_needed=True):
            return located
        raise
    unchecked = Located(place, live, found, notice=f"{reason}, so they may be incomplete")
    return (None if trusts_node else _locate_copy(place, selection, accepts, reason)) or unchecked


def locate_previous(place: Place, selection: Selection) -> Located:
    """Choose the generation before the latest of a job's copy. Raises CommandError or CopyError."""
    for copy in place.find_copies():
        if previous := copy.find_previous():
            notice = f"this is the previous copy on {copy.holder}, made {describe_age(previous.head.made_s)}"
            return open_copy(place, previous, selection, notice)
    raise CommandError(
        f"no previous copy of the directory on {place.node} can be reached; a job that succeeds keeps none"
    )


def _locate_copy(
    place: Place, selection: Selection, accepts: Callable[[Head], bool], reason: str, *, is_needed: bool = False
) -> Located | None:
    damage: list[str] = []
    if (copy := next((copy for copy in place.find_copies(damage.append) if accepts(copy.head)), None)) is None:
        if damage and is_needed:
            raise CopyError(DAMAGED, f"{reason}, and its copy cannot be read on {damage[0]}")
        return None
    head, labels = copy.head, copy.head.labels
    of = f" of run {labels['run'] + 1} on {labels['node']}" if labels["node"] != place.node else ""
    state = "when the job had stopped" if labels.get("is_final") else "while the job was running"
    notice = f"{reason}, so this is the copy{of} on {copy.holder}, made {describe_age(head.updated_s)} {state}"
    return open_copy(place, copy, selection, notice)


def open_copy(place: Place, copy: FoundCopy, selection: Selection, notice: str = "") -> Located:
    """Return the latest files of a copy. Raises CopyError."""
    stored = StoredTree(copy.call, copy.head.latest_pages, place.root, OWN_NAMES)
    found = replace(stored.find(selection), verdict=copy.head.verdict or Verdict())
    return Located(place, JobSource(CopySource(place, stored), place.root), found, copy, notice)


class CopySource:
    """A copy as a `Source`, which explains the entries that it omits or takes them from where its job got them."""

    def __init__(self, place: Place, stored: StoredTree) -> None:
        """Prepare to read a generation of a place's copy."""
        self._place, self._stored = place, stored
        self.find, self.measure, self.list_entries = stored.find, stored.measure, stored.list_entries

    def read(
        self, selection: Selection, marker: str = TEMP_PREFIX, name: str = "", is_held: IsHeld = holds_nothing
    ) -> Iterator[Piece]:
        """Yield the selected entries and what is in them."""
        originals: dict[str, Entry] = {}
        for piece in self._stored.read(selection, is_held=is_held):
            if (entry := piece[0]).kind != OMITTED:
                yield piece
            elif entry.target:
                is_expected = entry.target == CACHE_REASON and "/" in entry.path
                yield entry._replace(kind=SKIPPED if is_expected else FAILED), 0, b""
            else:
                absolute = posixpath.join(self._place.root, selection.directory, entry.path)
                originals[posixpath.relpath(absolute, self._place.root)] = entry
        if originals:
            yield from self._read_snapshot(originals)
        if originals:
            yield from self._read_inputs(originals)
        lacking = partial(Entry, FAILED, target=f"the job has not changed it, so it is only on {self._place.node}")
        yield from ((lacking(entry.path), 0, b"") for entry in originals.values())

    def _read_snapshot(self, originals: dict[str, Entry]) -> Iterator[Piece]:
        """Yield the originals that the snapshot has, and remove them from the dictionary."""
        digest = digest_in_marker(read_file(self._stored, MARKER_NAME, 256)[1])
        if digest and (snapshot := self._place.nodes.open_snapshot(digest)):
            try:
                entries = snapshots.list_entries(snapshot.manifest()[1])
            except CommandError:  # It has expired.
                return
            files = [each._replace(path=originals.pop(each.path).path) for each in entries if each.path in originals]
            yield from snapshots.to_pieces(files, snapshot.chunks(files))

    def _read_inputs(self, originals: dict[str, Entry]) -> Iterator[Piece]:
        """Yield the originals that the job's inputs still have, and remove them from the dictionary."""
        for location, source, selection in self._place.nodes.open_inputs():
            top = posixpath.relpath(location, self._place.root)
            if not any(is_within(path, top) for path in originals):
                continue
            for entry, offset, data in source.read(selection):
                wanted = originals.get(path := top + entry.path.removeprefix(selection.pattern))
                if wanted and entry.has_content and wanted.mtime_ns in (0, entry.mtime_ns):
                    yield entry._replace(path=wanted.path), offset, data
                    if offset + len(data) == entry.size:
                        del originals[path]
