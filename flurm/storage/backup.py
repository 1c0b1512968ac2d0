"""Backups: one cluster state and everything that it refers to, in a single file.

A backup is a `.tar.gz` of `manifest.json`, `snapshot`, `blobs/<SHA-256>`, the code snapshots in `code/` and accounting
history pages `history/<number>`, in that order. The manifest describes the backup and has each file's SHA-256. Votes
and membership belong to the old cluster and are not included, so a restored cluster starts with one member.

Creating a backup blocks nothing, because the state and blobs are immutable. A restore unpacks and verifies everything
in a staging directory before it touches the existing state. The parts are then renamed into place, while a marker file
prevents the directory from being opened.
"""

import contextlib
import gzip
import hashlib
import io
import json
import re
import tarfile
import tempfile
import time
import uuid
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from itertools import chain, islice
from pathlib import Path

import msgspec

from flurm import __version__
from flurm.core import snapshot
from flurm.core.records.cluster import Cluster
from flurm.core.restore import hold_all_jobs, prepare_restored_state
from flurm.raft.records import Configuration, HardState
from flurm.storage import code_backup, read_only
from flurm.storage.archive import CompressedContent, write_archive
from flurm.storage.blobs import BlobMissingError, BlobStore
from flurm.storage.errors import CorruptBlobError, CorruptFileError, StorageError, from_os_error
from flurm.storage.files import make_directory, write_atomically
from flurm.storage.hard_state import HardStateFile
from flurm.storage.install_state import RESTORED_HISTORY, check_empty, find_old_state_dir, staged_install
from flurm.storage.layout import Store, check_holds_state
from flurm.storage.lock import StateDirLock
from flurm.storage.snapshots import SnapshotStore
from flurm.storage.state import AppliedState, load_latest_state, referenced_blobs, replay
from flurm.util.throttle import yielding
from protocol.code_snapshots import InvalidSnapshotError

FORMAT = 1
_MANIFEST, _SNAPSHOT, _BLOBS = "manifest.json", "snapshot", "blobs/"
_HISTORY = "history/"
_STAGING = "restoring.tmp"
_MAX_MEMBER_BYTES = 4 * 1024**3
_BATCH_BYTES = 8 * 1024 * 1024
_ATTEMPTS = 3
_FILES_PER_CHUNK = 1000
_HEAD_BYTES = 4096
_INDEX_LINE = re.compile(rb'^ "index": (\d+),$', re.MULTILINE)
_TEMP_NAME = re.compile(r".+\.\d+-\d+\.tmp|backup-[0-9a-f]{32}\.tar\.gz")
"""Matches the temporary names that `atomic_writer` and `temp_backup_path` create."""
_ABANDONED_AFTER_S = 3600
_ADVICE = "Use a different backup; nothing was restored from this one."
_WRAPPED_ADVICE = (
    "The file is not in the format of `flurm backup create`. If it was recompressed or encrypted, undo that first."
)
_REPACKED_ADVICE = (
    f"If the backup was unpacked and repacked, its files may be intact. In their directory, run `(echo {_MANIFEST}; "
    f"find * -type f ! -name {_MANIFEST} | sort -V) | tar czf ../repacked.tar.gz -T -`. Otherwise, {_ADVICE.lower()}"
)


class Manifest(msgspec.Struct, frozen=True):
    """A backup's metadata: the cluster, the log position of its state, and the SHA-256 of each file."""

    cluster: str
    version: str
    created: str
    index: int
    term: int
    jobs: int
    nodes: int
    blobs: int
    missing: tuple[str, ...] = ()
    """Blobs that the state refers to, but that could not be read when the backup was taken."""
    missing_code: tuple[str, ...] = ()
    """Code snapshots of unfinished jobs that could not be read when the backup was taken."""
    files: dict[str, str] = {}
    format: int = FORMAT

    def summary(self) -> dict[str, object]:
        """Return the manifest as plain data, without the per-file checksums."""
        fields = msgspec.structs.asdict(self)
        return {name: value for name, value in fields.items() if name != "files" and (value or name != "missing_code")}


class CorruptBackupError(CorruptFileError):
    """A backup file is damaged or is not a FLURM backup."""

    def __init__(self, path: Path, problem: str, advice: str = _ADVICE) -> None:
        """Report `problem` with the backup at `path`; `advice` tells the operator what to do."""
        super().__init__(path, 0, problem, advice)


def create(
    store: Store, file: Path, cluster_name: str, get_state: Callable[[], AppliedState], history: Iterable[bytes] = ()
) -> Manifest:
    """Write a backup of the cluster state that `get_state` returns to `file`.

    It includes the job scripts and environments from `store` and the encoded accounting pages in `history`. The file is
    written atomically and is readable only by its owner. `get_state` is called again if a running controller deletes a
    job's script or environment in the meantime. The returned manifest omits `files`. Raises StorageError.
    """
    for _ in range(_ATTEMPTS):
        state = get_state()
        digests = referenced_blobs(state.cluster)
        if not (missing := store.blobs.missing(digests)):
            break
    contents = CompressedContent(snapshot.dump_chunks(state.cluster))
    page_hashes: dict[str, str] = {}
    page_sizes: list[int] = []

    needed_code = code_backup.needed_snapshots(state.cluster)

    def write(missing: set[str], *, verify_code: bool = False) -> Manifest:
        """Write the archive without the blobs in `missing`, and return its manifest."""
        code = code_backup.CodeExport(store.directory, needed_code, verify=verify_code)
        manifest = _build_manifest(cluster_name, state, len(digests) - len(missing), missing)
        manifest = msgspec.structs.replace(manifest, missing_code=tuple(sorted(code.missing)))
        blob_hashes = ((_BLOBS + digest, digest) for digest in digests if digest not in missing)
        hashes = chain([(_SNAPSHOT, contents.sha256)], blob_hashes, code.hashes(), page_hashes.items())
        head = (_MANIFEST, CompressedContent(_encode_manifest(manifest, hashes))), (_SNAPSHOT, contents)
        blobs = ((_BLOBS + digest, store.blobs.get(digest)) for digest in digests if digest not in missing)
        history_file.seek(0)
        pages = zip(page_hashes, map(history_file.read, page_sizes), strict=True)
        write_archive(file, chain(head, blobs, code.contents(), pages))
        return manifest

    try:
        # Buffer the history, because the manifest comes first and needs its hashes.
        with tempfile.TemporaryFile(dir=file.parent) as history_file:
            for number, page in enumerate(history):
                page_hashes[f"{_HISTORY}{number}"] = hashlib.sha256(page).hexdigest()
                page_sizes.append(history_file.write(page))
            try:
                return write(missing)
            except BlobMissingError, CorruptBlobError, code_backup.UnreadableSnapshotError:
                # The manifest must list the unreadable blobs. They are rare, so they are searched for only now.
                return write(set(_unreadable_blobs(store.blobs, digests)), verify_code=True)
    except OSError as error:
        raise from_os_error("writing", file, error) from error


def _unreadable_blobs(blobs: BlobStore, digests: Iterable[str]) -> Iterator[str]:
    """Yield the digests of the job scripts and environments that are missing or corrupt."""
    for digest in yielding(digests):
        try:
            blobs.get(digest)
        except BlobMissingError, CorruptBlobError:
            yield digest


def _build_manifest(cluster_name: str, state: AppliedState, blob_count: int, missing: set[str]) -> Manifest:
    """Describe a backup of `state` that is taken now, without listing its files."""
    return Manifest(
        cluster=cluster_name,
        version=__version__,
        created=datetime.now(UTC).isoformat(timespec="seconds"),
        index=state.index,
        term=state.term,
        jobs=len(state.cluster.jobs),
        nodes=len(state.cluster.nodes),
        blobs=blob_count,
        missing=tuple(sorted(missing)),
    )


def _encode_manifest(manifest: Manifest, hashes: Iterator[tuple[str, str]]) -> Iterator[bytes]:
    """Yield a manifest as chunks of JSON, with the (name, SHA-256) pairs in `hashes` as its `files`."""
    yield json.dumps(manifest.summary(), indent=1).removesuffix("\n}").encode() + b',\n "files": {'
    lines, separator = (f'\n  "{name}": "{sha256}"' for name, sha256 in hashes), ""
    while chunk := ",".join(islice(lines, _FILES_PER_CHUNK)):
        yield (separator + chunk).encode()
        separator = ","
    yield b"\n }\n}"


def check_replaceable(file: Path) -> None:
    """Raise StorageError if `file` exists and is neither empty nor a backup, intact or damaged."""
    try:
        if not file.exists() or (file.is_file() and (not file.stat().st_size or _has_backup_header(file))):
            return
    except OSError as error:
        raise from_os_error("reading", file, error) from error
    raise StorageError(f"{file} already exists and is not a FLURM backup: choose another file name, or remove the file")


def temp_backup_path(directory: Path) -> Path:
    """Return a unique path for a temporary backup file in the state directory."""
    return directory / f"backup-{uuid.uuid4().hex}.tar.gz"


def remove_abandoned(directory: Path) -> None:
    """Delete the temporary files that killed backup writers left in `directory`, ignoring errors.

    They are recognized by age, because several hosts may write to one backup directory.
    """
    with contextlib.suppress(OSError):
        for file in [path for path in directory.iterdir() if _TEMP_NAME.fullmatch(path.name)]:
            with contextlib.suppress(OSError):
                if (
                    time.time() - file.stat().st_mtime > _ABANDONED_AFTER_S
                    and file.is_file()
                    and _has_backup_header(file)
                ):
                    file.unlink()


def _has_backup_header(file: Path) -> bool:
    """Return whether a file is a gzipped tar archive that begins with a FLURM backup's manifest."""
    with contextlib.suppress(EOFError, zlib.error, gzip.BadGzipFile), gzip.open(file) as stream:
        return stream.read(len(_MANIFEST) + 1) == f"{_MANIFEST}\0".encode()
    return False


def create_offline(directory: Path, file: Path, cluster_name: str, history: Iterable[bytes] = ()) -> Manifest:
    """Back up the state directory of a stopped controller.

    Raises StateDirLockedError, CorruptFileError or StorageError.
    """
    check_holds_state(directory)
    store = Store(directory)
    try:
        state = load_latest_state(store)
        if not state.index:
            raise StorageError(f"{directory} contains no cluster state yet: take the backup on another controller")
        return create(store, file, cluster_name, lambda: state, history)
    finally:
        store.close()


def check(file: Path) -> Manifest:
    """Verify an entire backup and return its manifest. Raises CorruptBackupError or StorageError."""
    with contextlib.closing(_read_verified_members(file)) as files:
        _, data = next(files)
        manifest = _parse_manifest(file, data)
        for name, content in files:
            if name == _SNAPSHOT:
                _check_state(file, manifest, content)
    return manifest


def read_log_index(file: Path) -> int:
    """Return the log index of a backup from its manifest alone. Raises CorruptBackupError or StorageError."""
    # The manifest has two lines for each job, and decoding it blocks all threads. The index is among its first lines.
    with contextlib.suppress(OSError, EOFError, zlib.error), gzip.open(file) as stream:
        if _has_backup_header(file) and (match := _INDEX_LINE.search(stream.read(_HEAD_BYTES))):
            return int(match[1])
    with contextlib.closing(_read_verified_members(file)) as files:
        return _parse_manifest(file, next(files)[1]).index


def restore(
    file: Path,
    directory: Path,
    force: bool = False,
    membership: Configuration | None = None,
    *,
    hold: bool = False,
    next_id: int | None = None,
) -> Manifest:
    """Restore a backup into `directory` as the state of a single-member cluster.

    `membership` overrides the configured controllers, which could otherwise agree on a different state among
    themselves. None uses the configuration file. `force` moves an existing state to `replaced-<time>` in the same
    directory. IDs that the replaced state issued are not reused, because they appear in the accounting history and in
    users' file names. `hold` holds the restored jobs, and `next_id` sets the next job ID.

    Raises StateDirLockedError if a controller is running, StateExistsError if there is a state and `force` is not set,
    and CorruptBackupError before anything is changed.
    """
    try:
        directory.mkdir(0o755, parents=True, exist_ok=True)  # The controller's mode: clients read a slurm.conf there.
    except OSError as error:
        raise from_os_error("creating directory", directory, error) from error
    with StateDirLock(directory):
        if not force:
            check_empty(directory, "restore to another directory, or use --force to move the existing state aside")
        try:
            with staged_install(directory, _STAGING) as staging:
                manifest = _unpack(file, staging, membership, read_existing_state(directory), hold, next_id)
        except OSError as error:
            raise from_os_error("restoring to", directory, error) from error
    return manifest


def read_existing_state(directory: Path) -> Cluster | None:
    """Return as much of a state directory's cluster state as is readable, or None, changing nothing."""
    state = read_readable_state(directory, len)
    return state.cluster if state else None


def read_readable_state(directory: Path, on_blobs: Callable[[Mapping[str, bytes]], object]) -> AppliedState | None:
    """Replay a state directory up to any damage, passing its job scripts to `on_blobs`; None if that fails."""
    try:
        latest = read_only.newest_snapshot(find_old_state_dir(directory, "snapshots"))
        entries = read_only.intact_entries(find_old_state_dir(directory, "raft"), latest.index if latest else 0)
        state = replay(latest, entries, on_blobs)
        return state if state.index else None
    except StorageError, OSError, msgspec.DecodeError, UnicodeDecodeError:
        return None


def _read_verified_members(file: Path) -> Generator[tuple[str, bytes]]:
    """Yield the name and content of each file in a backup, manifest first, verifying the checksums."""
    expected: dict[str, str] | None = None
    try:
        with file.open("rb") as raw, _open_tar_stream(raw) as stream:
            with tarfile.open(fileobj=stream, mode="r|") as tar:
                for member in tar:
                    content = _read_member(file, tar, member)
                    if expected is None:
                        if member.name != _MANIFEST:
                            raise CorruptBackupError(
                                file,
                                f"the archive begins with {member.name} instead of the backup manifest",
                                _REPACKED_ADVICE,
                            )
                        expected = dict(_parse_manifest(file, content).files)
                    elif expected.pop(member.name, None) != hashlib.sha256(content).hexdigest():
                        raise CorruptBackupError(
                            file, f"{member.name} does not match the checksum in the backup manifest"
                        )
                    yield member.name, content
            while stream.read(1024 * 1024):
                pass
    except (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile) as error:
        may_be_wrapped = expected is None and isinstance(error, tarfile.TarError | gzip.BadGzipFile)
        advice = f"{_WRAPPED_ADVICE} Otherwise, {_ADVICE.lower()}" if may_be_wrapped else _ADVICE
        raise CorruptBackupError(file, f"expected a complete, readable .tar.gz archive: {error}", advice) from error
    except OSError as error:
        raise from_os_error("reading", file, error) from error
    if expected is None or expected:
        problem = f"{min(expected)} is missing" if expected else "the backup has no manifest"
        raise CorruptBackupError(file, problem)


def _open_tar_stream(raw: io.BufferedReader) -> io.BufferedIOBase:
    """Return the backup's tar stream, which a browser or deduplication tool may already have decompressed."""
    return raw if raw.peek().startswith(f"{_MANIFEST}\0".encode()) else gzip.GzipFile(fileobj=raw)


def _read_member(file: Path, tar: tarfile.TarFile, member: tarfile.TarInfo) -> bytes:
    """Return the content of one tar member of the backup `file`.

    Raises CorruptBackupError if it is not a regular file or is too large.
    """
    stream = tar.extractfile(member) if member.isfile() and member.size <= _MAX_MEMBER_BYTES else None
    if stream is None:
        raise CorruptBackupError(
            file, f"archive member {member.name} does not belong in a FLURM backup", _REPACKED_ADVICE
        )
    return stream.read()


def _parse_manifest(file: Path, data: bytes) -> Manifest:
    """Decode and validate `data`, the JSON manifest of the backup `file`.

    Raises CorruptBackupError, or StorageError if the backup has another format version.
    """
    try:
        manifest = msgspec.json.decode(data, type=Manifest)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptBackupError(file, f"the backup manifest cannot be read: {error}") from error
    if manifest.format != FORMAT:
        raise StorageError(
            f"backup {file} has format {manifest.format}, but this release reads format {FORMAT}: use the release "
            "that wrote it"
        )
    if _SNAPSHOT not in manifest.files:
        raise CorruptBackupError(file, "the backup manifest lists no state snapshot")
    return manifest


def _check_state(file: Path, manifest: Manifest, contents: bytes) -> Cluster:
    """Decode a backup's snapshot, `contents`, and return the cluster state.

    Raises CorruptBackupError if it is unreadable or refers to a job script or environment that the manifest does not
    list.
    """
    try:
        cluster = snapshot.load(contents)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptBackupError(file, f"the cluster state in the backup cannot be read: {error}") from error
    listed = {name.removeprefix(_BLOBS) for name in manifest.files} | set(manifest.missing)
    if missing := referenced_blobs(cluster) - listed:
        raise CorruptBackupError(
            file,
            f"the backup lacks {len(missing)} blobs (job scripts or environments) that its jobs need, including "
            f"{min(missing)}",
        )
    return cluster


def _unpack(
    file: Path,
    staging: Path,
    membership: Configuration | None,
    replaced: Cluster | None,
    hold: bool,
    next_id: int | None,
) -> Manifest:
    """Build the contents of a state directory in `staging` from the backup `file`.

    `membership` is the Raft membership to store. `replaced` is the state being replaced, whose IDs are not reused.
    `hold` holds the restored jobs, and `next_id` sets the next job ID.
    """
    with contextlib.closing(_read_verified_members(file)) as files:
        _, data = next(files)
        manifest = _parse_manifest(file, data)
        blobs = BlobStore(make_directory(staging) / "blobs")
        history = make_directory(staging / RESTORED_HISTORY)
        code = code_backup.CodeImport(staging)
        try:
            batch: list[bytes] = []
            for number, (name, content) in enumerate(files):
                if name == _SNAPSHOT:
                    cluster = _check_state(file, manifest, content)
                    after = prepare_restored_state(hold_all_jobs(cluster) if hold else cluster, replaced)
                    after = after if next_id is None else after.with_(next_job_id=next_id)
                    state = content if after == cluster else snapshot.dump(after)
                    SnapshotStore(staging / "snapshots").write(manifest.index, manifest.term, [state], membership)
                    continue
                if name.startswith(_HISTORY):  # Keep the order: a database inserts rows fastest in key order.
                    write_atomically(history / f"{number:012d}", [content])
                    continue
                if name.startswith(code_backup.PREFIX):
                    code.add(name, content)
                    continue
                batch.append(content)
                if sum(map(len, batch)) > _BATCH_BYTES:
                    blobs.put_many(batch)
                    batch = []
            blobs.put_many(batch)
            code.finish()
        except InvalidSnapshotError as error:
            raise CorruptBackupError(file, f"a code snapshot in the backup is invalid: {error}") from error
        finally:
            blobs.close()
    HardStateFile(staging / "raft" / "hard_state").save(HardState(manifest.term))
    return manifest
