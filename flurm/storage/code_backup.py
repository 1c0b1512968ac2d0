"""The code snapshots of unfinished jobs as members of a backup.

The members are `code/UID/DIGEST.manifest`, followed by the chunks `code/UID/DIGEST` that no earlier one has. They are
not compressed, so their names are also their checksums.
"""

import contextlib
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from flurm.core.records.cluster import Cluster
from flurm.storage.code_store import DIRECTORY, open_store
from flurm.storage.errors import StorageError
from flurm.util.throttle import yielding
from protocol import code_snapshots as wire
from protocol.job_directory import EMPTY_SNAPSHOT

PREFIX = f"{DIRECTORY}/"
_MANIFEST_SUFFIX = ".manifest"


class UnreadableSnapshotError(StorageError):
    """A snapshot was deleted or found to be corrupt while a backup was being written."""


def needed_snapshots(cluster: Cluster, uid: int | None = None) -> dict[int, set[str]]:
    """Return the digests of the snapshots of unfinished jobs by owner, optionally for only one owner."""
    needed = defaultdict(set)
    for job in yielding(cluster.jobs.values()):
        digest = job.spec.code.digest if job.spec.code else EMPTY_SNAPSHOT
        if digest != EMPTY_SNAPSHOT and uid in (None, job.spec.user_id) and not job.state.is_finished:
            needed[job.spec.user_id].add(digest)
    return dict(needed)


class CodeExport:
    """The snapshots that a backup of a cluster state takes from a state directory."""

    def __init__(self, state_dir: Path, needed: dict[int, set[str]], *, verify: bool = False) -> None:
        """List the snapshots. `verify` also reads their chunks, so that corrupt snapshots count as missing."""
        self._state_dir = state_dir
        self._members: dict[int, dict[str, None]] = defaultdict(dict)
        self.missing: set[str] = set()
        """The snapshots that this controller does not have or cannot read."""
        for uid, digests in needed.items():
            for digest in sorted(digests):
                try:
                    self._add(uid, digest, verify)
                except StorageError, wire.InvalidSnapshotError:
                    self.missing.add(f"{PREFIX}{uid}/{digest}")

    def _add(self, uid: int, digest: str, verify: bool) -> None:
        with open_store(self._state_dir, uid) as store:
            chunks = store.read_manifest(digest)[1].chunk_sizes()
            if verify:
                for chunk, packed in yielding(zip(chunks, store.read_chunks(chunks), strict=True)):
                    wire.open_chunk(chunk, packed)
        self._members[uid] |= dict.fromkeys([digest + _MANIFEST_SUFFIX, *map(bytes.hex, chunks)])

    def hashes(self) -> Iterator[tuple[str, str]]:
        """Yield the name and SHA-256 of each member."""
        for uid, names in self._members.items():
            yield from ((f"{PREFIX}{uid}/{name}", name.removesuffix(_MANIFEST_SUFFIX)) for name in names)

    def contents(self) -> Iterator[tuple[str, bytes]]:
        """Yield the name and content of each member. Raises UnreadableSnapshotError."""
        try:
            for uid, names in self._members.items():
                with open_store(self._state_dir, uid) as store:
                    for name in names:
                        if name.endswith(_MANIFEST_SUFFIX):
                            packed = store.read_manifest(name.removesuffix(_MANIFEST_SUFFIX))[0]
                            content = wire.decompress(packed, wire.MAX_MANIFEST_BYTES)
                        else:
                            digest = bytes.fromhex(name)
                            content = wire.open_chunk(digest, *store.read_chunks([digest]))
                        yield f"{PREFIX}{uid}/{name}", content
        except (StorageError, wire.InvalidSnapshotError) as error:
            raise UnreadableSnapshotError(f"cannot back up a code snapshot: {error}") from error


class CodeImport:
    """Stores the members of a backup in a state directory. They may come in any order, as in a repacked backup."""

    def __init__(self, state_dir: Path) -> None:
        self._state_dir = state_dir
        self._spilled = state_dir / "code-chunks"

    def add(self, name: str, content: bytes) -> None:
        """Store a manifest, or set a chunk aside. Raises OSError, StorageError or InvalidSnapshotError."""
        owner, _, base = name.removeprefix(PREFIX).partition("/")
        if not (owner.isascii() and owner.isdecimal()):
            raise wire.InvalidSnapshotError(f"{name} has no owner")
        uid, packed = int(owner), wire.compress(content)
        if base.endswith(_MANIFEST_SUFFIX):
            digest = base.removesuffix(_MANIFEST_SUFFIX)
            with open_store(self._state_dir, uid, create=True) as store:
                store.add_manifest(digest, packed, wire.decode_manifest(digest, packed), int(time.time()))
        else:
            self._spilled.mkdir(0o700, exist_ok=True)
            with (self._spilled / str(uid)).open("ab") as file:
                file.write(len(packed).to_bytes(4) + packed)

    def finish(self) -> None:
        """Store the chunks, now that all manifests are known. Raises like `add`."""
        for path in list(self._spilled.glob("*")):
            with path.open("rb") as file, open_store(self._state_dir, int(path.name)) as store:
                batch, size = list[bytes](), 0
                while length := int.from_bytes(file.read(4)):
                    batch.append(file.read(length))
                    if (size := size + length) > wire.BATCH_BYTES:
                        store.add_chunks(batch)
                        batch, size = [], 0
                store.add_chunks(batch)
            path.unlink()
        with contextlib.suppress(FileNotFoundError):
            self._spilled.rmdir()
