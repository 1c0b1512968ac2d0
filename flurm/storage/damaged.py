"""The directory `damaged`, which keeps the files that a repair replaces, and the status of those repairs.

Files are first preserved in a numbered subdirectory, and only then removed or replaced where they were. They are hard
links, so preserving them takes neither time nor space. A subdirectory gets its final name once it is complete.
"""

import enum
import shutil
import threading
from collections.abc import Iterable
from pathlib import Path

import structlog

from flurm.storage.errors import from_os_error
from flurm.storage.files import TEMP_SUFFIX, link_or_copy, make_directory
from flurm.util.disk_sync import sync_directory

DIRECTORY = "damaged"
MAX_RECENT = 2
"""How many recent repairs of each part are kept. The first is kept as well, because it is closest to the cause."""

_staging_lock = threading.Lock()

log = structlog.get_logger(__name__)


class Part(enum.Enum):
    """A part of a controller's storage that is repaired on its own. The value names it in messages."""

    STATE = "Raft state"
    VOTE = "Raft term and vote"
    LOG = "Raft log"
    SNAPSHOT = "snapshot"
    SCRIPTS = "job scripts"
    HISTORY = "accounting history"


class RepairStatus:
    """The unfinished repairs of a controller's storage and the last finished one. It logs each change."""

    def __init__(self) -> None:
        """Start with no known damage."""
        self.unfinished: dict[Part, str] = {}
        self.last_finished = ""

    @property
    def summary(self) -> str:
        """A description of all unfinished repairs, or an empty string."""
        return "; ".join(f"{part.value}: {text}" for part, text in self.unfinished.copy().items())

    def report(self, part: Part, text: str) -> None:
        """Record what is damaged in `part`, and what its repair is doing or waiting for."""
        if self.unfinished.get(part) != text:
            self.unfinished[part] = text
            log.error("storage is damaged", part=part.value, reason=text)

    def finish(self, part: Part, outcome: str) -> None:
        """Record how `part` was repaired, if it was reported as damaged."""
        if part in self.unfinished:
            self.last_finished = f"{part.value}: {outcome}"
            self.unfinished.pop(part, None)
            log.warning("storage repair finished", part=part.value, outcome=outcome)


def preserve(state_dir: Path, part: Part, files: Iterable[Path]) -> Path:
    """Durably keep those of `files` that exist under `damaged`, and return the subdirectory that has them.

    The originals stay in place. A repeated attempt reuses the subdirectory. Raises StorageError.
    """
    parent = make_directory(state_dir / DIRECTORY)
    try:
        with _staging_lock:
            names = [file.relative_to(state_dir) for file in files if file.is_file()]
            archive = max(_archives(state_dir, part), key=_number, default=None)
            if archive is None or not all(_is_same_file(state_dir / name, archive / name) for name in names):
                archive = parent / f"{part.name.lower()}-{_number(archive) + 1 if archive else 1}"
                _create_archive(state_dir, names, archive)
            sync_directory(parent)
    except OSError as error:
        raise from_os_error("setting damaged files aside in", parent, error) from error
    return archive


def _create_archive(state_dir: Path, names: list[Path], archive: Path) -> None:
    """Create the directory `archive` with all of the named files, or not at all."""
    staging = archive.with_name(f"next{TEMP_SUFFIX}")
    shutil.rmtree(staging, ignore_errors=True)
    try:
        make_directory(staging)
        for name in names:
            link_or_copy(state_dir / name, make_directory(staging / name.parent) / name.name)
        for directory in {name.parent for name in names}:
            sync_directory(staging / directory)
        staging.rename(archive)
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def prune(state_dir: Path, part: Part, keep: Path | None = None, recent: int = MAX_RECENT) -> None:
    """Delete the preserved files of `part`, except those of the first and the `recent` last repairs, and `keep`."""
    for archive in _archives(state_dir, part)[1:-recent]:
        if archive != keep:
            shutil.rmtree(archive, ignore_errors=True)


def _archives(state_dir: Path, part: Part) -> list[Path]:
    """Return the subdirectories of `damaged` for `part`, oldest first. Those with other names are the operator's."""
    paths = (state_dir / DIRECTORY).glob(f"{part.name.lower()}-*")
    return sorted((path for path in paths if path.name.partition("-")[2].isdecimal()), key=_number)


def _number(archive: Path) -> int:
    return int(archive.name.partition("-")[2])


def _is_same_file(original: Path, preserved: Path) -> bool:
    return preserved.exists() and original.samefile(preserved)
