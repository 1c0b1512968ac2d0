"""What actors do less often, or wait longer for, where there are very many jobs."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from actors import state_manager
from actors.health_checker import census
from actors.messages import Committed, Recovered, SnapshotTaken
from flurm.core.commands import Wake, encode
from flurm.core.snapshot import dump
from flurm.otp import Reply
from flurm.otp.runtime.sim import Simulation
from flurm.raft.records import Configuration, Entry, EntryKind
from tests.core.world import World
from tests.sim.test_found import Silent
from tests.surroundings import surroundings


class Snapshotting:
    """A state manager with so many jobs, whose snapshots are ten entries apart and take a second."""

    def __init__(self, jobs, monkeypatch):
        world, self.taken_at, self._index = World(), [], 0
        for _ in range(jobs):
            world.submit()

        class Consensus(Silent):
            def handle_call(self, request, sender, told):
                return Reply(Recovered(dump(world.cluster), 0), told)

        def take(manager, state):
            self.taken_at.append(state.index)
            manager.info(manager.pid, SnapshotTaken(state.index, state.term, None, 1.0))

        monkeypatch.setattr(state_manager.StateManager, "_snapshot", take)
        config = SimpleNamespace(raft_snapshot_interval=10, member_name="c1")
        self.system = Simulation(surroundings({"members": Configuration(voters=("c1",))}, config=config))
        self.system.spawn(Consensus, name="flurm_consensus")
        self._manager = self.system.spawn(state_manager.StateManager, name="flurm_state_manager")

    def commit(self, entries):
        for _ in range(entries):
            self._index += 1
            entry = Entry(self._index, 1, EntryKind.COMMAND, encode(Wake(now_s=2000)))
            self.system.cast(self._manager, Committed([entry], [None]))
            self.system.settle()
        return self.taken_at


@pytest.mark.parametrize(("jobs", "taken_at"), [(0, 10), (3, 10), (4, 20), (6, 30)])
def test_with_n_times_as_many_jobs_snapshots_are_n_intervals_apart(jobs, taken_at, monkeypatch):
    monkeypatch.setattr(state_manager, "JOBS_AN_INTERVAL", 2)
    assert Snapshotting(jobs, monkeypatch).commit(30)[0] == taken_at


def test_in_a_rush_snapshots_are_further_apart_and_one_is_made_up_for_when_it_is_over(monkeypatch):
    monkeypatch.setattr(state_manager, "JOBS_AN_INTERVAL_IN_A_RUSH", 2)
    manager = Snapshotting(8, monkeypatch)
    assert manager.commit(95) == [10, 40, 80]
    manager.system.sleep(state_manager.SNAPSHOT_REST - 1)
    assert manager.taken_at == [10, 40, 80]
    manager.system.sleep(2)
    assert manager.taken_at == [10, 40, 80, 95]


def test_health_counts_the_tasks_that_wait_without_a_look_at_other_jobs():
    world = World(nodes=1, cpus=2)
    world.submit(array="0-9")
    world.submit(array="3")
    world.submit()
    world.kill(world.submit(array="0-4"))
    world.schedule()
    assert census(world.cluster)["jobs"] == {"running": 2, "pending": 10}
