"""Backups: one state of a cluster with everything it refers to, in one file.

A backup is a ``.tar.gz`` of ``manifest.json``, ``snapshot``, ``blobs/<SHA-256>`` and the pages of accounting's history,
``history/<number>``, in that order. The manifest says
what it is of and has the SHA-256 of every file. It holds no hard state and no membership: votes and addresses belong to
the members of the old cluster, and what is restored begins as a cluster of one, to which members are added.

Creating one disturbs nobody: the state is immutable, and blobs never change. Restoring reads all of the backup into a
directory beside the state first and finds every checksum right before anything there is touched. The parts are then
renamed into place; between the first and the last of them a marker has everybody refuse to open the directory.
"""

from __future__ import annotations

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
from collections.abc import Callable, Generator, Iterable, Iterator
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path

import msgspec

from flurm import __version__
from flurm.core import snapshot
from flurm.core.records.cluster import Cluster
from flurm.core.restoring import all_held, restored
from flurm.raft.records import Configuration, Entry, HardState
from flurm.storage import dump, reading
from flurm.storage.blobs import BlobMissing, BlobStore
from flurm.storage.errors import CorruptBlob, CorruptFile, StorageError, from_os_error
from flurm.storage.files import make_directory, replacing, write_atomically
from flurm.storage.hard_state import HardStateFile
from flurm.storage.layout import Store, check_holds_state
from flurm.storage.lock import StateDirLock
from flurm.storage.placing import RESTORED_HISTORY, check_empty, keeper_of, staged
from flurm.storage.snapshots import SnapshotStore
from flurm.storage.state import State, blobs_of, read_back, replay

FORMAT = 1
_MANIFEST, _SNAPSHOT, _BLOBS = "manifest.json", "snapshot", "blobs/"
_HISTORY = "history/"
_STAGING = "restoring.tmp"
_MEMBER_MAX = 4 * 1024**3
_BATCH_BYTES = 8 * 1024 * 1024
_ATTEMPTS = 3
_ON_ITS_WAY = re.compile(r".+\.\d+-\d+\.tmp|backup-[0-9a-f]{32}\.tar\.gz")
"""Names of `replacing`, and of `on_its_way`."""
_ABANDONED_S = 3600
_ADVICE = "Use a different backup; nothing was restored from this one."
_IF_WRAPPED = (
    "The file is not in the format of `flurm backup create`. If it was recompressed or encrypted, undo that first."
)
_IF_REPACKED = (
    f"If the backup was unpacked and repacked, its files may be intact. In their directory, run `(echo {_MANIFEST}; "
    f"find * -type f ! -name {_MANIFEST} | sort -V) | tar czf ../repacked.tar.gz -T -`. Otherwise, {_ADVICE.lower()}"
)


class Manifest(msgspec.Struct, frozen=True):
    """What a backup is of: the state after entry (index, term) of a cluster, and the SHA-256 of each of its files."""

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
    files: dict[str, str] = {}
    format: int = FORMAT

    def summary(self) -> dict[str, object]:
        """All of it but the single files, for people and programs."""
        shown = msgspec.to_builtins(self)
        return {name: value for name, value in shown.items() if name != "files"}


class DamagedBackup(CorruptFile):
    """A backup is not what was written."""

    def __init__(self, path: Path, problem: str, advice: str = _ADVICE) -> None:
        super().__init__(path, 0, problem, advice)


def create(
    store: Store, file: Path, cluster_name: str, newest: Callable[[], State], history: Iterable[bytes] = ()
) -> Manifest:
    """Back up the state that ``newest`` gives, with its blobs from ``store``, to ``file``. Raises StorageError.

    The file appears whole or not at all, readable by its owner only. For a running controller, ``newest`` gives the
    published state; where a job's blobs go while it is being looked at, it is asked again.
    """
    for _ in range(_ATTEMPTS):
        state = newest()
        digests = blobs_of(state.cluster)
        if not store.blobs.missing(digests):
            break
    contents = snapshot.dump(state.cluster)
    hashes, missing = {_SNAPSHOT: hashlib.sha256(contents).hexdigest()}, []
    for digest in sorted(digests):
        try:
            store.blobs.get(digest)
            hashes[_BLOBS + digest] = digest
        except (BlobMissing, CorruptBlob):
            missing.append(digest)
    manifest = Manifest(
        cluster=cluster_name,
        version=__version__,
        created=datetime.now(UTC).isoformat(timespec="seconds"),
        index=state.index,
        term=state.term,
        jobs=len(state.cluster.jobs),
        nodes=len(state.cluster.nodes),
        blobs=len(digests) - len(missing),
        missing=tuple(missing),
        files=hashes,
    )
    try:
        with tempfile.TemporaryFile(dir=file.parent) as aside:  # the manifest comes first, and has their hashes
            sizes = []
            for number, page in enumerate(history):
                hashes[f"{_HISTORY}{number}"] = hashlib.sha256(page).hexdigest()
                sizes.append(aside.write(page))
            aside.seek(0)
            blobs = (store.blobs.get(name.removeprefix(_BLOBS)) for name in hashes if name.startswith(_BLOBS))
            _write(file, manifest, chain([contents], blobs, map(aside.read, sizes)))
    except OSError as error:
        raise from_os_error("writing", file, error) from error
    return manifest


def check_replaceable(file: Path) -> None:
    """Raises StorageError where ``file`` is there and is neither empty nor a backup, whole or damaged."""
    try:
        if not file.exists() or (file.is_file() and (not file.stat().st_size or _begins_as_a_backup(file))):
            return
    except OSError as error:
        raise from_os_error("reading", file, error) from error
    raise StorageError(f"{file} already exists and is not a FLURM backup: choose another file name, or remove the file")


def on_its_way(directory: Path) -> Path:
    """A name for a backup that passes through the state directory ``directory``."""
    return directory / f"backup-{uuid.uuid4().hex}.tar.gz"


def remove_abandoned(directory: Path) -> None:
    """Delete what backups have left in ``directory`` whose writers were killed; where that fails, it stays.

    They are told by their age: a folder for backups may be written to from several hosts.
    """
    with contextlib.suppress(OSError):
        for file in [each for each in directory.iterdir() if _ON_ITS_WAY.fullmatch(each.name)]:
            with contextlib.suppress(OSError):
                if time.time() - file.stat().st_mtime > _ABANDONED_S and file.is_file() and _begins_as_a_backup(file):
                    file.unlink()


def _begins_as_a_backup(file: Path) -> bool:
    with contextlib.suppress(EOFError, zlib.error, gzip.BadGzipFile), gzip.open(file) as stream:
        return stream.read(len(_MANIFEST) + 1) == f"{_MANIFEST}\0".encode()
    return False


def create_from(directory: Path, file: Path, cluster_name: str, history: Iterable[bytes] = ()) -> Manifest:
    """Back up the state directory of a stopped controller. Raises StateDirHeld, CorruptFile, StorageError."""
    check_holds_state(directory)
    store = Store(directory)
    try:
        state = read_back(store)
        if not state.index:
            raise StorageError(f"{directory} contains no cluster state yet: take the backup on another controller")
        return create(store, file, cluster_name, lambda: state, history)
    finally:
        store.close()


def check(file: Path) -> Manifest:
    """What ``file`` is a backup of, once all of it has been found right. Raises DamagedBackup, StorageError."""
    with contextlib.closing(_files(file)) as files:
        _, data = next(files)
        manifest = _manifest(file, data)
        for name, content in files:
            if name == _SNAPSHOT:
                _check_state(file, manifest, content)
    return manifest


def index_of(file: Path) -> int:
    """The entry after which ``file`` has the state, without a look at that. Raises DamagedBackup, StorageError."""
    with contextlib.closing(_files(file)) as files:
        return _manifest(file, next(files)[1]).index


def restore(
    file: Path, directory: Path, force: bool = False, alone: Configuration | None = None, *, hold: bool = False
) -> Manifest:
    """Make ``directory`` the state directory of a cluster of one that begins with the backup's state.

    ``alone`` is that cluster: its one member is it whatever the configuration file says of others, who could otherwise
    agree on something else among themselves. None leaves it to the configuration file.
    Refused where a running controller holds the directory (StateDirHeld), or it holds a cluster's state already
    (NotEmpty), unless ``force`` moves that to ``replaced-<time>`` in the same directory. Raises DamagedBackup where the
    backup is not what was written; nothing has been touched then. Ids that the replaced state has given out are
    not given again: the history has them, and users have files by those of jobs. With ``hold`` its jobs are held.
    """
    try:
        directory.mkdir(0o755, parents=True, exist_ok=True)  # as a controller makes it: clients read a slurm.conf there
    except OSError as error:
        raise from_os_error("creating directory", directory, error) from error
    with StateDirLock(directory):
        if not force:
            check_empty(directory, "restore to another directory, or use --force to move the existing state aside")
        try:
            with staged(directory, _STAGING) as staging:
                manifest = _unpack(file, staging, alone, _replaced(directory), hold)
        except OSError as error:
            raise from_os_error("restoring to", directory, error) from error
    return manifest


def _replaced(directory: Path) -> Cluster | None:
    """The state there, as far as that can be read; None where there is none. Nothing is changed."""
    try:
        newest = reading.newest_snapshot(keeper_of(directory, "snapshots"))
        state = replay(newest, _until_damage(keeper_of(directory, "raft"), newest.index if newest else 0), len)
        return state.cluster if state.index else None
    except (StorageError, OSError, msgspec.DecodeError, UnicodeDecodeError):
        return None


def _until_damage(directory: Path, after: int) -> Iterator[Entry]:
    with contextlib.suppress(StorageError):
        for index, entry in enumerate(dump.entries(directory, after + 1), after + 1):
            if entry.index != index:
                return
            yield entry


def _write(file: Path, manifest: Manifest, contents: Iterable[bytes]) -> None:
    with (
        replacing(file) as raw,
        gzip.GzipFile(filename="", mode="wb", compresslevel=6, fileobj=raw) as compressed,
        tarfile.open(fileobj=compressed, mode="w|") as tar,
    ):
        _add(tar, _MANIFEST, json.dumps(msgspec.to_builtins(manifest), indent=1).encode())
        for name, content in zip(manifest.files, contents, strict=True):
            _add(tar, name, content)


def _add(tar: tarfile.TarFile, name: str, content: bytes) -> None:
    member = tarfile.TarInfo(name)
    member.size, member.mode, member.mtime = len(content), 0o600, int(time.time())
    tar.addfile(member, io.BytesIO(content))


def _files(file: Path) -> Generator[tuple[str, bytes], None, None]:
    """Name and content of each file in a backup, the manifest first; each has been checked against it."""
    expected: dict[str, str] | None = None
    try:
        with file.open("rb") as raw, _uncompressed(raw) as stream:
            with tarfile.open(fileobj=stream, mode="r|") as tar:
                for member in tar:
                    content = _content(file, tar, member)
                    if expected is None:
                        if member.name != _MANIFEST:
                            raise DamagedBackup(
                                file,
                                f"the archive begins with {member.name} instead of the backup manifest",
                                _IF_REPACKED,
                            )
                        expected = dict(_manifest(file, content).files)
                    elif expected.pop(member.name, None) != hashlib.sha256(content).hexdigest():
                        raise DamagedBackup(file, f"{member.name} does not match the checksum in the backup manifest")
                    yield member.name, content
            while stream.read(1024 * 1024):
                pass
    except (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile) as error:
        may_be_wrapped = expected is None and isinstance(error, tarfile.TarError | gzip.BadGzipFile)
        advice = f"{_IF_WRAPPED} Otherwise, {_ADVICE.lower()}" if may_be_wrapped else _ADVICE
        raise DamagedBackup(file, f"expected a complete, readable .tar.gz archive: {error}", advice) from error
    except OSError as error:
        raise from_os_error("reading", file, error) from error
    if expected is None or expected:
        problem = f"{min(expected)} is missing" if expected else "the backup has no manifest"
        raise DamagedBackup(file, problem)


def _uncompressed(raw: io.BufferedReader) -> io.BufferedIOBase:
    """Browsers, and programs that deduplicate, hand a backup on as a plain tar."""
    return raw if raw.peek().startswith(f"{_MANIFEST}\0".encode()) else gzip.GzipFile(fileobj=raw)


def _content(file: Path, tar: tarfile.TarFile, member: tarfile.TarInfo) -> bytes:
    stream = tar.extractfile(member) if member.isfile() and member.size <= _MEMBER_MAX else None
    if stream is None:
        raise DamagedBackup(file, f"archive member {member.name} does not belong in a FLURM backup", _IF_REPACKED)
    return stream.read()


def _manifest(file: Path, data: bytes) -> Manifest:
    try:
        manifest = msgspec.json.decode(data, type=Manifest)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamagedBackup(file, f"the backup manifest cannot be read: {error}") from error
    if manifest.format != FORMAT:
        raise StorageError(
            f"backup {file} has format {manifest.format}, but this release reads format {FORMAT}: use the release "
            "that wrote it"
        )
    if _SNAPSHOT not in manifest.files:
        raise DamagedBackup(file, "the backup manifest lists no state snapshot")
    return manifest


def _check_state(file: Path, manifest: Manifest, contents: bytes) -> Cluster:
    try:
        cluster = snapshot.load(contents)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamagedBackup(file, f"the cluster state in the backup cannot be read: {error}") from error
    held = {name.removeprefix(_BLOBS) for name in manifest.files} | set(manifest.missing)
    if lacking := blobs_of(cluster) - held:
        raise DamagedBackup(
            file,
            f"the backup lacks {len(lacking)} blobs (job scripts or environments) that its jobs need, including "
            f"{min(lacking)}",
        )
    return cluster


def _unpack(file: Path, staging: Path, alone: Configuration | None, replaced: Cluster | None, hold: bool) -> Manifest:
    """Build the parts of a state directory in ``staging``."""
    with contextlib.closing(_files(file)) as files:
        _, data = next(files)
        manifest = _manifest(file, data)
        blobs = BlobStore(make_directory(staging) / "blobs")
        history = make_directory(staging / RESTORED_HISTORY)
        try:
            batch: list[bytes] = []
            for number, (name, content) in enumerate(files):
                if name == _SNAPSHOT:
                    cluster = _check_state(file, manifest, content)
                    after = restored(all_held(cluster) if hold else cluster, replaced)
                    state = content if after == cluster else snapshot.dump(after)
                    SnapshotStore(staging / "snapshots").write(manifest.index, manifest.term, [state], alone)
                    continue
                if name.startswith(_HISTORY):  # a database takes rows fastest in the order of their keys
                    write_atomically(history / f"{number:012d}", [content])
                    continue
                batch.append(content)
                if sum(map(len, batch)) > _BATCH_BYTES:
                    blobs.put_many(batch)
                    batch = []
            blobs.put_many(batch)
        finally:
            blobs.close()
    HardStateFile(staging / "raft" / "hard_state").save(HardState(manifest.term))
    return manifest
