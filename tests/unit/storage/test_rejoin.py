"""A member sets a corrupt Raft state aside without losing a file or keeping its vote."""

import errno
import itertools
import os
from contextlib import closing

import pytest

from flurm.raft.records import Configuration, Entry, HardState, StorageIdentity, StorageState
from flurm.storage import check, read_only, snapshots
from flurm.storage.errors import CorruptLogError, NewerFormatError, StorageError, StorageFullError
from flurm.storage.install_state import find_old_state_dir
from flurm.storage.layout import Store
from flurm.storage.records import encode_header, encode_record
from tests.support.storage.builders import PowerLossError, entries, flip_byte

LOG = entries(1, 8, size=100, term=3)


def open_member(directory):
    return closing(Store(directory, segment_bytes=300, rejoin_as="a"))


def write_member(directory, voters=("a", "b", "c")):
    with open_member(directory) as store:
        store.hard_state.save(HardState(5, "b", StorageIdentity("id", "a", StorageState.MEMBER)))
        for entry in LOG:
            store.segments.append([entry])
        store.blobs.put(b"script")
        store.snapshots.write(4, 3, [b"state"], Configuration(voters))
        store.segments.truncate_prefix(4)
        store.finish_rejoin()
    Store(directory, segment_bytes=300).close()
    return directory


def contents(directory):
    files = (path for name in ("raft", "snapshots", "blobs") for path in (directory / name).rglob("*"))
    return {path.relative_to(directory): path.read_bytes() for path in files if path.is_file()}


def corrupt_log(directory):
    flip_byte(read_only.segment_paths(directory)[0], 80)


def corrupt_snapshot(directory):
    flip_byte(read_only.snapshot_paths(directory)[0], 20)


def delete_log(directory):
    for path in read_only.segment_paths(directory):
        path.unlink()


@pytest.mark.parametrize("damage", [corrupt_log, corrupt_snapshot, delete_log])
def test_member_keeps_all_files_and_its_term_but_may_not_vote(tmp_path, damage):
    damage(write_member(tmp_path))
    before = contents(tmp_path)
    with open_member(tmp_path) as store:
        vote = store.recovery_event().hard_state
        assert (vote.term, vote.voted_for, vote.storage_state) == (5, "b", StorageState.JOINING)
        assert store.segments.last_index == 0
    assert contents(tmp_path / "damaged/state-1") == before


@pytest.mark.parametrize("name", ["hard_state", "identity"])
def test_corrupt_vote_does_not_cost_the_log(tmp_path, name):
    flip_byte(write_member(tmp_path) / "raft" / name, 5)
    with open_member(tmp_path) as store:
        recovered = store.recovery_event()
    assert (recovered.entries, recovered.hard_state.storage_state) == (tuple(LOG[4:]), StorageState.JOINING)


def crash_after(patch, steps):
    """Make every change to a directory fail after the first `steps`."""
    counter = itertools.count()

    def failing(function):
        def call(*args, **options):
            if next(counter) >= steps:
                raise PowerLossError
            return function(*args, **options)

        return call

    for name in ("link", "unlink", "rename", "replace", "mkdir"):
        patch.setattr(os, name, failing(getattr(os, name)))


def test_crash_at_any_step_loses_no_file_and_earns_no_vote(tmp_path, monkeypatch):
    for steps in itertools.count():
        corrupt_log(directory := write_member(tmp_path / str(steps)))
        before = contents(directory)
        with monkeypatch.context() as patch:
            crash_after(patch, steps)
            try:
                with open_member(directory):
                    break
            except PowerLossError:
                pass
        with open_member(directory) as store:
            assert (store.segments.last_index, store.hard_state.load().storage_state) == (0, StorageState.JOINING)
        assert contents(find_old_state_dir(directory, "raft")) == before
    assert steps > 10


def test_only_the_first_and_the_recent_repairs_are_kept(tmp_path):
    for _ in range(6):
        corrupt_log(write_member(tmp_path))
    assert sorted(path.name for path in (tmp_path / "damaged").iterdir()) == ["state-1", "state-4", "state-5"]


def assert_refused(directory, error, message):
    before = contents(directory)
    with pytest.raises(error, match=message):
        open_member(directory)
    assert contents(directory) == before
    assert not any(directory.glob("damaged/*"))


def test_sole_voter_changes_nothing_although_peers_are_configured(tmp_path):
    corrupt_log(write_member(tmp_path, voters=("a",)))
    assert_refused(tmp_path, CorruptLogError, "only one voter. Restore a backup")


def test_emptied_directory_cannot_be_used_without_peers(tmp_path):
    corrupt_log(write_member(tmp_path))
    with open_member(tmp_path):
        pass
    with pytest.raises(StorageError, match=r"incomplete.*damaged/state-1"):
        Store(tmp_path)


def test_single_controller_does_not_start_empty_if_a_restored_snapshot_is_corrupt(tmp_path):
    delete_log(write_member(tmp_path))
    corrupt_snapshot(tmp_path)
    with pytest.raises(CorruptLogError, match="snap is damaged"):
        Store(tmp_path)


@pytest.mark.parametrize("newer", ["entry", "segment", "snapshot"])
def test_newer_format_is_not_corruption(tmp_path, monkeypatch, newer):
    last = read_only.segment_paths(write_member(tmp_path))[-1]
    with monkeypatch.context() as patch:
        if newer == "entry":
            last.write_bytes(last.read_bytes() + encode_record(Entry(9, 3, 99), starts_batch=True))
        elif newer == "segment":
            patch.setattr("flurm.storage.records._VERSION", 2)
            last.write_bytes(encode_header(7, 3))
        else:
            patch.setattr(snapshots, "_VERSION", 3)
            patch.setitem(snapshots._HEADERS, 3, snapshots._HEADERS[2])
            snapshots.SnapshotStore(tmp_path / "snapshots").write(6, 3, [b"state"])
    assert_refused(tmp_path, NewerFormatError, "newer release")


def failing_with(code):
    def fail(*args):
        raise OSError(code, os.strerror(code))

    return fail


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO])
def test_read_error_is_not_corruption(tmp_path, monkeypatch, code):
    write_member(tmp_path)
    monkeypatch.setattr("flurm.storage.segments._read_from_disk", failing_with(code))
    assert_refused(tmp_path, StorageError, os.strerror(code))


def test_nothing_is_removed_if_the_disk_is_too_full_to_keep_it(tmp_path, monkeypatch):
    corrupt_log(write_member(tmp_path))
    monkeypatch.setattr(os, "link", failing_with(errno.ENOSPC))
    assert_refused(tmp_path, StorageFullError, "setting damaged files aside")


def test_files_are_copied_if_the_file_system_has_no_hard_links(tmp_path, monkeypatch):
    corrupt_log(write_member(tmp_path))
    before = contents(tmp_path)
    monkeypatch.setattr(os, "link", failing_with(errno.EPERM))
    with open_member(tmp_path):
        assert contents(tmp_path / "damaged/state-1") == before


def test_repair_is_over_once_the_member_votes_even_if_it_stops_at_once(tmp_path):
    corrupt_log(write_member(tmp_path))
    with open_member(tmp_path) as store:
        for entry in LOG:
            store.segments.append([entry])
        store.hard_state.save(HardState(5, "b", StorageIdentity("new", "a", StorageState.MEMBER)))
    assert find_old_state_dir(tmp_path, "raft") == tmp_path
    assert "a repair has not finished" not in {finding.problem for finding in check.check(tmp_path).findings}
    corrupt_log(tmp_path)
    with open_member(tmp_path):
        assert find_old_state_dir(tmp_path, "raft") == tmp_path / "damaged/state-2"
