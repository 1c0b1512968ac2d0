"""Random changes to a directory tree, and a description of all that a transfer must keep."""

import os
import stat
from collections import defaultdict

from flurm.trees.listing import BLOB_BYTES
from flurm.trees.packing import MAX_PACKED_BYTES

NAMES = ["a", "b", "a.b", " ", "-", "\n", "ü", "\udcff", "*", "x" * 255]
SIZES = [0, 1, 5000, 5000, MAX_PACKED_BYTES + 1, BLOB_BYTES + 1]


def change(root, rng, link_targets=("/etc", "..", "a", "absent")):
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
            path.symlink_to(rng.choice(link_targets))
        case "link":
            path.hardlink_to(rng.choice(files))
        case "rename":
            rng.choice(files).rename(path)
        case "delete":
            rng.choice(files).unlink()


def describe(root):
    """Return each entry's mode, time, sparseness and content, and the groups of hard links."""
    entries, names = {}, defaultdict(set)
    for path in root.rglob("*"):
        status, name = path.lstat(), str(path.relative_to(root))
        content = path.readlink() if path.is_symlink() else None if path.is_dir() else path.read_bytes()
        is_sparse = stat.S_ISREG(status.st_mode) and status.st_blocks * 512 < status.st_size // 2
        entries[name] = status.st_mode & ~stat.S_ISUID, status.st_mtime_ns, is_sparse, hash(content)
        names[status.st_ino].add(name)
    return entries, sorted(map(sorted, names.values()))
