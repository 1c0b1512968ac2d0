"""The program that downloads a snapshot into a job's directory. A node runs it as the job's user.

    python -m flurm.client.sync DIGEST DIRECTORY RUN

The directory's marker file serves as a lock between the tasks and nodes that share the directory, and records the last
run for which it was filled. A later run keeps what earlier runs wrote. It gets back only the files that are missing or
empty, because those are what a power failure leaves of files that were not synced.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec

from flurm.client.connection import client_from_config
from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.sync.earlier_copy import copy_if_unchanged, find_earlier_copy
from flurm.net.gateway_client import GatewayClient, GatewayError
from flurm.storage.files import write_all
from flurm.util.threads import create_thread_pool
from protocol import code_snapshots as wire
from protocol.code_snapshots import File, InvalidSnapshotError, Manifest
from protocol.job_directory import MARKER_NAME, marker_text

UNAVAILABLE_TIMEOUT_S = 600.0
"""How long one request is repeated while the controllers that may have the snapshot are down or busy."""
MAX_RETRY_DELAY_S = 5.0
_INCOMPLETE = b"unpacking\n"

_T = TypeVar("_T")


class Source:
    """The controllers as a source of one snapshot. Any of them may lack it, be down or return corrupt data."""

    def __init__(self, connect: Callable[[], GatewayClient], digest: str) -> None:
        self._connect, self._digest = connect, digest
        self._gateways: list[GatewayClient] = []

    def manifest(self) -> Manifest:
        """Download the manifest. Raises CommandError."""
        path = wire.SNAPSHOT_PATH.format(digest=self._digest)
        return self._fetch(lambda gateway: wire.decode_manifest(self._digest, gateway.request("GET", path)))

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


def unpack(source: Source, digest: str, directory: Path, run: int) -> None:
    """Fill a job's directory for one run, unless another task has done so. Raises CommandError or OSError."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    directory.mkdir(0o700, exist_ok=True)
    marker = os.open(directory / MARKER_NAME, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        with contextlib.suppress(OSError):  # Some parallel file systems are mounted without locks.
            fcntl.flock(marker, fcntl.LOCK_EX)
        previous, wanted = os.read(marker, 256), marker_text(digest, run)
        if previous != wanted:
            # The job itself may have removed the marker, and its changes to other files must stay.
            if not previous and [path.name for path in directory.iterdir()] == [MARKER_NAME]:
                os.write(marker, previous := _INCOMPLETE)
            _write_tree(source, directory, is_rerun=previous != _INCOMPLETE)
            os.pwrite(marker, wanted, 0)
            os.ftruncate(marker, len(wanted))
    finally:
        os.close(marker)


def _write_tree(source: Source, directory: Path, *, is_rerun: bool) -> None:
    manifest, root, usable = source.manifest(), os.fsencode(directory), {b""}
    for path in manifest.directories:
        if _parent(path) in usable:
            with contextlib.suppress(FileExistsError):
                os.mkdir(root + b"/" + path)  # noqa: PTH102
            if stat.S_ISDIR(os.lstat(root + b"/" + path).st_mode):  # An earlier run may have replaced it with a link.
                usable.add(path)
    files = [file for file in manifest.files if _parent(file.path) in usable and not (is_rerun and _exists(root, file))]
    if (earlier := find_earlier_copy(directory, files)) is not None:
        files = [file for file in files if not _create(root, file, partial(copy_if_unchanged, earlier))]
    chunks = source.chunks(files)

    def download(file: File, fd: int) -> None:
        for _ in file.chunks:
            write_all(fd, next(chunks))

    for file in files:
        _create(root, file, download)
    for path, target in manifest.links:
        if _parent(path) in usable:
            with contextlib.suppress(FileExistsError):
                os.symlink(target, root + b"/" + path)  # noqa: PTH211


def _create(root: bytes, file: File, fill: Callable[[File, int], _T]) -> _T:
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
    fd = os.open(root + b"/" + file.path, flags, 0o777 if file.is_executable else 0o666)
    try:
        return fill(file, fd)
    except BaseException:
        os.ftruncate(fd, 0)  # The next run would keep a partial file.
        raise
    finally:
        os.close(fd)


def _parent(path: bytes) -> bytes:
    return path.rpartition(b"/")[0]


def _exists(root: bytes, file: File) -> bool:
    try:
        info = os.lstat(root + b"/" + file.path)
    except FileNotFoundError:
        return False
    return bool(info.st_size or not file.size or not stat.S_ISREG(info.st_mode))


def main() -> int:
    """Unpack the snapshot that the arguments name. A failure is described on stderr."""
    digest, directory, run = sys.argv[1:]
    try:
        unpack(Source(lambda: client_from_config().gateway(), digest), digest, Path(directory), int(run))
    except OSError as error:
        print(f"{os.fsdecode(error.filename or directory)}: {error.strerror}", file=sys.stderr)
    except (CommandError, NotConfiguredError) as error:
        print(error, file=sys.stderr)
    else:
        return 0
    return 1
