"""Tests of the segment log on full and failing disks."""

import errno
import os
import resource
import shutil
import subprocess
import sys

import pytest

from flurm.storage.errors import LogPoisonedError, StorageError, StorageFullError
from flurm.storage.segments import SegmentLog
from tests.support.storage.builders import FailingDevice, entries, read_all_entries


def test_append_on_full_disk_is_rolled_back_and_next_append_works(tmp_path):
    device = FailingDevice()
    log = SegmentLog(tmp_path, device=device)
    log.append(entries(1, 3))
    for free_bytes in (0, 1, 30, 100):
        size = log.size
        device.free_bytes = free_bytes
        with pytest.raises(StorageFullError, match="No space left"):
            log.append(entries(4, 6))
        device.free_bytes = None
        assert (log.last_index, log.size) == (3, size)
        assert next(tmp_path.glob("*.seg")).stat().st_size == size
    log.append(entries(4, 4))
    log.close()
    log = SegmentLog(tmp_path)
    assert (read_all_entries(log), log.torn) == (entries(1, 4), None)


def test_full_disk_at_segment_rollover_is_recoverable(tmp_path):
    device = FailingDevice()
    log = SegmentLog(tmp_path, segment_bytes=200, device=device)
    log.append(entries(1, 4))
    device.free_bytes = 10
    with pytest.raises(StorageFullError):
        log.append(entries(5, 5, size=100))
    assert len(list(tmp_path.glob("*.seg"))) == 1
    device.free_bytes = None
    log.append(entries(5, 5, size=100))
    assert read_all_entries(log) == entries(1, 4) + entries(5, 5, size=100)


def test_io_error_is_distinguished_from_full_disk(tmp_path):
    device = FailingDevice()
    device.error = errno.EIO
    log = SegmentLog(tmp_path, device=device)
    device.free_bytes = 0
    with pytest.raises(StorageError) as caught:
        log.append(entries(1, 1))
    assert not isinstance(caught.value, StorageFullError)
    device.free_bytes = None
    log.append(entries(1, 1))


@pytest.mark.parametrize("operation", ["sync", "truncate"])
def test_failed_sync_or_truncate_blocks_writes_until_reopen(tmp_path, operation):
    device = FailingDevice()
    log = SegmentLog(tmp_path, device=device)
    log.append(entries(1, 3))
    if operation == "sync":
        device.sync_fails = True
    else:
        device.free_bytes, device.truncate_fails = 40, True
    with pytest.raises(LogPoisonedError):
        log.append(entries(4, 5))
    device.sync_fails, device.truncate_fails, device.free_bytes = False, False, None
    assert log.last_index == 3
    with pytest.raises(LogPoisonedError, match="it must be reopened"):
        log.append(entries(4, 5))
    log.close()
    log = SegmentLog(tmp_path)
    assert read_all_entries(log)[:3] == entries(1, 3)
    log.append(entries(log.last_index + 1, 6))
    assert [log_entry.index for log_entry in read_all_entries(log)] == [1, 2, 3, 4, 5, 6]


FILL_SCRIPT = """
import sys
from pathlib import Path
from flurm.raft.records import Entry, EntryKind
from flurm.storage.errors import StorageFullError
from flurm.storage.segments import SegmentLog

def entry(index):
    return Entry(index, 1, EntryKind.COMMAND, b"x" * 3000)

directory = Path(sys.argv[1])
log = SegmentLog(directory)
{before}
try:
    while True:
        log.append([entry(log.last_index + 1)])
except StorageFullError as error:
    print("full at", log.last_index)
held = log.last_index
{room}
log.append([entry(held + 1)])
log.close()
log = SegmentLog(directory)
assert log.torn is None, log.torn
assert [one.index for one in log.read(1, log.last_index)] == list(range(1, held + 2))
print("went on at", log.last_index)
"""


def run_fill(setup_code, free_space_code, directory, prefix=()):
    """Run a subprocess that appends until the disk is full, frees space and appends again."""
    script = FILL_SCRIPT.format(before=setup_code, room=free_space_code)
    command = [*prefix, sys.executable, "-c", script, str(directory)]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def test_file_size_limit_is_handled_like_full_disk(tmp_path):
    limit = "import resource, signal; signal.signal(signal.SIGXFSZ, signal.SIG_IGN); hard = {}; " + (
        "resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, hard))"
    )
    hard = resource.getrlimit(resource.RLIMIT_FSIZE)[1]
    lift_limit = f"resource.setrlimit(resource.RLIMIT_FSIZE, ({hard}, {hard}))"
    result = run_fill(limit.format(hard), lift_limit, tmp_path)
    assert result.returncode == 0, result.stderr
    assert result.stdout.splitlines() == ["full at 33", "went on at 34"]


def test_log_recovers_after_real_file_system_fills_up(tmp_path):
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("needs root and unshare to mount a small file system of its own")
    mount = f"mount -t tmpfs -o size=400k none {tmp_path} && dd if=/dev/zero of={tmp_path}/ballast bs=1k count=200"
    prefix = ("unshare", "-m", "sh", "-c", f'{mount} 2>/dev/null && exec "$@"', "sh")
    result = run_fill("", "(directory.parent / 'ballast').unlink()", tmp_path / "log", prefix)
    assert result.returncode == 0, result.stderr
    assert "full at" in result.stdout and "went on at" in result.stdout
