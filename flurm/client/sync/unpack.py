"""The program that downloads a snapshot into a job's directory. A node runs it as the job's user.

    python -m flurm.client.sync DIGEST DIRECTORY RUN [PLACE]

The directory's marker file serves as a lock between the tasks and nodes that share the directory, and says whether the
unpacking is complete. If it is, a later run finds the directory as the last one left it.

PLACE says in JSON which part this node plays in a job whose directories have copies. A later run then gets the newest
files from `restore`, and a notice about that goes to stdout. The job's inputs (`flurm.client.inputs`) are in the
variable `INPUTS_VARIABLE`.

Only the marker is synced, so a power failure can lose the content of files. Such a file is too short but still has the
snapshot's modification time, which a change by the job would have replaced. It alone is unpacked again.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import stat
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import msgspec

from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.rerun.submission import keep_submission
from flurm.client.sync.connecting import connect
from flurm.client.sync.earlier_copy import copy_if_unchanged, find_earlier_copy
from flurm.net.gateway_client import GatewayClient, GatewayError
from flurm.util.disk_space import FILE_OVERHEAD_BYTES, NoRoomError, room_for
from flurm.util.output_errors import write_all
from flurm.util.threads import create_thread_pool
from flurm.util.tree_copy.listing import describe
from protocol import code_snapshots as wire
from protocol.code_snapshots import File, InvalidSnapshotError, Manifest
from protocol.job_directory import (
    EMPTY_SNAPSHOT,
    INPUTS_VARIABLE,
    MANIFEST_NAME,
    MARKER_NAME,
    NO_ROOM_STATUS,
    ORIGINALS_NAME,
    RESTORING,
    UNPACKING,
    marker_text,
    rank_of,
)

if TYPE_CHECKING:
    from flurm.client.inputs.placing import Inputs
    from flurm.client.sync.restore import Restorer

UNAVAILABLE_TIMEOUT_S = 600.0
"""How long one request is repeated while the controllers that may have the snapshot are down or busy."""
MAX_RETRY_DELAY_S = 5.0
_BLOCK_BYTES = 512

_T = TypeVar("_T")


class Source:
    """The controllers as a source of one snapshot. Any of them may lack it, be down or return corrupt data."""

    def __init__(self, connect: Callable[[], GatewayClient], digest: str) -> None:
        self._connect, self._digest = connect, digest
        self._gateways: list[GatewayClient] = []

    def manifest(self) -> tuple[bytes, Manifest]:
        """Download the manifest, and return it compressed and decoded. Raises CommandError."""
        if self._digest == EMPTY_SNAPSHOT:
            return wire.encode_manifest(empty := Manifest([], [], []))[1], empty

        def download(gateway: GatewayClient) -> tuple[bytes, Manifest]:
            packed = gateway.request("GET", wire.SNAPSHOT_PATH.format(digest=self._digest))
            return packed, wire.decode_manifest(self._digest, packed)

        return self._fetch(download)

    def chunks(self, files: list[File]) -> Iterator[bytes]:
        """Yield the chunks of files in order, while the next batch is downloaded. Raises CommandError."""
        with create_thread_pool("downloads code", 1) as pool:
            current = None
            for batch in wire.batches(chunk for file in files for chunk in file.sized_chunks()):
                following = pool.submit(self._fetch, partial(_download_chunks, batch))
                yield from current.result() if current else ()
                current = following
            yield from current.result() if current else ()

    def _fetch(self, download: Callable[[GatewayClient], _T]) -> _T:
        deadline_s, delay_s = time.monotonic() + UNAVAILABLE_TIMEOUT_S, 0.1
        while True:
            problems, may_recover = [], False
            try:
                if not self._gateways:
                    connected = self._connect()
                    self._gateways = [connected.only(endpoint) for endpoint in connected.endpoints]
            except RpcError as error:
                problems, may_recover = [str(error)], error.is_transient
            for gateway in list(self._gateways):
                try:
                    return download(gateway)
                except (GatewayError, InvalidSnapshotError) as error:
                    problems.append(str(error))
                    may_recover |= isinstance(error, GatewayError) and error.status in (429, 503)
                    self._gateways.append(self._gateways.pop(0))
            if not may_recover or time.monotonic() > deadline_s:
                raise CommandError("; ".join(dict.fromkeys(problems)))
            time.sleep(delay_s := min(2 * delay_s, MAX_RETRY_DELAY_S))


def _download_chunks(digests: list[bytes], gateway: GatewayClient) -> list[bytes]:
    reply = gateway.request("POST", wire.DOWNLOAD_PATH, msgspec.msgpack.encode(digests))
    try:
        packed = msgspec.msgpack.decode(reply, type=list[bytes])
        return [wire.open_chunk(*pair) for pair in zip(digests, packed, strict=True)]
    except (msgspec.DecodeError, ValueError) as error:
        raise InvalidSnapshotError(f"the download is corrupt: {error}") from None


def unpack(
    source: Source, digest: str, directory: Path, run: int, open_restorer: Callable[[], Restorer] | None = None,
    inputs: Inputs | None = None,
) -> str:  # fmt: skip
    """Fill a job's directory for one run, unless another task has done so. Raises CommandError or OSError.

    `open_restorer` is given if the directory has copies. The result is a notice for the job's output, or "".
    """
    if inputs:
        inputs.fetch_data()
    directory.parent.mkdir(parents=True, exist_ok=True)
    directory.mkdir(0o700, exist_ok=True)
    marker = os.open(directory / MARKER_NAME, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        with contextlib.suppress(OSError):  # Some parallel file systems are mounted without locks.
            fcntl.flock(marker, fcntl.LOCK_EX)
        previous, wanted = os.read(marker, 256), marker_text(digest, run)
        if previous == wanted:
            if inputs:
                inputs.check_links()
            return ""
        root, notice = os.fsencode(directory), ""
        if open_restorer and run and (restorer := open_restorer()).is_needed(previous):
            aside = restorer.set_aside(previous)
            _write_marker(marker, RESTORING)
            _fill(source, root, marker, RESTORING, inputs, records_originals=True)
            with inputs.removed_if_no_room() if inputs else contextlib.nullcontext():
                notice = restorer.restore() + aside
        else:
            _fill(source, root, marker, previous, inputs, records_originals=open_restorer is not None)
        if inputs:
            inputs.link_data()
            notice = "\nflurm: ".join(filter(None, [notice, *inputs.notices]))
        _write_marker(marker, wanted)
        return notice
    finally:
        os.close(marker)


def _fill(
    source: Source, root: bytes, marker: int, previous: bytes, inputs: Inputs | None, *, records_originals: bool
) -> None:
    packed, manifest = source.manifest()
    mtimes_ns = manifest.mtimes_by_path()
    # Without a marker, either the job has removed it, or the directory is new and has at most a failed launch's output.
    if previous not in (UNPACKING, RESTORING) and (previous or any(_is_intact(root, file) for file in manifest.files)):
        _write_files(source, root, [file for file in manifest.files if _is_cut_off(root, file, mtimes_ns)], mtimes_ns)
    else:
        files = [file for file in manifest.files if previous or _status(root, file) is None]
        if not previous:
            _write_marker(marker, UNPACKING)
            if inputs:
                inputs.keep_existing()
        originals = _write_inputs(source, root, manifest, files, inputs)
        if records_originals:
            _record_originals(root, originals)
    if not _is_intact(root, copy := File(MANIFEST_NAME.encode(), len(packed), False, ())):
        _create(root, copy, lambda _, fd: write_all(fd, packed), {})


def _write_inputs(
    source: Source, root: bytes, manifest: Manifest, files: list[File], inputs: Inputs | None
) -> list[bytes]:
    """Put everything that a job starts with into its new directory. A restore comes after this.

    Return the paths of the files that every later run can get in the same way, and that therefore need no copy.
    """
    missing = (file for file in files if not _is_intact(root, file))
    with room_for(os.fsdecode(root), sum(file.size + FILE_OVERHEAD_BYTES for file in missing)):
        _write_tree(source, root, manifest, files)
    copied = (os.fsencode(path).removeprefix(root + b"/") for path in inputs.copy_files()) if inputs else ()
    return [*(file.path for file in files), *copied]


def _write_some(digest: str, directory: Path, paths: set[str]) -> None:
    """Write those of the paths that a snapshot has. Their parents exist."""
    source = Source(lambda: connect().gateway(), digest)
    manifest = source.manifest()[1]
    files = [file for file in manifest.files if os.fsdecode(file.path) in paths]
    _write_files(source, os.fsencode(directory), files, manifest.mtimes_by_path())


def _record_originals(root: bytes, paths: list[bytes]) -> None:
    statuses = ((os.fsdecode(path), os.lstat(root + b"/" + path)) for path in paths)
    data = json.dumps({path: describe(path, status).version for path, status in statuses}).encode()
    _create(root, File(ORIGINALS_NAME.encode(), len(data), False, ()), lambda _, fd: write_all(fd, data), {})


def _write_marker(marker: int, text: bytes) -> None:
    os.pwrite(marker, text, 0)
    os.ftruncate(marker, len(text))
    os.fsync(marker)


def _write_tree(source: Source, root: bytes, manifest: Manifest, files: list[File]) -> None:
    mtimes_ns = manifest.mtimes_by_path()
    for path in manifest.directories:
        with contextlib.suppress(FileExistsError):
            os.mkdir(root + b"/" + path)  # noqa: PTH102
        if not stat.S_ISDIR(os.lstat(root + b"/" + path).st_mode):  # Nothing is written through a link.
            raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), root + b"/" + path)
    _write_files(source, root, files, mtimes_ns)
    for path, target in manifest.links:
        with contextlib.suppress(FileExistsError):
            os.symlink(target, root + b"/" + path)  # noqa: PTH211
    _set_mtimes(root, [*manifest.directories, *(path for path, _ in manifest.links)], mtimes_ns)


def _write_files(source: Source, root: bytes, files: list[File], mtimes_ns: dict[bytes, int]) -> None:
    if (earlier := find_earlier_copy(Path(os.fsdecode(root)), files)) is not None:
        files = [file for file in files if not _create(root, file, partial(copy_if_unchanged, earlier), mtimes_ns)]
    chunks = source.chunks(files)

    def download(file: File, fd: int) -> None:
        for _ in file.chunks:
            write_all(fd, next(chunks))

    for file in files:
        _create(root, file, download, mtimes_ns)


def _create(root: bytes, file: File, fill: Callable[[File, int], _T], mtimes_ns: dict[bytes, int]) -> _T:
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
    fd = os.open(root + b"/" + file.path, flags, 0o777 if file.is_executable else 0o666)
    try:
        return fill(file, fd)
    finally:
        os.close(fd)
        _set_mtimes(root, [file.path], mtimes_ns)  # Also after a failure, so that the file still counts as cut off.


def _set_mtimes(root: bytes, paths: list[bytes], mtimes_ns: dict[bytes, int]) -> None:
    for path in paths:
        if (mtime_ns := mtimes_ns.get(path)) is not None:
            # Sites purge scratch files by their access time.
            os.utime(root + b"/" + path, ns=(time.time_ns(), mtime_ns), follow_symlinks=False)


def _status(root: bytes, file: File) -> os.stat_result | None:
    try:
        return os.lstat(root + b"/" + file.path)
    except OSError:  # The job may have replaced a parent, or made it unreadable.
        return None


def _is_intact(root: bytes, file: File) -> bool:
    info = _status(root, file)
    return info is not None and 0 < info.st_size == file.size


def _is_cut_off(root: bytes, file: File, mtimes_ns: dict[bytes, int]) -> bool:
    info = _status(root, file)
    if info is None or not stat.S_ISREG(info.st_mode) or info.st_size >= file.size:
        return False
    # The files of an archive or a checkout can share one time, and the job may have moved a shorter one here.
    return info.st_mtime_ns == mtimes_ns.get(file.path) and info.st_size % _BLOCK_BYTES == 0


def _open_restorer(text: str, directory: Path) -> Restorer:
    from flurm.client.sync.restore import Place, Restorer  # A first run need not wait for these imports.

    job_id, node, nodes, outputs = json.loads(text)
    return Restorer(connect(), Place(job_id, node, rank_of(node, nodes) or 0, outputs), directory)


def _open_inputs() -> Inputs | None:
    if INPUTS_VARIABLE not in os.environ:
        return None
    from flurm.client.inputs.placing import Inputs  # Most jobs need not wait for these imports.

    inputs, node, work_dir = json.loads(os.environ[INPUTS_VARIABLE])
    return Inputs(inputs, node, work_dir, connect(), _write_some)


def main() -> int:
    """Unpack the snapshot that the arguments name. A failure is described on stderr."""
    digest, directory, run, *place = sys.argv[1:]
    source = Source(lambda: connect().gateway(), digest)
    open_restorer = partial(_open_restorer, place[0], Path(directory)) if place else None
    try:
        with room_for(directory, 0):
            result = unpack(source, digest, Path(directory), int(run), open_restorer, _open_inputs())
            with contextlib.suppress(RpcError):  # The job can do without, and `flurm rerun` says if it is missing.
                keep_submission(Path(directory), connect())
        print(result, flush=True)
    except NoRoomError as error:
        print(json.dumps({"path": error.path, "free_bytes": error.free, "needed_bytes": error.needed}), flush=True)
        print(error, file=sys.stderr)
        return NO_ROOM_STATUS
    except OSError as error:
        print(f"{os.fsdecode(error.filename or directory)}: {error.strerror}", file=sys.stderr)
    except (CommandError, NotConfiguredError, RpcError) as error:
        print(error, file=sys.stderr)
    else:
        return 0
    return 1
