"""What a node stores for others: a copy of a directory, in the format that data sets share, and one of output."""

import shutil
import tempfile
from pathlib import Path

from flurm.node.copies.output_store import OutputStore
from flurm.trees.listing import BLOB_BYTES
from protocol.job_copies import OutputHeader
from tests.support.copies import Holder, send, write

ARCHIVE = "copies.tar.xz"
FILES = {
    "a/b": b"changed in the second generation",
    "a/c": b"22",
    "empty": b"",
    "large": bytes(range(251)) * (2 * BLOB_BYTES // 250),
    "\udcff\n": b"3",
}
LINK, LINK_TARGET = "link", "a/b"
OUTPUT = b"hello\n"
OUTPUT_HEADER = OutputHeader(12, "gpu1", "stdout", "alice", "job-12-abcdef", 0, "/out", 0, len(OUTPUT), is_final=True)


def record(directory: Path) -> None:
    """Write an archive of a holder's `copies` directory into `directory`."""
    with tempfile.TemporaryDirectory() as scratch:
        tree, holder = Path(scratch, "tree"), Holder(Path(scratch, "copies"))
        write(tree, FILES | {"a/b": b"1"})
        (tree / LINK).symlink_to(LINK_TARGET)
        send(tree, holder.call)
        write(tree, {"a/b": FILES["a/b"]})
        send(tree, holder.call)
        OutputStore(holder.store.root / "_output").append([(OUTPUT_HEADER, 0)], OUTPUT)
        shutil.move(shutil.make_archive(f"{scratch}/archive", "xztar", holder.store.root), directory / ARCHIVE)
