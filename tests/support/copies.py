"""A holder's store in the test's own process, and descriptions of directory trees."""

import os
import random
from pathlib import Path

from flurm.util.file_copy.operations import decode
from flurm.util.tree_copy import listing, restoring
from flurm.util.tree_copy.calls import direct
from flurm.util.tree_copy.store import Store


class Holder:
    """A store with one opened copy. `before` is called with each request, and `received` counts the blobs' bytes."""

    def __init__(self, root: Path, name: str = "copy", owner: str = "alice") -> None:
        self.store, self.name, self.received, self.before = Store(root), name, 0, lambda request: None
        self.call = direct(self.exchange)
        self.call({"do": "open", "owner": owner}, b"")

    def exchange(self, message: bytes) -> bytes:
        request, data = decode(message)
        self.before(request)
        self.received += len(data)
        return self.store.execute(self.name, request, data)

    def restore(self, directory: Path | None = None) -> dict[str, bytes | str | None]:
        """Restore the current generation, by default into a new directory, and return its `contents`."""
        directory = directory or self.store.root.with_name(f"restored-{os.urandom(4).hex()}")
        directory.mkdir(exist_ok=True)
        restoring.restore_tree(self.call, listing.read_head(self.call).pages, str(directory))
        return contents(directory)


def contents(root: Path) -> dict[str, bytes | str | None]:
    """Return each file's bytes, each link's target and None for each directory, by relative path."""
    return {
        str(path.relative_to(root)): str(path.readlink())
        if path.is_symlink()
        else None
        if path.is_dir()
        else path.read_bytes()
        for path in root.rglob("*")
    }


def write(root: Path, files: dict[str, bytes]) -> None:
    """Create files and their directories."""
    for name, data in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data)


def _change_a_bit(path: Path, rng: random.Random) -> None:
    data = bytearray(path.read_bytes())
    data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    path.write_bytes(data)


HARMS = {
    "change": _change_a_bit,
    "truncate": lambda path, rng: os.truncate(path, rng.randrange(path.stat().st_size)),
    "delete": lambda path, rng: path.unlink(),
}
"""The ways in which a stored file goes bad."""
