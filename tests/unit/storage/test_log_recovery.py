"""Tests of log recovery: torn writes from a crash are truncated, and other damage is rejected."""

import contextlib
import random
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from flurm.storage.errors import CorruptLogError
from flurm.storage.records import HEADER_SIZE, RECORD_OVERHEAD
from flurm.storage.segments import SegmentLog
from tests.support.storage.builders import LossyDevice, PowerLossError, entries, entry, read_all_entries, write_log

RECORD_SIZE = RECORD_OVERHEAD + 20


def test_last_record_torn_at_any_byte_is_truncated(tmp_path):
    original = write_log(tmp_path / "whole", entries(1, 3), [entry(4, b"last")]).read_bytes()
    valid_size = len(original) - RECORD_OVERHEAD - len(b"last")
    for size in range(valid_size, len(original)):
        path = write_log(tmp_path / f"{size}")
        path.write_bytes(original[:size])
        log = SegmentLog(path.parent)
        assert read_all_entries(log) == entries(1, 3)
        assert (log.torn and log.torn.length) == (len(original[valid_size:size].rstrip(b"\0")) or None)
        log.append([entry(4, b"new")])
        log.close()
        log = SegmentLog(path.parent)
        assert (log.torn, log.last_index) == (None, 4)
        log.close()


def test_corrupt_last_record_is_truncated_and_reported(tmp_path):
    path = write_log(tmp_path, entries(1, 3), [entry(4, b"last")])
    original = path.read_bytes()
    valid_size = len(original) - RECORD_OVERHEAD - len(b"last")
    for position in range(valid_size, len(original)):
        path.write_bytes(flip_bit(original, position))
        log = SegmentLog(tmp_path)
        assert (log.last_index, log.torn.offset) == (3, valid_size)
        log.close()


def test_bit_flip_before_last_record_is_rejected_without_changes(tmp_path):
    path = write_log(tmp_path, *[[log_entry] for log_entry in entries(1, 4)])
    original = path.read_bytes()
    for position in range(HEADER_SIZE, len(original) - RECORD_SIZE):
        damaged = flip_bit(original, position)
        path.write_bytes(damaged)
        with pytest.raises(CorruptLogError) as caught:
            SegmentLog(tmp_path)
        offset = HEADER_SIZE + (position - HEADER_SIZE) // RECORD_SIZE * RECORD_SIZE
        assert (caught.value.path, caught.value.offset) == (path, offset)
        assert "expected" in str(caught.value) and "found" in str(caught.value) and "Restore" in str(caught.value)
        assert path.read_bytes() == damaged


def test_bit_flip_inside_last_batch_is_corruption(tmp_path):
    path = write_log(tmp_path, entries(1, 2), entries(3, 6, size=400))
    original = path.read_bytes()
    path.write_bytes(flip_bit(original, original.index(b"4.....") + 100))
    with pytest.raises(CorruptLogError, match="the later entry 5 is readable"):
        SegmentLog(tmp_path)


def test_last_batch_with_unwritten_middle_sectors_is_truncated(tmp_path):
    path = write_log(tmp_path, entries(1, 2), entries(3, 6, size=2000))
    original = path.read_bytes()
    path.write_bytes(original[:1024] + bytes(1024) + original[2048:])
    log = SegmentLog(tmp_path)
    assert read_all_entries(log) == entries(1, 2)
    assert log.torn.length == 4 * (2000 + RECORD_OVERHEAD)


def test_last_batch_with_unwritten_first_sector_is_truncated(tmp_path):
    padding = entry(1, b"." * (512 - 43 - HEADER_SIZE - RECORD_OVERHEAD))
    path = write_log(tmp_path, [padding], entries(2, 5, size=40))
    original = path.read_bytes()
    path.write_bytes(original[: 512 - 43] + bytes(43) + original[512:])
    log = SegmentLog(tmp_path)
    assert (read_all_entries(log), log.torn.offset) == ([padding], 512 - 43)


def test_missing_sectors_before_later_batch_are_corruption(tmp_path):
    """The later batch proves that those sectors had been synced."""
    path = write_log(tmp_path, entries(1, 2), entries(3, 6, size=2000), [entry(7)])
    original = path.read_bytes()
    path.write_bytes(original[:1024] + bytes(4096) + original[5120:7700] + bytes(400) + original[8100:])
    with pytest.raises(CorruptLogError):
        SegmentLog(tmp_path)


def test_zeros_after_last_record_are_unused_preallocation(tmp_path):
    path = write_log(tmp_path, entries(1, 3), [entry(4, bytes(100))])
    path.write_bytes(path.read_bytes() + bytes(10_000))
    log = SegmentLog(tmp_path)
    assert (read_all_entries(log), log.torn) == ([*entries(1, 3), entry(4, bytes(100))], None)
    log.append(entries(5, 5))
    log.close()
    assert read_all_entries(SegmentLog(tmp_path))[4:] == entries(5, 5)


def test_segment_is_preallocated_while_open_and_trimmed_when_closed(tmp_path):
    log = SegmentLog(tmp_path, segment_bytes=50_000)
    path = next(tmp_path.glob("log-*.seg"))
    log.append(entries(1, 3))
    assert path.stat().st_size == 50_000
    log.append(entries(4, 4, size=49_900))
    assert path.stat().st_size == HEADER_SIZE + 3 * RECORD_SIZE
    log.close()
    assert [segment.stat().st_size for segment in sorted(tmp_path.glob("log-*.seg"))][
        1
    ] == HEADER_SIZE + RECORD_OVERHEAD + 49_900


def test_preallocated_space_does_not_affect_torn_batch_detection(tmp_path):
    path = write_log(tmp_path, entries(1, 2), entries(3, 6, size=2000))
    original = path.read_bytes()
    path.write_bytes(original[:1024] + bytes(1024) + original[2048:] + bytes(1024 * 1024))
    log = SegmentLog(tmp_path)
    assert read_all_entries(log) == entries(1, 2)
    assert log.torn.length == 4 * (2000 + RECORD_OVERHEAD)
    log.close()
    path.write_bytes(flip_bit(original, original.index(b"4.....") + 100) + bytes(1024 * 1024))
    with pytest.raises(CorruptLogError, match="the later entry 5 is readable"):
        SegmentLog(tmp_path)


def test_zero_padding_in_earlier_segment_is_accepted_but_hides_no_loss(tmp_path):
    write_log(tmp_path, *[[log_entry] for log_entry in entries(1, 10, size=100)], segment_bytes=300)
    first = min(tmp_path.glob("log-*.seg"))
    original = first.read_bytes()
    first.write_bytes(original + bytes(5000))
    log = SegmentLog(tmp_path, segment_bytes=300)
    assert read_all_entries(log) == entries(1, 10, size=100)
    log.close()
    first.write_bytes(original[: -RECORD_OVERHEAD - 100].ljust(len(original), b"\0"))
    with pytest.raises(CorruptLogError, match="expected the segment that begins with entry 2, found 3"):
        SegmentLog(tmp_path)


@pytest.mark.parametrize("seed", range(15))
def test_power_loss_keeps_acknowledged_entries_and_invents_none(tmp_path, seed):
    rng, device = random.Random(seed), LossyDevice()
    log = SegmentLog(tmp_path, segment_bytes=20_000, device=device)
    acknowledged, batches, device.ops_until_failure = 0, [], rng.randrange(40)
    with contextlib.suppress(PowerLossError):
        while True:
            first = log.last_index + 1
            batches.append(entries(first, first + rng.randrange(6), size=rng.choice([30, 900, 4000])))
            log.append(batches[-1])
            acknowledged = log.last_index
    device.power_cut(rng)
    reopened = SegmentLog(tmp_path, segment_bytes=20_000)
    recovered = read_all_entries(reopened)
    assert reopened.last_index >= acknowledged
    assert recovered == [log_entry for batch in batches for log_entry in batch][: len(recovered)]
    reopened.append(entries(reopened.last_index + 1, reopened.last_index + 3))
    reopened.close()
    assert read_all_entries(SegmentLog(tmp_path, segment_bytes=20_000))[: len(recovered)] == recovered


def test_torn_tail_is_truncated_and_not_just_overwritten(tmp_path):
    path = write_log(tmp_path, entries(1, 3), [entry(4, b"x" * 1000)])
    path.write_bytes(path.read_bytes()[:-1])
    log = SegmentLog(tmp_path)
    log.append([entry(4, b"short")])
    log.close()
    log = SegmentLog(tmp_path)
    assert (log.torn, log.last_index) == (None, 4)


@pytest.mark.parametrize("damage", ["cut", "flip", "append"])
def test_any_damage_to_an_earlier_segment_is_refused(tmp_path, damage):
    write_log(tmp_path, *[[log_entry] for log_entry in entries(1, 10, size=100)], segment_bytes=300)
    first = min(tmp_path.glob("log-*.seg"))
    original = first.read_bytes()
    damaged = {"cut": original[:-1], "flip": flip_bit(original, len(original) - 1), "append": original + b"x"}[damage]
    first.write_bytes(damaged)
    with pytest.raises(CorruptLogError):
        SegmentLog(tmp_path)


def test_a_missing_segment_is_refused_and_named(tmp_path):
    write_log(tmp_path, *[[log_entry] for log_entry in entries(1, 10, size=100)], segment_bytes=300)
    sorted(tmp_path.glob("log-*.seg"))[1].unlink()
    with pytest.raises(CorruptLogError, match="expected the segment that begins with entry 3, found 5"):
        SegmentLog(tmp_path)


def test_segment_with_incomplete_header_is_removed(tmp_path):
    first = write_log(tmp_path, entries(1, 3))
    for size in range(HEADER_SIZE):
        second = tmp_path / "log-00000000000000000004.seg"
        second.write_bytes(first.read_bytes()[:size])
        log = SegmentLog(tmp_path)
        assert (read_all_entries(log), log.torn.path) == (entries(1, 3), str(second))
        assert not second.exists()
        log.close()


APPENDER_SCRIPT = """
import sys
from pathlib import Path
from flurm.raft.records import Entry, EntryKind
from flurm.storage.segments import SegmentLog

log = SegmentLog(Path(sys.argv[1]), segment_bytes=20_000)
while True:
    first = log.last_index + 1
    log.append([Entry(first + n, 1, EntryKind.COMMAND, b"%d" % (first + n)) for n in range(first % 5 + 1)])
    print(log.last_index, flush=True)
"""


def test_acknowledged_entries_survive_sigkill(tmp_path):
    acknowledged = 0
    for _ in range(5):
        child = subprocess.Popen(
            [sys.executable, "-c", APPENDER_SCRIPT, str(tmp_path)], stdout=subprocess.PIPE, text=True, cwd=Path.cwd()
        )
        lines = [child.stdout.readline() for _ in range(60)]
        child.send_signal(signal.SIGKILL)
        lines += child.stdout.readlines()
        child.wait(timeout=10)
        acknowledged = max(int(line) for line in lines if line.endswith("\n"))
        log = SegmentLog(tmp_path, segment_bytes=20_000)
        assert log.last_index >= acknowledged
        assert [int(log_entry.payload) for log_entry in read_all_entries(log)] == list(range(1, log.last_index + 1))
        log.close()
    assert acknowledged > 300


@pytest.fixture(scope="module")
def ten_entry_log(tmp_path_factory):
    """Return the directory of a log with ten entries in two-entry segments."""
    directory = tmp_path_factory.mktemp("ten")
    write_log(directory, *[[log_entry] for log_entry in entries(1, 10, size=100)], segment_bytes=300)
    return directory


def reopen_after_power_loss(source_dir, directory, monkeypatch, seed, ops_until_failure, change):
    """Copy a log, cut the power partway through `change`, and return the reopened copy."""
    shutil.copytree(source_dir, directory, dirs_exist_ok=True)
    device = LossyDevice()
    log = SegmentLog(directory, segment_bytes=300, device=device)

    def sync_directory(path):
        device.count_operation()

    device.ops_until_failure = ops_until_failure
    monkeypatch.setattr("flurm.storage.segments.sync_directory", sync_directory)
    with contextlib.suppress(PowerLossError):
        change(log)
    monkeypatch.undo()
    device.power_cut(random.Random(seed))
    log.close()
    return SegmentLog(directory, segment_bytes=300)


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("ops_until_failure", range(11))
@pytest.mark.parametrize("first", [2, 10])
def test_power_loss_during_suffix_replacement_never_mixes_old_and_new(
    ten_entry_log, tmp_path, monkeypatch, first, ops_until_failure, seed
):
    old, new = entries(1, 10, size=100), entries(first, first + 3, size=1000, term=2)
    log = reopen_after_power_loss(
        ten_entry_log, tmp_path, monkeypatch, seed, ops_until_failure, lambda log: log.replace(new)
    )
    recovered = read_all_entries(log)
    prefix = old[: first - 1]
    assert recovered[: len(prefix)] == prefix
    rest = recovered[len(prefix) :]
    assert rest in (new, old[len(prefix) : len(recovered)])
    log.replace(new)
    log.close()
    assert read_all_entries(SegmentLog(tmp_path, segment_bytes=300)) == prefix + new


@pytest.mark.parametrize("ops_until_failure", range(8))
def test_power_loss_during_reset_leaves_no_gaps(ten_entry_log, tmp_path, monkeypatch, ops_until_failure):
    log = reopen_after_power_loss(
        ten_entry_log, tmp_path, monkeypatch, ops_until_failure, ops_until_failure, lambda log: log.reset(50, 3)
    )
    assert read_all_entries(log) == entries(1, log.last_index, size=100) or log.base == (50, 3)


@pytest.mark.parametrize("ops_until_failure", range(5))
def test_power_loss_during_prefix_truncation_leaves_no_gaps(ten_entry_log, tmp_path, monkeypatch, ops_until_failure):
    log = reopen_after_power_loss(
        ten_entry_log, tmp_path, monkeypatch, ops_until_failure, ops_until_failure, lambda log: log.truncate_prefix(9)
    )
    assert read_all_entries(log) == entries(log.first_index, 10, size=100)


def flip_bit(data, position):
    return data[:position] + bytes([data[position] ^ 0x10]) + data[position + 1 :]
