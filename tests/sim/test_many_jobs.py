"""What actors do less often, or wait longer for, where there are very many jobs."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from actors import state_manager
from actors.health_checker import census
from actors.messages import Committed, Recovered
from flurm.core.commands import Wake, encode
from flurm.core.snapshot import dump
from flurm.otp import Reply
from flurm.otp.runtime.sim import Simulation
from flurm.raft.records import Configuration, Entry, EntryKind
from tests.core.world import World
from tests.sim.test_found import Silent
from tests.surroundings import surroundings


@pytest.mark.parametrize(("jobs", "taken_at"), [(0, 10), (3, 10), (4, 20), (6, 30)])
def test_with_n_times_as_many_jobs_snapshots_are_n_intervals_apart(jobs, taken_at, monkeypatch):
    world, due = World(), []
    for _ in range(jobs):
        world.submit()

    class Consensus(Silent):
        def handle_call(self, request, sender, told):
            return Reply(Recovered(dump(world.cluster), 0), told)

    monkeypatch.setattr(state_manager, "JOBS_AN_INTERVAL", 2)
    monkeypatch.setattr(state_manager.StateManager, "_snapshot", lambda self, state: due.append(state.index))
    config = SimpleNamespace(raft_snapshot_interval=10, member_name="c1")
    system = Simulation(surroundings({"members": Configuration(voters=("c1",))}, config=config))
    system.spawn(Consensus, name="flurm_consensus")
    manager = system.spawn(state_manager.StateManager, name="flurm_state_manager")
    for index in range(1, 31):
        system.cast(manager, Committed([Entry(index, 1, EntryKind.COMMAND, encode(Wake(now_s=2000)))], [None]))
    system.settle()
    assert due[0] == taken_at


def test_health_counts_the_tasks_that_wait_without_a_look_at_other_jobs():
    world = World(nodes=1, cpus=2)
    world.submit(array="0-9")
    world.submit(array="3")
    world.submit()
    world.kill(world.submit(array="0-4"))
    world.schedule()
    assert census(world.cluster)["jobs"] == {"running": 2, "pending": 10}
