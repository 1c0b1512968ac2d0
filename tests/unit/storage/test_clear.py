"""Tests of clearing a state directory.

Jobs are removed, ids keep counting, the old state is kept, and an interrupted clear can be completed later.
"""

from pathlib import Path

import pytest

from flurm.core import commands as c
from flurm.core.records.reservations import ReservationRequest
from flurm.storage import clear as clearing
from flurm.storage.clear import CLEARED, clear
from flurm.storage.errors import StateDirLockedError, StorageError
from flurm.storage.layout import Store
from flurm.storage.state import load_latest_state
from tests.support.core.world import World
from tests.support.storage.builders import write_state_directory


def load_state(directory):
    store = Store(directory)
    try:
        return load_latest_state(store)
    finally:
        store.close()


@pytest.fixture
def state_dir(tmp_path):
    """Return a state directory with three jobs."""
    world = World()
    for _ in range(3):
        world.submit(hold=True)
    write_state_directory(tmp_path / "state", world)
    return tmp_path / "state"


def test_clear_removes_jobs_and_keeps_next_job_id(state_dir):
    before = load_state(state_dir)
    clear(state_dir)
    after = load_state(state_dir)
    assert not after.cluster.jobs
    assert not after.cluster.nodes
    assert after.cluster.next_job_id == before.cluster.next_job_id == 4
    assert (after.index, after.term) == (before.index, before.term)
    assert after.cluster.version > before.cluster.version


def test_clear_keeps_next_reservation_id(tmp_path):
    world = World()
    request = ReservationRequest(world.now_s, duration_s=60, nodes="n1", lists={"users": ("root",)}, uids={"root": 0})
    world.do(c.SetReservation(0, "repair", request, True, now_s=world.now_s))
    clear(write_state_directory(tmp_path, world))
    assert load_state(tmp_path).cluster.next_reservation == 2


def test_previous_state_is_kept_and_readable(state_dir):
    assert clear(state_dir) == state_dir / CLEARED
    assert len(load_state(state_dir / CLEARED).cluster.jobs) == 3


def test_second_clear_replaces_saved_state(state_dir):
    clear(state_dir)
    clear(state_dir)
    assert not load_state(state_dir / CLEARED).cluster.jobs
    assert load_state(state_dir).cluster.next_job_id == 4


def test_clearing_empty_directory_does_nothing(tmp_path):
    assert clear(tmp_path) is None
    assert list(tmp_path.iterdir()) == []


def test_locked_directory_is_not_cleared(state_dir):
    store = Store(state_dir)
    with pytest.raises(StateDirLockedError):
        clear(state_dir)
    store.close()
    assert len(load_state(state_dir).cluster.jobs) == 3


@pytest.mark.parametrize("crash_at", range(1, 7))
def test_interrupted_clear_blocks_opening_until_repeated(state_dir, monkeypatch, crash_at):
    class SimulatedCrashError(Exception):
        pass

    renames, rename = [], Path.rename

    def crashing_rename(self, target):
        if self.name in ("raft", "snapshots", "blobs"):
            renames.append(self)
            if len(renames) == crash_at:
                raise SimulatedCrashError
        return rename(self, target)

    monkeypatch.setattr(clearing.Path, "rename", crashing_rename)
    with pytest.raises(SimulatedCrashError):
        clear(state_dir)
    monkeypatch.undo()
    with pytest.raises(StorageError, match="was interrupted"):
        load_state(state_dir)
    clear(state_dir)
    assert not load_state(state_dir).cluster.jobs
    assert load_state(state_dir).cluster.next_job_id == 4
    assert len(load_state(state_dir / CLEARED).cluster.jobs) == 3
