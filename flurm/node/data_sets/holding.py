"""The copies of data sets in this node's store, and the way to those on other nodes."""

import contextlib
import errno
from collections.abc import Callable
from typing import Any

from flurm.node.copies.peers import exchange_with
from flurm.trees import holders
from flurm.trees.calls import Call, CopyError, direct
from flurm.trees.listing import Head
from flurm.trees.messages import Open
from flurm.trees.store import Store
from protocol.auth import FrameSigner
from protocol.data_sets import VersionInfo

PREFIX = "data-"


def list_heads(store: Store) -> dict[str, Head]:
    """Return the head of each copy of a version, by its ID. Raises OSError."""
    names = (name for name in store.names() if name.startswith(PREFIX))
    return {name.removeprefix(PREFIX): store.intact_head(name) or Head() for name in names}


def open_copy(store: Store, version: VersionInfo) -> Head:
    """Create a version's copy, and return its head. Raises CopyError."""
    labels = {"data_set": version.name, "is_shared": version.is_shared}
    return store.copy(PREFIX + version.id)(Open(version.owner, 0, labels))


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


def connect(version: VersionInfo, store: Store, signer: FrameSigner) -> tuple[Call, Head]:
    """Return the way to a version's blobs, here and on its holders, and its head. Raises CopyError."""
    calls = {"this node": store.copy(PREFIX + version.id)} if store.intact_head(PREFIX + version.id) else {}
    for holder in sorted(version.holders, key=lambda holder: not holder.is_up):
        assert holder.address is not None
        calls[holder.node] = direct(exchange_with(holder.address, signer, PREFIX + version.id))
    return holders.connect(calls, version.digest)


def repair_version(version: VersionInfo, store: Store, signer: FrameSigner) -> None:
    """Fetch the blobs that this node's copy of a version has lost, or its head. Raises CopyError."""
    source, head = connect(version, store, signer)
    open_copy(store, version)
    holders.mirror(source, head, store.copy(PREFIX + version.id))


def copy_version(version: VersionInfo, store: Store, signer: FrameSigner, check: Callable[[], None]) -> None:
    """Make this node a holder of a version. `check` may raise CopyError to stop. Raises CopyError or OSError."""
    local = store.copy(PREFIX + version.id)

    def target(request: Any, /) -> Any:
        check()
        return local(request)

    try:
        open_copy(store, version)
        holders.mirror(*connect(version, store, signer), target)
    except CopyError as error:
        if error.number == errno.ENOSPC:
            with contextlib.suppress(OSError):
                remove_unfinished(store, version.id)
        raise


def remove_unfinished(store: Store, version_id: str) -> None:
    """Delete a copy without a generation, unless that is because of damage. Raises OSError."""
    if not store.lacks_head(PREFIX + version_id):
        store.remove(PREFIX + version_id)
