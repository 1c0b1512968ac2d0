"""The directory of a job that another continues, laid over the snapshot of the new one."""

import errno
import hashlib
import os
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from pathlib import Path

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.job_directories import JobDirectory
from flurm.client.cp.node_files import NoDirectoryError
from flurm.client.cp.originals import OriginalsReader, to_file_reader
from flurm.client.cp.places import Located, Place, locate_latest
from flurm.client.cp.whole_saves import choose_instant
from flurm.client.errors import CommandError
from flurm.trees import listing
from flurm.trees.calls import CopyError
from flurm.trees.removing import remove_path
from flurm.trees.source import read_file
from flurm.trees.writing import Writer
from flurm.unpacking.filling import write_own_file
from flurm.unpacking.received_metrics import encode_inherited, load_inherited
from protocol.code_snapshots import CHUNK_BYTES
from protocol.job_directory import INHERITED_NAME, MANIFEST_NAME, MARKER_NAME, RESTORING, UNPACKING

Content = tuple[int, bytes | memoryview]
"""The offset and the data of one piece of a file."""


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
        changed_paths: list[str] = []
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
                    changed_paths.append(entry.path)
                    if entry.has_content:
                        on_file(f"{root}/{entry.path}")
        inherited = load_inherited(to_file_reader(self._source)) or {}
        write_own_file(root, INHERITED_NAME, encode_inherited(changed_paths, self._originals, inherited))
        for path in deleted:
            # The job may have replaced a parent by a link, which must not be followed.
            if (
                os.path.realpath(parent_path := Path(root, path).parent)
                == f"{Path(os.path.realpath(root), path).parent}"
            ):
                remove_path(parent_path / Path(path).name)

    def _locate(self, place: Place) -> Located | None:
        def accepts(head: listing.Head) -> bool:  # A node that is up is about to send its last files.
            return bool(head.labels.get("is_final")) or not place.nodes.find_holders(place.node).is_origin_up

        try:
            located = choose_instant(locate_latest(place, self._selection, accepts), self._selection)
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
        remove_path(path)
    for offset, data in pieces:
        writer.write(entry, offset, data)
