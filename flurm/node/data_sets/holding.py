"""The copies of data sets in this node's store, and the way to those on other nodes."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Callable

from flurm.node.copies.peers import exchange_with
from flurm.util.file_copy.operations import Fields, Message, decode
from flurm.util.tree_copy import listing, sending
from flurm.util.tree_copy.calls import Call, CopyError, direct
from flurm.util.tree_copy.listing import Head
from flurm.util.tree_copy.store import Store
from protocol.auth import FrameSigner
from protocol.data_sets import VersionInfo, digest_of

PREFIX = "data-"


def local_call(store: Store, version_id: str) -> Call:
    """Return the way to this node's copy of a version."""
    return direct(lambda request: store.execute(PREFIX + version_id, *decode(request)))


def list_heads(store: Store) -> dict[str, Head]:
    """Return the head of each copy of a version, by its ID. Raises OSError."""
    names = (name for name in store.names() if name.startswith(PREFIX))
    return {name.removeprefix(PREFIX): store.head(name) or Head() for name in names}


def open_copy(store: Store, version: VersionInfo) -> Fields:
    """Create a version's copy with the blobs of its data set that are here, and return its head.

    A new version or a repeated upload thus sends and stores only what is new. Raises CopyError or OSError.
    """
    labels = {"data_set": version.name, "is_shared": version.is_shared}
    head = local_call(store, version.id)({"do": "open", "owner": version.owner, "labels": labels}, b"")[0]
    related = _related_heads(store, version)
    unfinished = [other_id for other_id, other in related.items() if not other.generation]
    latest = sorted(related.keys() - unfinished, key=lambda other_id: related[other_id].made_s)[-1:]
    for other_id in (*latest, *unfinished):
        store.link_blobs(PREFIX + other_id, PREFIX + version.id)
    return head


def reusable_bytes(store: Store, version: VersionInfo) -> int:
    """Return how much of a version may be here already, as part of its data set. Raises OSError."""
    heads = _related_heads(store, version)
    return max((head.size or store.measure(PREFIX + other_id) for other_id, head in heads.items()), default=0)


def _related_heads(store: Store, version: VersionInfo) -> dict[str, Head]:
    return {
        other_id: head
        for other_id, head in list_heads(store).items()
        if (head.owner, head.labels.get("data_set")) == (version.owner, version.name) and other_id != version.id
    }


def read_from_holders[T](version: VersionInfo, store: Store, signer: FrameSigner, read: Callable[[Call, Head], T]) -> T:
    """Call `read` with one intact copy of a version after another, until it succeeds. Raises CopyError or OSError.

    The error has ENOSPC if this node has no room, and otherwise EHOSTUNREACH.
    """
    calls = {"": local_call(store, version.id)}
    for holder in sorted(version.holders, key=lambda holder: not holder.is_up):
        assert holder.address is not None
        calls[holder.node] = direct(exchange_with(holder.address, signer, PREFIX + version.id))
    problems = []
    for node, call in calls.items():
        try:
            if digest_of((head := listing.read_head(call)).pages) != version.digest:
                raise CopyError(errno.EBADMSG, "its copy is incomplete")
            return read(call, head)
        except CopyError as error:
            if error.number in (errno.ENOSPC, errno.EFBIG, errno.ECANCELED):
                raise
            problems += [f"{node}: {error}"] if node else []
    raise CopyError(errno.EHOSTUNREACH, "; ".join(problems) or "no node has it any longer")


def copy_version(version: VersionInfo, store: Store, signer: FrameSigner, check: Callable[[], None]) -> None:
    """Make this node a holder of a version. `check` may raise CopyError to stop. Raises CopyError or OSError."""
    local = local_call(store, version.id)

    def target(request: Fields, data: bytes) -> Message:
        check()
        return local(request, data)

    try:
        open_copy(store, version)
        read_from_holders(version, store, signer, lambda source, _: sending.mirror(source, target))
    except CopyError as error:
        if error.number == errno.ENOSPC:
            with contextlib.suppress(OSError):
                store.remove(PREFIX + version.id)
        raise
