"""Puts a job's inputs into its directory on one node.

A data set is a link to the node's cache, so every run and every node asks for it. Another job's files are copied once,
like those of the snapshot. So is the whole directory of a job that this one continues, which is laid over the snapshot.
"""

import contextlib
import errno
import hashlib
import math
import os
import shutil
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import groupby
from operator import itemgetter
from pathlib import Path

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.job_directories import JobDirectory
from flurm.client.cp.node_files import NodeFiles, NodeOffError, NoDirectoryError
from flurm.client.cp.originals import OriginalsReader
from flurm.client.cp.places import Located, Place, locate
from flurm.client.errors import CommandError, RpcError
from flurm.client.source_jobs import list_sources
from flurm.jobdir.node_part import UnreachableError
from flurm.jobdir.source_files import JobFiles
from flurm.portable.files import sync_file_system
from flurm.slurm.launch.sections import InputSection
from flurm.trees import listing
from flurm.trees.calls import CopyError
from flurm.trees.source import read_file
from flurm.trees.walking import Tree
from flurm.trees.writing import Writer
from flurm.util.disk_space import NoRoomError, free_bytes, room_for
from protocol.code_snapshots import CHUNK_BYTES
from protocol.data_sets import CacheData
from protocol.job_directory import MANIFEST_NAME, MARKER_NAME, RESTORING, UNPACKING, rank_of
from protocol.job_inputs import JobPath

UNAVAILABLE_TIMEOUT_S = 600.0
"""How long a job waits for a machine that has an input to come back."""
RECOVERED_S = 180.0
"""An error after so long without one begins a new outage."""
FIRST_DELAY_S, MAX_DELAY_S = 0.02, 2.0
MAX_NOTICES = 10

Content = tuple[int, bytes | memoryview]
"""The offset and the data of one piece of a file."""


class Inputs:
    """The inputs of one run. Methods raise CommandError, NoRoomError, OSError or RpcError."""

    def __init__(
        self,
        inputs: Sequence[InputSection],
        node: str,
        work_dir: str,
        controller: ControllerClient,
    ) -> None:
        """Prepare to put these inputs below a working directory on this node."""
        self._data = [item for item in inputs if item["data_id"]]
        self._files = [_to_source(item) for item in inputs if not (item["data_id"] or "continuing_nodes" in item)]
        self._continued = next((item for item in inputs if "continuing_nodes" in item), None)
        self._continued_files: list[str] = []
        self._node, self._work_dir, self._controller = NodeFiles(controller, node), Path(work_dir), controller
        self._links: dict[Path, str] = {}
        self._found: dict[JobPath, JobFiles] = {}
        """Where each source was when it was measured. After a failed copy, it is looked for again."""
        self._copied_bytes = 0
        self.notices: list[str] = []

    def fetch_data(self) -> None:
        """Wait until the node has the data sets."""
        for item in self._data:
            self._links[self._work_dir / item["path"]] = _keep_trying(partial(self._ask_for, item))

    def link_data(self) -> None:
        """Make the links to the data sets. Those of an earlier run may lead to another node's cache."""
        for link, target in self._links.items():
            if link.is_symlink():
                link.unlink()
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(target)

    def check_links(self) -> None:
        """Make sure that the links which another node has made in a shared directory also work on this one."""
        for link, target in self._links.items():
            if link.is_symlink() and not link.exists():
                raise CommandError(
                    f"--data: {link} is shared with a node whose spool_dir differs from that of {target}"
                )

    def keep_existing(self) -> None:
        """Leave alone the copies that are there already. The job may have changed them."""
        self._files = [source for source in self._files if not os.path.lexists(self._work_dir / source.place)]

    def copy_files(self) -> list[str]:
        """Copy the files of other jobs, and return the paths of the regular ones."""
        if self._continued is not None:
            _keep_trying(partial(self._lay_over, self._continued))
            self.keep_existing()  # The earlier job's directory has the inputs that it had.
        elif not self._files:
            return []
        listed = (_keep_trying(partial(list_sources, source, self._controller)) for source in self._files)
        self._files = [source for sources in listed for source in sources]
        self._found = {source: _keep_trying(partial(self._find, source)) for source in self._files}
        size = sum(files.size for files in self._found.values())
        with self.removed_if_no_room(), room_for(str(self._work_dir), size):
            for source in self._files:
                _keep_trying(partial(self._copy, source))
        self._copied_bytes = size
        sync_file_system(self._work_dir)  # After a power failure, nothing else would tell that one is cut off.
        return [path for source in self._files for path in _list_files(self._work_dir / source.place)]

    @contextlib.contextmanager
    def removed_if_no_room(self) -> Iterator[None]:
        """Run a block that fills the new directory. If the disk is too full, give back the space of the copies."""
        try:
            yield
        except NoRoomError as error:
            for path in (*map(Path, self._continued_files), *(self._work_dir / each.place for each in self._files)):
                _remove(path)
            raise NoRoomError(error.path, free_bytes(error.path), error.needed + self._copied_bytes) from None

    def _ask_for(self, item: InputSection) -> str | None:
        state = self._node.ask(CacheData(item["data_id"]))
        if state.no_room:
            raise NoRoomError(state.path, *state.no_room)
        if state.error:
            raise (UnreachableError if state.may_recover else CommandError)(f"--data {item['source']}: {state.error}")
        return state.path if state.is_ready else None

    def _lay_over(self, item: InputSection) -> bool:
        root, rank = os.path.normpath(self._work_dir / item["path"]), rank_of(self._node.node, item["continuing_nodes"])
        try:
            earlier = EarlierDirectory(item["source"], rank or 0, self._controller)
            with self.removed_if_no_room(), room_for(root, earlier.size):
                earlier.lay_over(root, self._continued_files.append, self._notify)
        except CopyError as error:
            raise UnreachableError(f"cannot continue job {item['source']}: {error}") from None
        except NodeOffError as error:
            raise UnreachableError(f"cannot continue job {item['source']}: its files are only on {error}") from None
        self.notices.insert(0, earlier.notice)
        return True

    def _find(self, source: JobPath) -> JobFiles:
        return JobFiles(source, self._node.node, self._controller)

    def _copy(self, source: JobPath) -> Path:
        (destination := self._work_dir / source.place).parent.mkdir(parents=True, exist_ok=True)
        _remove(destination)  # From an unpacking that was interrupted.
        (self._found.pop(source, None) or self._find(source)).copy_to(destination, self._notify)
        return destination

    def _notify(self, text: str) -> None:
        if len(self.notices) < MAX_NOTICES:
            self.notices.append(text)


class EarlierDirectory:
    """The directory of a job that another continues. Methods raise CommandError, CopyError, OSError or RpcError."""

    def __init__(self, name: str, rank: int, controller: ControllerClient) -> None:
        """Find the files that the job's node with this rank had last, or else those of its first node."""
        self._name, job = name, job_monitor.fetch_with_history(name, controller)[0]
        if not jobs.is_finished(job):
            raise CommandError(f"cannot continue job {name}: it has been requeued")
        directory = JobDirectory(job, controller, None)
        self._selection = directory.select(directory.root)
        places = [place for wanted in dict.fromkeys((rank, 0)) for place in directory.places if place.rank == wanted]
        if (located := next(filter(None, map(self._locate, places)), None)) is None:
            raise CommandError(f"cannot continue job {name}: its directory has been deleted, or was never filled")
        if (originals := OriginalsReader().read(located.source)) is None:
            raise CommandError(f"cannot continue job {name}: it has removed {MARKER_NAME} or {MANIFEST_NAME}")
        self._source, self._originals = located.source, originals
        self.size = located.source.measure(self._selection)
        self.notice = "; ".join(
            filter(None, [f"continuing with the files of job {name} on {located.place.node}", located.notice])
        )

    def lay_over(self, root: str, on_file: Callable[[str], None], notify: Callable[[str], None]) -> None:
        """Repeat what the job has written and deleted in a directory that has a snapshot, which may be another one."""
        deleted, links = set(self._originals), listing.HardLinks()
        snapshot_directories = {str(parent) for path in deleted for parent in Path(path).parents}
        unwritten: dict[str, listing.Entry] = {}
        with Writer(root) as writer:
            for entry, pieces in self._read_entries():
                deleted.discard(entry.path)
                if entry.kind == listing.FAILED:
                    raise CopyError(errno.EIO, f"{entry.path}: {entry.target}")
                if entry.kind == listing.SKIPPED:
                    notify(f"left out {entry.path} of job {self._name}: {entry.target}")
                elif entry.kind == listing.DIRECTORY and entry.path in snapshot_directories:
                    unwritten[entry.path] = entry  # Newer code may have dropped it.
                elif (changed := self._if_changed(entry, pieces)) is not None:
                    parents = (unwritten.pop(str(parent), None) for parent in reversed(Path(entry.path).parents))
                    for parent in filter(None, parents):
                        _write_over(writer, root, parent, [(0, b"")])
                    _write_over(writer, root, links.link_up(entry), changed)
                    if entry.has_content:
                        on_file(f"{root}/{entry.path}")
        for path in deleted:
            # The job may have replaced a parent by a link, which must not be followed.
            if (
                os.path.realpath(parent_path := Path(root, path).parent)
                == f"{Path(os.path.realpath(root), path).parent}"
            ):
                _remove(parent_path / Path(path).name)

    def _locate(self, place: Place) -> Located | None:
        def accepts(head: listing.Head) -> bool:  # A node that is up is about to send its last files.
            return bool(head.labels.get("is_final")) or not place.nodes.find_holders(place.node).is_origin_up

        try:
            located = locate(place, self._selection, accepts)
        except NoDirectoryError:
            return None
        is_unfinished = read_file(located.source, MARKER_NAME, len(RESTORING))[1] in (UNPACKING, RESTORING)
        return None if is_unfinished or not located.found.identity else located

    def _read_entries(self) -> Iterator[tuple[listing.Entry, Iterator[Content]]]:
        """Yield each entry inside the directory, with its path there and its content."""
        for entry, pieces in groupby(self._source.read(self._selection), key=itemgetter(0)):
            if path := entry.path.partition("/")[2]:
                yield entry._replace(path=path), (piece[1:] for piece in pieces)
            elif entry.kind != listing.DIRECTORY:
                raise CopyError(errno.EIO, entry.target)

    def _if_changed(self, entry: listing.Entry, pieces: Iterator[Content]) -> Iterable[Content] | None:
        """Return an entry's content, or None if that is as in the job's snapshot."""
        if (original := self._originals.get(entry.path)) is None:
            return pieces
        if entry.kind == listing.LINK:
            return None if original.version.content == os.fsencode(entry.target) else pieces
        if not entry.has_content or entry.size != original.version.size:
            return pieces
        # A snapshot is small, so its files fit in memory.
        received = [(offset, bytes(data)) for offset, data in pieces]
        content = b"".join(data for _, data in received)
        chunks = (content[start : start + CHUNK_BYTES] for start in range(0, len(content), CHUNK_BYTES))
        return (
            None if tuple(hashlib.sha256(chunk).digest() for chunk in chunks) == original.version.content else received
        )


def _write_over(writer: Writer, root: str, entry: listing.Entry, pieces: Iterable[Content]) -> None:
    path = Path(root, entry.path)
    if (entry.kind == listing.DIRECTORY) != (path.is_dir() and not path.is_symlink()):
        _remove(path)
    for offset, data in pieces:
        writer.write(entry, offset, data)


def _to_source(item: InputSection) -> JobPath:
    path = item.get("source_path")
    return JobPath(item["source"], path or item["path"], item["path"] if path else "", item.get("needs_success", True))


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            path.unlink()


def _list_files(path: Path) -> list[str]:
    if not path.is_dir():
        return [str(path)]
    return [f"{path}/{entry.path}" for entry in Tree(str(path)).walk() if entry.kind == listing.FILE]


def _keep_trying[T](attempt: Callable[[], T | None]) -> T:
    """Repeat an attempt until it has a result, also while daemons restart or machines are away."""
    delay_s, first_error_s, last_error_s = FIRST_DELAY_S, 0.0, -math.inf
    while True:
        try:
            if (result := attempt()) is not None:
                return result
        except (UnreachableError, NodeOffError, RpcError) as error:
            now_s = time.monotonic()
            first_error_s, last_error_s = first_error_s if now_s - last_error_s < RECOVERED_S else now_s, now_s
            if now_s - first_error_s > UNAVAILABLE_TIMEOUT_S or (
                isinstance(error, RpcError) and not error.is_transient
            ):
                raise
        time.sleep(delay_s := min(1.3 * delay_s, MAX_DELAY_S))
