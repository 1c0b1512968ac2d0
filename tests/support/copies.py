"""A holder's store in the test's own process, and descriptions of directory trees."""

import os
import random
from pathlib import Path

from flurm.client.cp.node_files import NodeOffError
from flurm.trees import messages
from flurm.trees.calls import answer, direct
from flurm.trees.messages import GetHead, Open
from flurm.trees.restoring import restore_tree
from flurm.trees.sending import send_tree
from flurm.trees.store import Store
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree
from protocol import job_copies


def send(root: Path, call, *arguments, **options):
    """Make a generation of a directory, and return its head."""
    return send_tree(Tree(str(root)), call, *arguments, **options)


class Holder:
    """A store with one opened copy. `before` is called with each request, and `received` counts the blobs' bytes."""

    def __init__(self, root: Path, name: str = "copy", owner: str = "alice") -> None:
        self.store, self.name, self.received, self.before = Store(root), name, 0, lambda request: None
        self.call = direct(self.exchange)
        self.call(Open(owner))

    def exchange(self, message: bytes) -> bytes:
        self.before(request := messages.split(message))
        self.received += len(request["data"])
        return answer(message, messages.StoreRequest, self.store.copy(self.name))

    @property
    def tree(self) -> StoredTree:
        """The current generation."""
        return StoredTree(self.call, self.call(GetHead()).pages)

    def restore(self, directory: Path | None = None) -> dict[str, bytes | str | None]:
        """Restore the current generation, by default into a new directory, and return its `contents`."""
        directory = directory or self.store.root.with_name(f"restored-{os.urandom(4).hex()}")
        directory.mkdir(exist_ok=True)
        restore_tree(self.tree, str(directory))
        return contents(directory)


class OneHolder:
    """The `Nodes` of a cluster in which a job's node is off, and "n2" has its copy."""

    def __init__(self, holder: Holder, snapshot=None, inputs=()) -> None:
        self._holder, self._snapshot, self._inputs = holder, snapshot, inputs

    def ask(self, node, request):
        if node != "n2":
            raise NodeOffError(node)
        return self._holder.exchange(request.data)

    def find_holders(self, node):
        return job_copies.Holders([job_copies.Holder("n2", "n2", 1, True)], is_origin_up=False)

    def open_snapshot(self, digest):
        return self._snapshot

    def open_inputs(self):
        return self._inputs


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
