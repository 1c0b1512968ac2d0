"""Uploads and downloads of data sets. Repeating an interrupted one sends only what is missing."""

import contextlib
import errno
import os
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from flurm.client.connection import ControllerClient
from flurm.client.cp.node_files import NodeFiles, NodeOffError, NoDirectoryError
from flurm.client.data_sets.source import Source
from flurm.client.errors import CommandError
from flurm.client.extensions import ask
from flurm.trees import holders, restoring, sending
from flurm.trees.blobs import find_missing
from flurm.trees.calls import CopyError, Exchange, Pipeline, direct
from flurm.trees.instants.open_files import OwnOpenFiles
from flurm.trees.listing import Entry, pair_up
from flurm.trees.messages import Commit, Open
from flurm.trees.packing import ChangedError, Outbox, read_closed_file
from flurm.trees.stored import StoredTree
from flurm.trees.walking import TEMP_PREFIX, settled_ns
from flurm.util.disk_space import NoRoomError, room_for
from flurm.util.terminal_text import sanitize_text
from protocol import data_sets as wire
from protocol.data_sets import DataListing, VersionInfo
from protocol.sizes import format_size

POLL_S, MAX_TICK_NS = 0.3, 2 * 10**9
CLAIM_TIMEOUT_S = 30.0
"""How long to wait for a node to begin the second copy."""

Progress = Callable[[int], None]
"""Receives the number of bytes that are done."""


def list_data(controller: ControllerClient, *, of_all_users: bool = False) -> DataListing:
    """Return the versions that the caller may see. Raises CommandError or RpcError."""
    return ask(controller.request, wire.ListData(of_all_users))


def upload(controller: ControllerClient, name: str, source: Source, is_shared: bool | None, progress: Progress) -> str:
    """Send a new version to a node and publish it. Raises CommandError or RpcError.

    Return its ID, or "" if no file has been touched since the current version.
    If `is_shared` is None, the version is shared if the current one is.
    """
    known = list_data(controller)
    earlier = [each for each in known.versions if (each.owner, each.name) == (known.user, name)]
    if is_shared is None:
        is_shared = bool(earlier) and max(earlier, key=lambda each: (each.number, each.created_s)).is_shared
    current = max((each for each in earlier if each.number), key=lambda each: each.number, default=None)
    base = _open_version(controller, current) if current else None
    if current and base and current.is_shared == is_shared and _is_unchanged(base, source):
        damaged = ask(controller.request, wire.ListDamagedDisks()).keys()
        if damaged.isdisjoint(holder.node for holder in current.holders):  # Otherwise the upload may be the repair.
            return ""
    problems, version_id = [], ""
    for node in _order_nodes(known.nodes, earlier):
        version_id = secrets.token_hex(12)
        ask(controller.request, wire.BeginUpload(version_id, name, node, source.size, source.files, is_shared))
        try:
            digest = _send(_exchange(controller, node, version_id), source, base.pages if base else [], progress)
        except CopyError as error:
            problems.append(sanitize_text(str(error) if node in str(error) else f"{node}: {error}"))
            if error.number != errno.EHOSTUNREACH:  # Otherwise a later attempt may continue there.
                ask(controller.request, wire.AbandonUpload(version_id))
            continue
        ask(controller.request, wire.PublishUpload(version_id, digest))
        return version_id
    raise CommandError(f"no node can take data set {name}: {'; '.join(problems[:5]) or 'none is up'}")


def _order_nodes(nodes: list[str], earlier: list[VersionInfo]) -> list[str]:
    """Put first the nodes with an interrupted upload or an earlier version, and the others in random order."""
    ranked = sorted(earlier, key=lambda each: (bool(each.number), -each.number, -each.created_s))
    preferred = [holder.node for version in ranked for holder in version.holders if holder.is_up]
    return list(dict.fromkeys([*preferred, *secrets.SystemRandom().sample(nodes, len(nodes))]))


def _open_version(controller: ControllerClient, version: VersionInfo) -> StoredTree | None:
    with contextlib.suppress(CopyError):  # All files are then read.
        return _connect(controller, version, [holder.node for holder in version.holders if holder.is_up])
    return None


def _connect(controller: ControllerClient, version: VersionInfo, nodes: list[str]) -> StoredTree:
    calls = {node: direct(_exchange(controller, node, version.id)) for node in nodes}
    call, head = holders.connect(calls, version.digest)
    return StoredTree(call, head.pages)


def _is_unchanged(base: StoredTree, source: Source) -> bool:
    with contextlib.suppress(CopyError, OSError):
        return all(new and old and new[:8] == old[:8] for new, old in pair_up(source.tree.walk(), base.entries()))
    return False


def _send(exchange: Exchange, source: Source, base: Sequence[str], progress: Progress) -> str:
    """Upload a tree and return its digest. Raises CopyError for the node's problems, and otherwise CommandError.

    A file is not read if the pages of an earlier version, `base`, have it with the same inode and times.
    """
    tree, open_files, size, files = source.tree, OwnOpenFiles(), 0, 0

    def read(entry: Entry) -> Iterator[bytes]:
        if 0 < (wait_ns := settled_ns(entry.ctime_ns) - time.time_ns()) <= MAX_TICK_NS:
            time.sleep(wait_ns / 1e9)  # Otherwise a later upload could miss a change that has the same times.
        return read_closed_file(tree, entry, is_open=lambda fd: open_files.find(fd) is not None)

    try:
        with Pipeline(exchange) as call, sending.freeing_space(call):
            call(Open())
            draft = sending.Draft(Outbox(call, _counter(progress)), () if find_missing(call, base) else base)
            draft.apply(draft.compare(map(sending.require_readable, tree.walk())), read, sending.give_up)
            head = sending.commit(draft, Commit())
        for entry in draft.entries():
            size, files = size + entry.size, files + bool(entry.path)
        if (size, files) != (source.size, source.files):
            raise ChangedError("")
    except ChangedError as error:
        path = Path(tree.root, error.path)
        raise CommandError(f"{path} is being changed; repeat the command when that is done") from None
    except OSError as error:
        raise CommandError(f"cannot read {error.filename or tree.root}: {error.strerror}") from None
    return holders.digest_of(head.pages)


def await_second_copy(controller: ControllerClient, version_id: str, on_wait: Callable[[str], None]) -> None:
    """Wait until a version is on two machines, or no node is copying it. `on_wait` gets the node that is."""
    deadline_s = time.monotonic() + CLAIM_TIMEOUT_S
    while time.monotonic() < deadline_s:
        known = list_data(controller)
        version = next((each for each in known.versions if each.id == version_id), None)
        if version is None or len(version.holders) > 1 or known.machines <= 1:
            return
        if version.copying_to:
            on_wait(version.copying_to)
            deadline_s = time.monotonic() + CLAIM_TIMEOUT_S
        time.sleep(POLL_S)


def download(controller: ControllerClient, version: VersionInfo, destination: Path, progress: Progress) -> None:
    """Create a directory with a version's files. It gets its name once it is complete. Raises CommandError."""
    destination = Path(os.path.realpath(destination))
    staging = destination.with_name(f"{TEMP_PREFIX}{version.id}")
    try:
        if destination.exists() and (not destination.is_dir() or any(destination.iterdir())):
            raise CommandError(f"{destination} exists; name a new or empty directory")
        staging.mkdir(parents=True, exist_ok=True)
        nodes = [holder.node for holder in sorted(version.holders, key=lambda holder: not holder.is_up)]
        _receive(_connect(controller, version, nodes), version, staging, progress)
        staging.rename(destination)
        return
    except CopyError as error:
        problem = sanitize_text(str(error))
    except NoRoomError as error:
        problem = f"{destination.parent} has {format_size(error.free)} free, and needs {format_size(error.needed)}"
    except OSError as error:
        problem = f"{error.filename or destination}: {error.strerror}"
    raise CommandError(f"cannot get data set {version.name}: {problem}")


def _receive(source: StoredTree, version: VersionInfo, staging: Path, progress: Progress) -> None:
    count = _counter(progress)
    count(present := restoring.measure_tree(str(staging)))
    with room_for(str(staging), version.size - present):
        restoring.restore_tree(source, str(staging), progress=count, resumes_files=True)


def _counter(progress: Progress) -> Callable[[int], None]:
    done = 0

    def count(size: int) -> None:
        nonlocal done
        progress(done := done + size)

    return count


def _exchange(controller: ControllerClient, node: str, version_id: str) -> Exchange:
    files = NodeFiles(controller, node)

    def exchange(request: bytes) -> bytes:
        try:
            return files.ask(wire.UseDataCopy(version_id, request))
        except NoDirectoryError:
            raise CopyError(errno.ENOTSUP, f"the daemon of node {node} is too old for data sets") from None
        except CommandError as error:
            raise CopyError(errno.EHOSTUNREACH if isinstance(error, NodeOffError) else errno.EIO, str(error)) from None

    return exchange
