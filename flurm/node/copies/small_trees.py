"""Reads the directories of several ended jobs, in one process that runs as their user."""

import errno
import json
import os
import signal
from typing import Any

from flurm.node.copies.watcher import NICENESS, Watcher
from flurm.util.file_copy.operations import Fields, Message, encode
from flurm.util.tree_copy.calls import CopyError

MAX_TREE_BYTES, MAX_BYTES = 1 << 20, 4 << 20
_LOOK = {"is_new_holder": True, "ending": {"is_clean": True}}


def read_small_trees(request: dict[str, Any], block_fd: int) -> None:
    """Append a result for the first few `Watcher` requests in `block_fd`, and the blobs of their first generations.

    A result has the `state` that the watcher finds. If that is "due", it has the generation's `pages` and the names and
    sizes of its `blobs`. The state is None for a directory that needs a watcher of its own.
    """
    os.nice(NICENESS)
    signal.signal(signal.SIGIO, signal.SIG_IGN)
    results, data = list[Fields](), bytearray()
    for tree in json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0)):
        if len(data) + MAX_TREE_BYTES > MAX_BYTES:
            break
        result, blobs = _read_tree(tree)
        results.append(result | {"blobs": [(name, len(blob)) for name, blob in blobs.items()]})
        data += b"".join(blobs.values())
    with open(block_fd, "ab", closefd=False) as block:
        block.write(encode({"trees": results}, bytes(data)))


def _read_tree(tree: Fields) -> tuple[Fields, dict[str, bytes]]:
    watcher = Watcher(tree, holder := _EmptyHolder())
    try:
        if (state := watcher.look(_LOOK)["state"]) != "due":
            return {"state": state}, {}
        reply = watcher.send({"commit": {}})
    except CopyError, OSError:  # The directory's own watcher reports the error, if it is one.
        return {"state": None}, {}
    if not reply.get("generation") or reply["unreadable"]:
        return {"state": None}, {}
    return {"state": state, "pages": holder.pages}, holder.blobs


class _EmptyHolder:
    """A `Call` that answers as a holder without any generation would, and keeps what it is sent."""

    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}
        self.pages: list[str] = []

    def __call__(self, request: Fields, data: bytes) -> Message:
        match request["do"]:
            case "head":
                return {}, b""
            case "missing":
                return {"blobs": request["blobs"]}, b""
            case "put" if len(data) + sum(map(len, self.blobs.values())) <= MAX_TREE_BYTES:
                self.blobs[request["blob"]] = data
                return {}, b""
            case "commit":
                self.pages = request["pages"]
                return {"generation": 1}, b""
        raise CopyError(errno.EFBIG, "the directory is not small")
