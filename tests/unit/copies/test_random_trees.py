"""A random tree arrives with its content and metadata in a restore, on a second holder, and in a resumed download."""

import os
import random
import stat
from collections import defaultdict

import pytest

from flurm.util.tree_copy import listing, resuming
from flurm.util.tree_copy.calls import BLOB_BYTES, CopyError
from flurm.util.tree_copy.sending import MAX_PACKED_BYTES, mirror, send_tree
from tests.support.copies import Holder

NAMES = ["a", "b", "a.b", " ", "-", "\n", "ü", "\udcff", "*", "x" * 255]
SIZES = [0, 1, 5000, 5000, MAX_PACKED_BYTES + 1, BLOB_BYTES + 1]


def change(root, rng):
    """Create, link, rename or delete one entry."""
    entries = sorted(root.rglob("*"))
    files = [path for path in entries if stat.S_ISREG(path.lstat().st_mode)]
    path = rng.choice([root, *(each for each in entries if stat.S_ISDIR(each.lstat().st_mode))]) / rng.choice(NAMES)
    action = rng.choice(["file", "file", "sparse", "directory", "symlink", "link", "rename", "delete"])
    if os.path.lexists(path) or (action in ("link", "rename", "delete") and not files):
        return
    match action:
        case "file":
            path.write_bytes(rng.randbytes(rng.choice(SIZES)))
            path.chmod(rng.choice([0o600, 0o444, 0o755, 0o4750]))
        case "sparse":
            with path.open("wb") as file:
                file.truncate(size := 2 * BLOB_BYTES + rng.randrange(9999))
                os.pwrite(file.fileno(), b"data", rng.randrange(size))
        case "directory":
            path.mkdir(rng.choice([0o700, 0o750]))
        case "symlink":
            path.symlink_to(rng.choice(["/etc", "..", "a", "absent"]))
        case "link":
            path.hardlink_to(rng.choice(files))
        case "rename":
            rng.choice(files).rename(path)
        case "delete":
            rng.choice(files).unlink()


def describe(root):
    entries, names = {}, defaultdict(set)
    for path in root.rglob("*"):
        status, name = path.lstat(), str(path.relative_to(root))
        content = path.readlink() if path.is_symlink() else None if path.is_dir() else path.read_bytes()
        is_sparse = stat.S_ISREG(status.st_mode) and status.st_blocks * 512 < status.st_size // 2
        entries[name] = status.st_mode & ~stat.S_ISUID, status.st_mtime_ns, is_sparse, hash(content)
        names[status.st_ino].add(name)
    return entries, sorted(map(sorted, names.values()))


@pytest.mark.parametrize("seed", range(12))
def test_tree_arrives_as_it_was(tree, holder, tmp_path, seed):
    rng, restored, downloaded = random.Random(seed), tmp_path / "restored", tmp_path / "downloaded"
    for _ in range(3):
        for _ in range(8):
            change(tree, rng)
        head = send_tree(str(tree), holder.call).head
        holder.restore(restored)  # It has the previous generation.
        assert describe(restored) == describe(tree)
    assert not any(path.lstat().st_mode & stat.S_ISUID for path in restored.rglob("*"))

    mirror(holder.call, head, (other := Holder(tmp_path / "other")).call)
    downloaded.mkdir()
    interruptions = [rng.random() < 0.3 for _ in range(10)]

    def interrupt(size):
        if interruptions and interruptions.pop():
            raise CopyError(0, "interrupted")

    while True:
        try:
            resuming.resume_restore(other.call, listing.read_head(other.call).pages, str(downloaded), interrupt)
            break
        except CopyError as error:
            assert str(error) == "interrupted"
    assert describe(downloaded) == describe(tree)
