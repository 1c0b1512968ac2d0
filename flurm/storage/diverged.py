"""The directory `diverged`, which keeps what the repair of a diverged controller has replaced.

Each repair has a numbered subdirectory with the previous snapshots and a backup of the diverged state.
"""

import shutil
from pathlib import Path

from flurm.storage import backup
from flurm.storage.errors import StorageError
from flurm.storage.files import atomic_writer, make_directory
from flurm.storage.layout import Store
from flurm.storage.state import AppliedState

DIRECTORY = "diverged"
BACKUP = "state.tar.gz"
MAX_RECENT = 4
"""How many recent repairs are kept. The first repair is kept as well, because it is closest to the cause."""


def archive_state(store: Store, cluster_name: str, state: AppliedState) -> Path:
    """Save a diverged controller's `state` and snapshots in a new subdirectory of `diverged`.

    The copy is durable. Return its directory. Only the first and the most recent copies are kept. Raises StorageError.
    """
    parent = make_directory(store.directory / DIRECTORY)
    numbers = sorted(int(path.name) for path in parent.glob("*") if path.name.isdecimal())
    numbers.append(max(numbers, default=0) + 1)
    directory = make_directory(parent / str(numbers[-1]))
    try:
        backup.create(store, directory / BACKUP, cluster_name, lambda: state)
        for path in store.snapshots.paths():
            with atomic_writer(directory / path.name) as copy, path.open("rb") as original:
                shutil.copyfileobj(original, copy)
    except StorageError:
        shutil.rmtree(directory, ignore_errors=True)
        raise
    for number in numbers[1:-MAX_RECENT]:
        shutil.rmtree(parent / str(number), ignore_errors=True)
    return directory
