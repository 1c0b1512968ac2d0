"""Tests of how actors reduce or delay periodic work when there are very many jobs."""

import itertools
from types import SimpleNamespace

import pytest

from actors import state_manager
from actors.health_checker import count_nodes_and_jobs
from flurm.controller.messages import Committed, Recovered, SnapshotFinished
from flurm.core.commands import WakeJobs, encode
from flurm.core.snapshot import dump
from flurm.otp import Reply
from flurm.otp.runtime.sim import Simulation
from flurm.raft.records import Configuration, Entry, EntryKind
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import World
from tests.support.simulation.regressions_helpers import RecordingActor


class SnapshotHarness:
    """A state manager with `jobs` jobs, a snapshot interval of ten entries and one-second snapshots."""

    def __init__(self, jobs, monkeypatch, voters=("c1",), paused_s=0.0):
        world, self.snapshot_indexes, self._index = World(), [], 0
        for _ in range(jobs):
            world.submit()

        class Consensus(RecordingActor):
            def handle_call(self, request, sender, messages):
                return Reply(Recovered(dump(world.cluster), 0), messages)

        def fake_snapshot(manager, applied):
            self.snapshot_indexes.append(applied.index)
            result = SnapshotFinished(applied.index, applied.term, took_s=1.0 + paused_s, paused_s=paused_s)
            manager.system.info(manager.pid, result)

        monkeypatch.setattr(state_manager.StateManager, "_take_snapshot", fake_snapshot)
        config = SimpleNamespace(raft_snapshot_interval=10, member_name="c1", webhooks=())
        self.system = Simulation(make_controller_env({"members": Configuration(voters=voters)}, config=config))
        self.system.spawn(Consensus, name="flurm_consensus")
        self._manager = self.system.spawn(state_manager.StateManager, name="flurm_state_manager")

    def commit(self, count):
        """Commit `count` entries, and return the log indexes of all snapshots so far."""
        for _ in range(count):
            self._index += 1
            entry = Entry(self._index, 1, EntryKind.COMMAND, encode(WakeJobs(now_s=2000)))
            self.system.cast(self._manager, Committed([entry], [None]))
            self.system.settle()
        return self.snapshot_indexes


@pytest.mark.parametrize(("jobs", "first_index"), [(0, 10), (3, 10), (4, 20), (6, 30)])
def test_snapshot_interval_scales_with_job_count(jobs, first_index, monkeypatch):
    monkeypatch.setattr(state_manager, "JOBS_PER_INTERVAL", 2)
    assert SnapshotHarness(jobs, monkeypatch).commit(30)[0] == first_index


def test_snapshots_are_deferred_during_burst_and_caught_up_afterwards(monkeypatch):
    monkeypatch.setattr(state_manager, "JOBS_PER_INTERVAL_IN_COOLDOWN", 2)
    manager = SnapshotHarness(8, monkeypatch)
    assert manager.commit(95) == [10, 40, 80]
    manager.system.sleep(state_manager.SNAPSHOT_COOLDOWN_FACTOR - 1)
    assert manager.snapshot_indexes == [10, 40, 80]
    manager.system.sleep(2)
    assert manager.snapshot_indexes == [10, 40, 80, 95]


@pytest.mark.parametrize(("voters", "first_index"), [(("c1", "c2"), 4), (("c0", "c1"), 3)])
def test_snapshots_after_slow_entries_are_staggered(monkeypatch, voters, first_index):
    clock = itertools.count(step=state_manager.MAX_REPLAY_S / 4)
    manager = SnapshotHarness(1, monkeypatch, voters)
    monkeypatch.setattr(state_manager.StateManager, "monotonic_s", lambda _: next(clock))
    assert manager.commit(4) == [first_index]


@pytest.mark.parametrize("paused_s", [0.0, 2.0])
def test_slow_entries_bring_snapshot_forward_but_less_so_during_cooldown(monkeypatch, paused_s):
    clock = itertools.count(step=state_manager.MAX_REPLAY_S / 2)
    manager = SnapshotHarness(1, monkeypatch, paused_s=paused_s)
    monkeypatch.setattr(state_manager.StateManager, "monotonic_s", lambda _: next(clock))
    assert manager.commit(10) == [2, 8]
    manager.system.sleep(state_manager.SNAPSHOT_COOLDOWN_FACTOR + 1)
    assert manager.snapshot_indexes == [2, 8, 10]


def test_slow_replay_at_startup_is_followed_by_snapshot(monkeypatch):
    readings = iter([0.0])
    monkeypatch.setattr(state_manager.StateManager, "monotonic_s", lambda _: next(readings, state_manager.MAX_REPLAY_S))
    assert SnapshotHarness(1, monkeypatch).commit(3) == [1]


def test_health_counts_running_jobs_and_pending_array_tasks():
    world = World(nodes=1, cpus=2)
    world.submit(array="0-9")
    world.submit(array="3")
    world.submit()
    world.kill(world.submit(array="0-4"))
    world.schedule()
    assert count_nodes_and_jobs(world.cluster)["jobs"] == {"running": 2, "pending": 10}
