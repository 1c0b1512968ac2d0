"""Whatever happens to a controller's store of snapshots, a read is right or an error, and the next scrub repairs it."""

import os
import random
import shutil
import sqlite3

import pytest

from flurm.controller.code_snapshots import repair
from flurm.storage import code_store
from flurm.storage.code_store import RETENTION_S, DamagedStoreError, SnapshotMissingError, open_store
from flurm.storage.errors import StorageError
from protocol import code_snapshots as wire
from tests.support.code_snapshots import snapshot_of, store_snapshot
from tests.support.copies import HARMS
from tests.support.core.world import ALICE, BOB
from tests.thorough import THOROUGH


@pytest.fixture(scope="module")
def snapshots(tmp_path_factory):
    top, rng = tmp_path_factory.mktemp("code"), random.Random(0)
    return [snapshot_of(top / name, {"own": rng.randbytes(3000).hex(), "same": "x"}) for name in "abc"]


@pytest.fixture
def state(tmp_path, snapshots):
    for uid in (ALICE, BOB):
        for number, snapshot in enumerate(snapshots):
            store_snapshot(tmp_path / "state", uid, snapshot, number * RETENTION_S)
        with open_store(tmp_path / "state", uid) as store:
            store.claim(f"user{uid}", lambda: False)
    assert not repair.scrub_if_due(tmp_path / "state", {}, [])
    return tmp_path / "state"


def read(state, snapshot, uid=ALICE):
    """Return the error in reading a snapshot, or "". Its parts are named by their content."""
    try:
        with open_store(state, uid) as store:
            assert store.owner_name in (None, f"user{uid}")
            chunks = store.read_manifest(snapshot.digest)[1].chunk_sizes()
            assert all(map(wire.open_chunk, chunks, store.read_chunks(chunks)))
    except StorageError as error:
        return str(error)
    return ""


def scrub(state):
    for path in (state / code_store.DIRECTORY).glob("*.scrubbed"):
        os.utime(path, (0, 0))
    return repair.scrub_if_due(state, {}, [])


def flip_used_bit(path, rng):
    """Most of a small database is free space."""
    data = bytearray(path.read_bytes())
    pages = [[at for at in range(page, page + 4096) if data[at]] for page in range(0, len(data), 4096)]
    data[rng.choice(rng.choice([page for page in pages if page]))] ^= 1 << rng.randrange(8)
    path.write_bytes(data)


@pytest.mark.parametrize("seed", range(30 if THOROUGH else 2))
def test_damage_to_any_file_spares_other_users_and_leaves_a_store_that_takes_uploads(state, snapshots, seed):
    rng, whole = random.Random(seed), shutil.copytree(state, state.with_name("whole"))
    for path in sorted((state / code_store.DIRECTORY).glob(f"{ALICE}.*")):
        for harm in [*HARMS.values(), *[flip_used_bit] * 12] if path.stat().st_size else [HARMS["delete"]]:
            shutil.rmtree(state), shutil.copytree(whole, state)
            harm(path, rng)
            errors = [read(state, snapshot) for snapshot in snapshots]
            assert scrub(state) or all("is corrupt" in error for error in errors if error)
            for snapshot, error in zip(snapshots, errors, strict=True):
                later_error = read(state, snapshot)
                assert error or not later_error, "the repair has lost what could be read"
                assert read(state, snapshot, BOB) == ""
                assert not error or str(path) in error + later_error or not later_error
            for snapshot in snapshots:
                store_snapshot(state, ALICE, snapshot, 0)
            assert [read(state, snapshot) for snapshot in snapshots] == [""] * 3


def test_unreadable_database_is_kept_and_a_missing_snapshot_names_it(state, snapshots):
    damaged = b"R" + (path := code_store.locate(state, ALICE)).read_bytes()[1:]
    path.write_bytes(damaged)
    assert f"{path} is corrupt" in read(state, snapshots[0]) and scrub(state)
    assert damaged in [kept.read_bytes() for kept in path.parent.glob(f"{ALICE}.damaged-*")]
    with pytest.raises(SnapshotMissingError, match=f"{path} has been damaged"), open_store(state, ALICE) as store:
        store.read_manifest(snapshots[0].digest)


@pytest.mark.parametrize(
    ("change", "use"),
    [
        ("UPDATE chunks SET uses = 1", lambda store: store.delete_expired(2 * RETENTION_S)),
        ("UPDATE owner SET name = 'uses' WHERE id = 0", lambda store: store.claim(f"user{ALICE}", lambda: False)),
    ],
)
def test_damaged_count_or_owner_deletes_no_snapshot(state, snapshots, change, use):
    (database := sqlite3.connect(code_store.locate(state, ALICE), autocommit=True)).execute(change)
    database.close()
    with pytest.raises(DamagedStoreError), open_store(state, ALICE) as store:
        use(store)
    assert scrub(state) and [read(state, snapshot) for snapshot in snapshots] == [""] * 3
