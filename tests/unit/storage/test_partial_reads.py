"""Reading the used part of a preallocated segment, and a range of entries from a running controller's log."""

from pathlib import Path

import pytest

from flurm.raft.records import Entry, EntryKind
from flurm.storage import dump, read_only
from flurm.storage.records import encode_header
from flurm.storage.recovery import scan_segment
from flurm.storage.segments import SegmentLog


@pytest.mark.parametrize("zeros", [0, 1, 16_383, 16_384, 16_385, 100_000])
def test_torn_tail_ends_at_the_last_nonzero_byte(zeros):
    data = encode_header(1, 0) + bytes(17_000) + b"x" + bytes(zeros)
    assert scan_segment(Path("log"), data, is_last=True).torn.length == 17_001


def test_range_of_entries_matches_a_full_scan(tmp_path):
    log = SegmentLog(tmp_path / "raft", base_index=2, segment_bytes=128)
    for index in range(3, 12):
        log.append([Entry(index, 1, EntryKind.COMMAND, b"x")])
    for last in range(17):
        assert list(read_only.read_entries(tmp_path, last - 4, last)) == list(dump.entries(tmp_path, last - 4, last))
    log.close()
