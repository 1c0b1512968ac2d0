"""Taking a snapshot at submission, storing it on a majority of the controllers, and making a job refer to it."""

import os
import time
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from functools import cache, partial
from itertools import pairwise
from pathlib import Path

import msgspec

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.progress import ProgressLine
from flurm.client.sync.scan import MAX_LISTED, FileChangedError, Snapshot, Tree, check_limits, describe_largest, scan
from flurm.net.code_transfer import Progress, send_snapshot
from flurm.net.gateway_client import GatewayClient, GatewayError
from flurm.util.terminal_text import inflect
from protocol import code_snapshots as wire
from protocol.errno import Errno
from protocol.messages.job_submit import JobDescription
from protocol.sizes import format_size

MAX_ATTEMPTS = 5
COMMIT_TIMEOUT_S = 600.0
RETRY_DELAY_S = 0.5
_STREAMS = {"input": "std_in", "output": "std_out", "error": "std_err"}
_RETRYABLE_STATUSES = (404, 409, 429, 503)

Log = Callable[[str], object]


class SnapshotGoneError(CommandError):
    """No controller stores a job's snapshot any more."""


def attach_snapshot(
    job: JobDescription,
    directory: str,
    options: Mapping[str, str | None],
    controller: ControllerClient,
    log: Log,
    warn: Log,
    inputs: Iterable[str] = (),
) -> Tree:
    """Upload a snapshot of a directory, make the job run in it, and return it. Raises CommandError or RpcError.

    The job starts in the counterpart of --chdir or of the current directory. If the current directory lies outside, it
    starts at the top. The paths of its `inputs` are left out.
    """
    root = Path(os.path.realpath(directory))
    if not directory or not root.is_dir():
        raise CommandError(f"--sync: {directory!r} is not a directory")
    work_dir = Path(os.path.realpath(options.get("chdir") or "."))
    if not work_dir.is_relative_to(root):
        if options.get("chdir"):
            raise CommandError(f"--chdir {work_dir} is outside {root}, which --sync sends; use --no-sync to run there")
        work_dir = root
    snapshot = _upload(root, controller, log, warn, {str(work_dir / path) for path in inputs})
    job.spank_job_env.append(f"{wire.SPANK_PREFIX}{snapshot.digest}/{'/'.join(work_dir.relative_to(root).parts)}")
    for option, name in _STREAMS.items():
        if (path := options.get(option)) and path.lower() != "none":
            setattr(job, name, _relative_if_inside(path, root, work_dir))
    if job.argv and job.argv[0]:  # Scripts find their neighbors through the Command that scontrol shows.
        job.argv = [_relative_if_inside(job.argv[0], root, work_dir), *job.argv[1:]]
    return snapshot.tree


def _relative_if_inside(path: str, root: Path, work_dir: Path) -> str:
    """Make a path such as $PWD/out refer to the job's directory."""
    resolved = Path(os.path.realpath(path))
    return os.path.relpath(resolved, work_dir) if path.startswith("/") and resolved.is_relative_to(root) else path


def fetch_limits(gateway: GatewayClient) -> wire.Limits:
    """Return the cluster's limits on snapshots. Raises GatewayError."""
    return msgspec.json.decode(gateway.request("GET", wire.LIMITS_PATH), type=wire.Limits)


def _upload(root: Path, controller: ControllerClient, log: Log, warn: Log, left_out: Container[str]) -> Snapshot:
    """Store a snapshot on a majority of the controllers, and return it. Raises CommandError or RpcError."""
    snapshot, progress, attempt, sent = None, ProgressLine("uploading changed files", log), 0, 0
    gateway = controller.gateway()
    get_limits = cache(partial(fetch_limits, gateway))
    while True:
        attempt += 1
        try:
            if not controller.is_remote_login:
                get_limits()  # This also finds out whether the nodes can reach a gateway that has no port.
            snapshot = snapshot or Snapshot(scan(root, get_limits, left_out))
            if attempt == 1 and _commit_if_stored(gateway, snapshot.digest):
                break
            sizes = snapshot.manifest.chunk_sizes()
            sent += store_snapshot(
                gateway, snapshot.digest, snapshot.packed_manifest, sizes, snapshot.read_chunks, progress.show
            )
            break
        except FileChangedError:
            if attempt == MAX_ATTEMPTS:
                raise
            snapshot = None
        except GatewayError as error:
            if attempt == MAX_ATTEMPTS or error.status not in _RETRYABLE_STATUSES:
                text = f"--sync: cannot store a snapshot of {root}: {error}"
                if error.status == 503:
                    raise RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR, text) from None
                if snapshot and error.status == 413:
                    with suppress(GatewayError):
                        check_limits(snapshot.tree, get_limits())  # Its message has advice.
                    text += f"\n{describe_largest(snapshot.tree)}"
                raise CommandError(text) from None
            time.sleep(RETRY_DELAY_S * attempt)
        finally:
            progress.close()
    if links := sorted(snapshot.tree.outside_links):
        listed = ", ".join(links[:MAX_LISTED])
        if len(links) > MAX_LISTED:
            listed += ", ..."
        warn(f"--sync leaves out symbolic links that lead out of {root}: {listed}")
    count, size = len(snapshot.manifest.files), format_size(snapshot.manifest.size)
    log(f"synced {root}: {count:,} {inflect('file', count)}, {size}; uploaded {format_size(sent)}")
    return snapshot


def store_snapshot(
    gateway: GatewayClient,
    digest: str,
    packed_manifest: bytes,
    chunk_sizes: Mapping[bytes, int],
    read_chunks: Callable[[list[bytes]], Iterable[bytes]],
    progress: Progress | None = None,
) -> int:
    """Try once to store a snapshot on a majority of the controllers. Return the bytes sent. Raises GatewayError."""
    sent = send_snapshot(gateway, digest, packed_manifest, chunk_sizes, read_chunks, progress=progress)
    _commit_upload(gateway, digest)
    return sent


def _commit_if_stored(gateway: GatewayClient, digest: str) -> bool:
    """Commit a snapshot in one request, if the gateway has all of it. Raises GatewayError."""
    try:
        _commit(gateway, digest)
    except GatewayError as error:
        if error.status != 404:
            raise
        return False
    return True


def _commit_upload(gateway: GatewayClient, digest: str) -> None:
    """Commit on the gateway that has received a snapshot. If that fails, the next upload goes to another."""
    endpoint = gateway.last_endpoint
    try:
        _commit(gateway.only(endpoint), digest)
    except GatewayError:
        gateway.last_endpoint = dict(pairwise([*gateway.endpoints, gateway.endpoints[0]])).get(endpoint, "")
        raise


def _commit(gateway: GatewayClient, digest: str) -> None:
    gateway.request("POST", wire.COMMIT_PATH.format(digest=digest), timeout_s=COMMIT_TIMEOUT_S)


def confirm_snapshot(job: JobDescription, controller: ControllerClient) -> None:
    """Make sure that a majority still has the snapshot of a job that is submitted again. Raises CommandError."""
    # Nobody else can use the owner's snapshots, so an administrator's retry finds out on the node.
    if job.user_id != controller.uid or (requested := wire.requested_snapshot(job.spank_job_env)) is None:
        return None
    gateway, failure = controller.gateway(), None
    for endpoint in sorted(gateway.endpoints, key=lambda endpoint: endpoint != gateway.last_endpoint):
        try:
            return _commit(gateway.only(endpoint), requested[0])
        except GatewayError as error:
            failure = error if failure is None or failure.status == 404 else failure
    if failure is None or failure.status == 404:
        raise SnapshotGoneError("the job's code snapshot is no longer stored; `flurm rerun` looks in its directory")
    raise CommandError(f"cannot confirm that the job's code snapshot is stored: {failure}")
