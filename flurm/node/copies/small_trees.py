"""Reads the directories of several ended jobs, in one process that runs as their user."""

import errno
import json
import os
from functools import partial
from pathlib import Path
from typing import Any, Literal, NoReturn

import msgspec

from flurm.node.copies.watcher import is_filled
from flurm.portable.files import is_on_network_file_system
from flurm.trees.calls import CopyError
from flurm.trees.messages import encode
from flurm.trees.packing import ChangedError, Outbox, read_closed_file
from flurm.trees.sending import Draft, give_up, mark_original, require_readable
from flurm.unpacking.job_tree import load_originals, open_tree

MAX_BYTES = 32 << 20
"""The most content that one round reads, if equal blobs count once."""


class SmallTree(msgspec.Struct):
    """The first generation of a directory, if it is "filled". One that is "unusual" needs a watcher."""

    state: Literal["unfilled", "shared", "filled", "unusual"]
    pages: list[str] = []
    blobs: list[str] = []


class SmallTrees(msgspec.Struct):
    """The first few directories, and the name and size of each blob in `data`."""

    trees: list[SmallTree]
    sizes: dict[str, int]
    data: bytes


def read_small_trees(request: dict[str, Any], block_fd: int) -> None:
    """Append `SmallTrees` for the `Watcher` requests in `block_fd`."""
    trees, blobs = list[SmallTree](), dict[str, bytes]()
    for each in json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0)):
        if sum(map(len, blobs.values())) > MAX_BYTES:
            break
        try:
            trees.append(_read_tree(Path(each["path"]), each["marker"].encode(), blobs))
        except ChangedError, CopyError, OSError:  # The directory's own watcher reports the error, if it is one.
            trees.append(SmallTree("unusual"))
    with open(block_fd, "ab", closefd=False) as block:
        block.write(
            encode(SmallTrees(trees, {name: len(blob) for name, blob in blobs.items()}, b"".join(blobs.values())))
        )


def _read_tree(root: Path, marker: bytes, blobs: dict[str, bytes]) -> SmallTree:
    if not is_filled(root, marker):
        return SmallTree("unfilled")
    if is_on_network_file_system(str(root)):
        return SmallTree("shared")
    tree, draft = open_tree(root), Draft(outbox := _Collector(_refuse))
    entries = map(partial(mark_original, load_originals(root)), map(require_readable, tree.walk()))
    draft.apply(draft.compare(entries), partial(read_closed_file, tree), give_up)
    blobs |= outbox.blobs
    return SmallTree("filled", draft.pages, [*outbox.blobs])


class _Collector(Outbox):
    """Keeps the blobs of a small directory."""

    def flush(self) -> None:
        if max(self.added_bytes, self.expected_bytes) > MAX_BYTES // 2:
            _refuse(None)


def _refuse(request: object, /) -> NoReturn:
    raise CopyError(errno.EFBIG, "the directory is not small")
