"""A controller's code snapshots: the quota, expiry, majorities and backups."""

import contextlib
import random
import sqlite3
import tarfile
import zlib

import pytest

from flurm.controller.code_snapshots.replication import is_majority, maintain
from flurm.core.records.jobs import CodeSnapshot
from flurm.raft.records import Configuration
from flurm.storage import backup, code_store
from flurm.storage.code_store import GRACE_S, QuotaExceededError, SnapshotMissingError, open_store
from flurm.storage.errors import StorageError
from flurm.storage.layout import Store
from flurm.storage.state import AppliedState
from protocol import code_snapshots as wire
from tests.support.code_snapshots import snapshot_of, store_snapshot
from tests.support.core.quarantine import QuarantineWorld
from tests.support.core.world import ALICE, BOB

QUOTA = 250_000


@pytest.fixture
def state(tmp_path):
    return tmp_path / "state"


@pytest.fixture
def snapshots(tmp_path):
    """Three snapshots of 100 kB each, which share one small file."""
    return [snapshot_of(tmp_path / name, {"big": name * 100_000, "same": "x"}) for name in "abc"]


def has(state, snapshot, uid=ALICE):
    with contextlib.suppress(SnapshotMissingError), open_store(state, uid) as store:
        chunks = store.read_manifest(snapshot.digest)[1].chunk_sizes()
        return all(map(wire.open_chunk, chunks, store.read_chunks(chunks)))
    return False


def test_snapshot_is_missing_until_its_last_chunk_arrives(state, snapshots):
    first = snapshots[0]
    with open_store(state, ALICE, create=True) as store:
        missing = store.add_manifest(first.digest, first.packed_manifest, first.manifest, 0)
        store.add_chunks(first.read_chunks(missing[:1]))
        with pytest.raises(SnapshotMissingError):
            store.read_manifest(first.digest)
        assert store.add_manifest(first.digest, first.packed_manifest, first.manifest, 0) == missing[1:]


def test_quota_evicts_the_oldest_snapshot_that_no_job_needs(state, snapshots):
    for number, snapshot in enumerate(snapshots):
        needed = {snapshots[0].digest}.copy
        store_snapshot(state, ALICE, snapshot, 2 * number * GRACE_S, quota_bytes=QUOTA, needed=needed)
    assert [has(state, snapshot) for snapshot in snapshots] == [True, False, True]


def test_quota_refuses_rather_than_evict_a_recent_snapshot(state, snapshots):
    for snapshot in snapshots[:2]:
        store_snapshot(state, ALICE, snapshot, GRACE_S, quota_bytes=QUOTA)
    with pytest.raises(QuotaExceededError, match=r"the quota is 244 KiB \(sync_quota\)"):
        store_snapshot(state, ALICE, snapshots[2], GRACE_S + 1, quota_bytes=QUOTA)
    store_snapshot(state, BOB, snapshots[2], GRACE_S + 1, quota_bytes=QUOTA)
    assert [has(state, snapshot) for snapshot in snapshots] == [True, True, False]


def test_upload_leaves_disk_space_for_the_raft_log(state, snapshots, monkeypatch):
    monkeypatch.setattr(code_store, "RESERVED_DISK_BYTES", 1 << 60)
    with pytest.raises(StorageError, match="too little free space"):
        store_snapshot(state, ALICE, snapshots[0])


def test_maintenance_deletes_old_snapshots_that_no_job_needs(state, snapshots):
    for snapshot in snapshots[:2]:
        store_snapshot(state, ALICE, snapshot, now_s=0)
    assert maintain(state, {ALICE: {snapshots[1].digest}}, {}) == []
    assert [has(state, snapshot) for snapshot in snapshots[:2]] == [False, True]
    with open_store(state, ALICE) as store:
        assert store.used_bytes() < 110_000


@pytest.mark.parametrize(
    ("names", "outgoing", "expected"), [("a", "", False), ("ab", "", True), ("ab", "cde", False), ("acd", "cde", True)]
)
def test_majority_is_that_of_raft(names, outgoing, expected):
    assert is_majority(set(names), Configuration(tuple("abc"), ("d",), tuple(outgoing))) is expected


@pytest.fixture
def take_backup(tmp_path, state, snapshots):
    """Return a function that backs up a running job of alice, a finished one, and a held one of bob."""
    world = QuarantineWorld(is_on=False)
    jobs = [world.submit(code=CodeSnapshot(snapshot.digest), digest=None) for snapshot in snapshots[:2]]
    world.kill(jobs[1])
    world.submit(user=BOB, hold=True, code=CodeSnapshot(snapshots[2].digest), digest=None)
    for uid, snapshot in zip((ALICE, ALICE, BOB), snapshots, strict=True):
        store_snapshot(state, uid, snapshot)

    def take():
        with contextlib.closing(Store(state)) as store:
            return backup.create(store, tmp_path / "b.tar.gz", "lab", lambda: AppliedState(world.cluster, 1, 1))

    return take


def restored(tmp_path, snapshots):
    backup.restore(tmp_path / "b.tar.gz", tmp_path / "new")
    return [has(tmp_path / "new", *pair) for pair in zip(snapshots, (ALICE, ALICE, BOB), strict=True)]


def test_backup_has_the_snapshots_of_unfinished_jobs(tmp_path, snapshots, take_backup):
    assert take_backup().missing_code == ()
    assert restored(tmp_path, snapshots) == [True, False, True]


def test_repacked_backup_is_restored(tmp_path, snapshots, take_backup):
    take_backup()
    (tmp_path / "b.tar.gz").rename(tmp_path / "old.tar.gz")
    with tarfile.open(tmp_path / "old.tar.gz") as old, tarfile.open(tmp_path / "b.tar.gz", "w:gz") as new:
        first, *rest = old.getmembers()
        for member in (first, *reversed(rest)):
            new.addfile(member, old.extractfile(member))
    assert restored(tmp_path, snapshots) == [True, False, True]


def test_backup_reports_a_corrupt_snapshot_and_keeps_the_others(tmp_path, state, snapshots, take_backup):
    with contextlib.closing(sqlite3.connect(state / "code" / f"{BOB}.db")) as database, database:
        database.execute("UPDATE contents SET data = ?", (wire.compress(b"other"),))
    assert take_backup().missing_code == (f"code/{BOB}/{snapshots[2].digest}",)
    assert restored(tmp_path, snapshots) == [True, False, False]


def corrupt(state, statement, *values):
    with contextlib.closing(sqlite3.connect(state / "code" / f"{ALICE}.db")) as database, database:
        database.execute(statement, (wire.compress(b"other"), *values))


@pytest.mark.parametrize("table", ["contents", "manifests"])
def test_next_upload_repairs_a_corrupt_snapshot(state, tmp_path, table):
    store_snapshot(state, ALICE, snapshot := snapshot_of(tmp_path / "project", {"train.py": "pass"}), 0)
    corrupt(state, f"UPDATE {table} SET data = ?")
    with pytest.raises(StorageError, match="is corrupt"):
        has(state, snapshot)
    store_snapshot(state, ALICE, snapshot, 0)
    assert has(state, snapshot)


def test_corrupt_manifests_expire_and_leave_the_chunks_of_other_snapshots(state, snapshots, tmp_path):
    for snapshot, used_s in zip(snapshots, (0, 0, 100), strict=True):
        store_snapshot(state, ALICE, snapshot, used_s)
    corrupt(state, "UPDATE manifests SET data = ? WHERE digest != ?", snapshots[2].digest)
    store_snapshot(tmp_path / "other", ALICE, snapshots[2], 100)
    with open_store(state, ALICE) as store, open_store(tmp_path / "other", ALICE) as intact:
        store.delete_expired(code_store.RETENTION_S + 1)
        assert store.used_bytes() == intact.used_bytes()
    assert [has(state, snapshot) for snapshot in snapshots] == [False, False, True]


def claim(state, name, is_in_use=False):
    with open_store(state, ALICE, create=True) as store:
        store.claim(name, lambda: is_in_use)
        return store.owner_name


def test_snapshots_without_a_recorded_owner_go_to_the_first_user_who_uploads(state, snapshots):
    store_snapshot(state, ALICE, snapshots[0])
    assert claim(state, "alice") == "alice" and has(state, snapshots[0])


def test_new_user_of_a_uid_starts_with_no_snapshots(state, snapshots):
    claim(state, "alice")
    store_snapshot(state, ALICE, snapshots[0])
    assert claim(state, "erin") == "erin" and not has(state, snapshots[0])
    with open_store(state, ALICE) as store:
        assert store.used_bytes() == 0


def test_snapshots_of_unfinished_jobs_are_not_given_up_to_another_user_of_the_uid(state, snapshots):
    claim(state, "alice")
    store_snapshot(state, ALICE, snapshots[0])
    with pytest.raises(code_store.OtherOwnerError, match=f"uid {ALICE} of user erin belongs to alice"):
        claim(state, "erin", is_in_use=True)
    assert claim(state, "alice") == "alice" and has(state, snapshots[0])


@pytest.mark.parametrize("size", [0, 1, 300, wire.CHUNK_BYTES])
def test_chunks_have_the_format_that_release_0_3_0_writes_and_accepts(size):
    data = random.Random(size).randbytes(size)
    assert wire.decompress(zlib.compress(data, 1), size) == data == zlib.decompress(packed := wire.compress(data))
    assert wire.decompress(packed, size) == data  # The limit on padding is that of 0.3.0.
