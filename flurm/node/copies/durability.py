"""Whether the files in a job's directory are on this node's disk.

From a job's launch until its files have been synced after its end, the spool has the symbolic link `unsynced/NAME`. Its
target identifies the boot, so after a restart it shows which directories may have lost data. A stepd syncs before it
reports its end (`flurm.node.stepd.settling`). flurmd does so later if the stepd has died or failed to.
"""

import contextlib
import enum
import os
from functools import cache
from pathlib import Path

from flurm.node import spool
from flurm.unpacking.watch_records import identify_boot

UNSYNCED_DIR = "unsynced"
_this_boot = cache(identify_boot)


class Durability(enum.Enum):
    """The state of a directory's files on its disk."""

    SYNCED = enum.auto()
    UNSYNCED = enum.auto()
    DOUBTED = enum.auto()


def note_launch(spool_dir: Path, name: str) -> None:
    """Record that a job is about to write to its directory."""
    with contextlib.suppress(OSError):  # On a full spool, the job does not start either.
        if (known := find(spool_dir, name)) is not Durability.UNSYNCED:
            (spool_dir / UNSYNCED_DIR).mkdir(0o700, exist_ok=True)
            if known is Durability.DOUBTED:
                forget(spool_dir, name)
            (spool_dir / UNSYNCED_DIR / name).symlink_to(_this_boot())


def secure(spool_dir: Path) -> None:
    """Make the records durable, before a copy exists that the node's files could fall behind. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        spool.make_durable(spool_dir, UNSYNCED_DIR)


def forget(spool_dir: Path, name: str) -> None:
    """Record that a directory's files are on disk, or gone. Raises OSError."""
    (spool_dir / UNSYNCED_DIR / name).unlink(missing_ok=True)


def find(spool_dir: Path, name: str) -> Durability:
    """Return the state of the job directory with this name."""
    try:
        boot = os.readlink(f"{spool_dir}/{UNSYNCED_DIR}/{name}")  # noqa: PTH115
    except OSError:
        return Durability.SYNCED
    return Durability.UNSYNCED if boot == _this_boot() else Durability.DOUBTED


def list_unsynced(spool_dir: Path) -> dict[str, Durability]:
    """Return the state of each directory that is not known to be on disk."""
    return {path.name: find(spool_dir, path.name) for path in (spool_dir / UNSYNCED_DIR).glob("*")}
