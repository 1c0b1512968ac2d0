"""Copying snapshots from this controller's store to the other controllers, and the periodic maintenance."""

import contextlib
import os
import queue
import threading
import time
from collections import Counter
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path
from urllib.parse import quote

from flurm.net.code_transfer import send_snapshot
from flurm.net.gateway_client import GatewayClient, GatewayError, GatewayUnreachableError
from flurm.raft.records import Configuration
from flurm.storage.code_store import (
    SCRUBBED_SUFFIX,
    CodeStore,
    CorruptSnapshotError,
    SnapshotMissingError,
    locate,
    open_store,
    owners,
)
from flurm.storage.errors import StorageError
from flurm.util.threads import background_thread
from protocol.code_snapshots import OWNER_HEADER, OWNER_NAME_HEADER

MAX_COPIES = 16
"""The limit on one user's copies in progress to one controller. Copies to a dead one outlast their requests."""

_in_progress: Counter[tuple[int, str]] = Counter()
_lock = threading.Lock()


class NoMajorityError(Exception):
    """Too few controllers have stored a snapshot. The message gives each one's reason."""


def owner_headers(uid: int, store: CodeStore) -> dict[str, str]:
    """Return the headers with which a controller tells another whose snapshots a request is about."""
    return {OWNER_HEADER: str(uid), OWNER_NAME_HEADER: quote(store.owner_name or "")}


class Copy:
    """A complete snapshot of this controller, ready to be sent."""

    def __init__(self, state_dir: Path, uid: int, digest: str) -> None:
        """Load the manifest. Raises StorageError."""
        self.uid, self._state_dir, self._digest = uid, state_dir, digest
        with open_store(state_dir, uid) as store:
            self._packed, manifest = store.read_manifest(digest)
        self._sizes = manifest.chunk_sizes()

    def send(self, peer: GatewayClient) -> None:
        """Return once the peer has the snapshot on disk. Raises GatewayError or StorageError."""
        with open_store(self._state_dir, self.uid) as store:
            owner = owner_headers(self.uid, store)
            send = partial(send_snapshot, peer, self._digest, self._packed, self._sizes, headers=owner)
            try:
                send(partial(store.read_chunks, checks=False))
            except GatewayError as error:
                if error.status not in (400, 409, 413):
                    raise
                send(store.read_chunks)  # The peer has refused a chunk. If that is corrupt here, this discards it.


def is_majority(names: Collection[str], members: Configuration) -> bool:
    """Return whether these controllers could commit a log entry, which takes two majorities during a change."""
    groups = (members.voters, members.outgoing) if members.outgoing else (members.voters,)
    return all(2 * sum(name in names for name in group) > len(group) for group in groups)


def copy_to_majority(copy: Copy, own_name: str, peers: Mapping[str, GatewayClient], members: Configuration) -> None:
    """Send a snapshot to all peers, and return as soon as a majority has it. Raises NoMajorityError."""
    results: queue.Queue[tuple[str, str | None]] = queue.Queue()

    def send(name: str) -> None:
        problem: str | None = "the copy failed unexpectedly"
        try:
            copy.send(peers[name])
            problem = None
        except (GatewayError, StorageError) as error:
            problem = str(error)
        finally:
            with _lock:
                _in_progress[copy.uid, name] -= 1
            results.put((name, problem))

    for name in peers:
        with _lock:
            if _in_progress[copy.uid, name] < MAX_COPIES:
                background_thread(f"copies a code snapshot to {name}", partial(send, name)).start()
                _in_progress[copy.uid, name] += 1
            else:
                results.put((name, "earlier copies have not finished"))
    stored, problems = {own_name}, list[str]()
    while not is_majority(stored, members):
        if len(stored) + len(problems) > len(peers):
            raise NoMajorityError("; ".join(problems) or f"{own_name} does not know enough other controllers")
        name, problem = results.get()
        if problem is None:
            stored.add(name)
        else:
            problems.append(f"{name}: {problem}")


def maintain(state_dir: Path, needed: Mapping[int, Collection[str]], peers: Mapping[str, GatewayClient]) -> list[str]:
    """Delete expired snapshots, send the `needed` ones of each owner to all peers, and return the problems."""
    problems, reachable = [], dict(peers)
    for uid in owners(state_dir):
        try:
            with open_store(state_dir, uid) as store:
                store.mark_used(needed.get(uid, ()), int(time.time()))
                store.delete_expired(int(time.time()))
            for digest in needed.get(uid, ()) if reachable else ():
                with contextlib.suppress(SnapshotMissingError):  # The controllers that have it send it here.
                    problems += _copy_to_all(Copy(state_dir, uid, digest), reachable)
        except StorageError as error:
            problems.append(str(error))
            if isinstance(error, CorruptSnapshotError):
                with contextlib.suppress(OSError):  # This makes its scrub due.
                    os.utime(locate(state_dir, uid).with_suffix(SCRUBBED_SUFFIX), (0, 0))
    return list(dict.fromkeys(problems))


def _copy_to_all(copy: Copy, peers: dict[str, GatewayClient]) -> list[str]:
    """Send a snapshot to each peer and return the problems. A peer that is unreachable is removed from `peers`."""
    problems = []
    for name, peer in list(peers.items()):
        try:
            copy.send(peer)
        except GatewayError as error:
            problems.append(f"{name}: {error}")
            if isinstance(error, GatewayUnreachableError):
                del peers[name]
    return problems
