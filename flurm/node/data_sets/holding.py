"""The copies of data sets in this node's store, and the way to those on other nodes."""

import contextlib
import errno
from collections.abc import Callable

from flurm.node.copies.peers import exchange_with
from flurm.util.file_copy.operations import Fields, Message, decode
from flurm.util.tree_copy import holders, sending
from flurm.util.tree_copy.calls import Call, CopyError, direct
from flurm.util.tree_copy.listing import Head
from flurm.util.tree_copy.store import Store
from protocol.auth import FrameSigner
from protocol.data_sets import VersionInfo

PREFIX = "data-"


def local_call(store: Store, version_id: str) -> Call:
    """Return the way to this node's copy of a version."""
    return direct(lambda request: store.execute(PREFIX + version_id, *decode(request)))


def list_heads(store: Store) -> dict[str, Head]:
    """Return the head of each copy of a version, by its ID. Raises OSError."""
    names = (name for name in store.names() if name.startswith(PREFIX))
    return {name.removeprefix(PREFIX): store.head(name) or Head() for name in names}


def open_copy(store: Store, version: VersionInfo) -> Fields:
    """Create a version's copy, and return its head. Raises CopyError."""
    labels = {"data_set": version.name, "is_shared": version.is_shared}
    return local_call(store, version.id)({"do": "open", "owner": version.owner, "labels": labels}, b"")[0]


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
    calls = {"this node": local_call(store, version.id)} if store.head(PREFIX + version.id) else {}
    for holder in sorted(version.holders, key=lambda holder: not holder.is_up):
        assert holder.address is not None
        calls[holder.node] = direct(exchange_with(holder.address, signer, PREFIX + version.id))
    return holders.connect(calls, version.digest)


def repair_version(version: VersionInfo, store: Store, signer: FrameSigner) -> None:
    """Fetch the blobs that this node's copy of a version has lost. Raises CopyError."""
    sending.mirror(*connect(version, store, signer), local_call(store, version.id))


def copy_version(version: VersionInfo, store: Store, signer: FrameSigner, check: Callable[[], None]) -> None:
    """Make this node a holder of a version. `check` may raise CopyError to stop. Raises CopyError or OSError."""
    local = local_call(store, version.id)

    def target(request: Fields, data: bytes) -> Message:
        check()
        return local(request, data)

    try:
        open_copy(store, version)
        sending.mirror(*connect(version, store, signer), target)
    except CopyError as error:
        if error.number == errno.ENOSPC:
            with contextlib.suppress(OSError):
                store.remove(PREFIX + version.id)
        raise
