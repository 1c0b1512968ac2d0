"""The program that downloads a snapshot into a job's directory. A node runs it as the job's user.

    python -m flurm.jobdir DIGEST DIRECTORY RUN [PLACE]

PLACE says in JSON which part this node plays in a job whose directories have copies. A later run then gets the newest
files from `restore`, and a notice about that goes to stdout. The job's inputs (`flurm.jobdir.inputs`) are in the
variable `INPUTS_VARIABLE`.
"""

import contextlib
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.rerun.submission import keep_submission
from flurm.jobdir.connecting import connect
from flurm.net.gateway_client import GatewayClient, GatewayError
from flurm.unpacking import array_cache
from flurm.unpacking.filling import fill, lock_directory, write_files, write_marker
from flurm.util.disk_space import NoRoomError, room_for
from flurm.util.threads import create_thread_pool
from protocol import code_snapshots as wire
from protocol.code_snapshots import File, InvalidSnapshotError, Manifest
from protocol.job_directory import (
    EMPTY_SNAPSHOT,
    INPUTS_VARIABLE,
    NO_ROOM_STATUS,
    RESTORING,
    is_array_task,
    marker_text,
    rank_of,
)

if TYPE_CHECKING:
    from flurm.jobdir.inputs import Inputs
    from flurm.jobdir.restore import Restorer

UNAVAILABLE_TIMEOUT_S = 600.0
"""How long one request is repeated while the controllers that may have the snapshot are down or busy."""
MAX_RETRY_DELAY_S = 5.0


class Source:
    """The controllers as a source of one snapshot. Any of them may lack it, be down or return corrupt data."""

    is_local = False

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

    def _fetch[T](self, download: Callable[[GatewayClient], T]) -> T:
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
    request = partial(gateway.request, "POST", wire.DOWNLOAD_PATH, msgspec.msgpack.encode(digests))
    try:
        return _open_chunks(digests, request({wire.UNCHECKED_HEADER: "1"}))
    except InvalidSnapshotError:  # The controller must find the corrupt chunk too, so that it gets replaced.
        return _open_chunks(digests, request())


def _open_chunks(digests: list[bytes], reply: bytes) -> list[bytes]:
    try:
        packed = msgspec.msgpack.decode(reply, type=list[bytes])
        return [wire.open_chunk(*pair) for pair in zip(digests, packed, strict=True)]
    except (msgspec.DecodeError, ValueError) as error:
        raise InvalidSnapshotError(f"the download is corrupt: {error}") from None


def unpack(
    source: Source,
    digest: str,
    directory: Path,
    run: int,
    open_restorer: Callable[[], Restorer] | None = None,
    inputs: Inputs | None = None,
) -> str:
    """Fill a job's directory for one run, unless another task has done so. Raises CommandError or OSError.

    `open_restorer` is given if the directory has copies. The result is a notice for the job's output, or "".
    """
    if inputs:
        inputs.fetch_data()
    wanted = marker_text(digest, run)
    with lock_directory(directory) as (marker, previous):
        if previous == wanted:
            if inputs:
                inputs.check_links()
            return ""
        root, notice = os.fsencode(directory), ""
        if open_restorer and run and (restorer := open_restorer()).is_needed(previous):
            aside = restorer.set_aside(previous)
            write_marker(marker, RESTORING)
            fill(source, root, marker, RESTORING, inputs, records_originals=True)
            with inputs.removed_if_no_room() if inputs else contextlib.nullcontext():
                notice = restorer.restore() + aside
        else:
            fill(source, root, marker, previous, inputs, records_originals=open_restorer is not None)
        if inputs:
            inputs.link_data()
            notice = "\nflurm: ".join(filter(None, [notice, *inputs.notices]))
        write_marker(marker, wanted)
        return notice


def _write_some(digest: str, directory: Path, paths: set[str]) -> None:
    """Write those of the paths that a snapshot has. Their parents exist."""
    source = Source(lambda: connect().gateway(), digest)
    manifest = source.manifest()[1]
    files = [file for file in manifest.files if os.fsdecode(file.path) in paths]
    write_files(source, os.fsencode(directory), files, manifest)


def _open_restorer(text: str, directory: Path) -> Restorer:
    from flurm.jobdir.restore import Place, Restorer  # A first run need not wait for these imports.

    job_id, node, nodes, outputs = json.loads(text)
    return Restorer(connect(), Place(job_id, node, rank_of(node, nodes) or 0, outputs), directory)


def _open_inputs() -> Inputs | None:
    if INPUTS_VARIABLE not in os.environ:
        return None
    from flurm.jobdir.inputs import Inputs  # Most jobs need not wait for these imports.

    inputs, node, work_dir = json.loads(os.environ[INPUTS_VARIABLE])
    return Inputs(inputs, node, work_dir, connect(), _write_some)


def main() -> int:
    """Unpack the snapshot that the arguments name. A failure is described on stderr."""
    digest, directory, run, *place = sys.argv[1:]
    source = Source(lambda: connect().gateway(), digest)
    open_restorer = partial(_open_restorer, place[0], Path(directory)) if place else None
    is_cacheable = is_array_task(directory) and not int(run) and INPUTS_VARIABLE not in os.environ
    try:
        with room_for(directory, 0):
            submission = b""
            # It comes first, so that every copy has it. The job can do without; `flurm rerun` says if it is missing.
            with contextlib.suppress(OSError, RpcError, ValueError):
                submission = keep_submission(Path(directory), connect())
            result = unpack(source, digest, Path(directory), int(run), open_restorer, _open_inputs())
            if submission and is_cacheable:
                array_cache.save(Path(directory), digest, submission)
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
