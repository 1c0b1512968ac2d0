"""Decides whether the end of the Raft log has lost entries that may have been acknowledged.

A write that a crash interrupted was never acknowledged, and costs nothing. Two things show that more was lost:

- The last record is complete but unreadable, so it was damaged after it had been written.
- The log ends before the index that `raft/hints` has recorded as synced.

A controller with peers then gives up its vote (`rejoin`). One without peers does not start (`accept_loss`).
"""

from pathlib import Path

import msgspec

from flurm.storage.errors import LostEntriesError
from flurm.storage.recovery import TornTail


class LostTail(msgspec.Struct, frozen=True):
    """Synced entries that are missing at the end of the log. `lost_index` is set if there is exactly one."""

    error: LostEntriesError
    lost_index: int | None = None


def find_lost_tail(
    directory: Path, last_index: int, torn: TornTail | None, synced_index: int, snapshot_index: int
) -> LostTail | None:
    """Describe what a log has lost that is readable up to `last_index` and then has the unreadable bytes `torn`."""
    path, offset = (Path(torn.path), torn.offset) if torn else (directory / "raft", 0)
    if torn is not None and not torn.looks_unwritten and not (torn.is_one_record and last_index < snapshot_index):
        problem = f"entry {last_index + 1} was written completely but cannot be read: {torn.problem}"
        is_only_loss = torn.is_one_record and synced_index <= last_index + 1
        return LostTail(LostEntriesError(path, offset, problem, False), last_index + 1 if is_only_loss else None)
    if max(last_index, snapshot_index) < synced_index:
        problem = f"the Raft log ends at entry {last_index}, but it had been synced up to entry {synced_index}"
        return LostTail(LostEntriesError(path, offset, problem, True))
    return None
