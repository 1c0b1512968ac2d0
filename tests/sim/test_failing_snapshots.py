"""A snapshot that fails is told and tried again, on virtual time; without snapshots the log would grow for ever."""

from types import SimpleNamespace

import pytest

from actors.health_checker import HealthChecker
from actors.state_manager import StateManager
from flurm.otp import Reply
from flurm.otp.runtime.sim import Simulation
from flurm.raft.effects import TakeSnapshot
from flurm.raft.events import SnapshotTaken
from flurm.raft.records import Configuration
from flurm.storage.errors import StorageFull
from flurm.web.metrics import _storage
from tests.sim.test_found import Beginning
from tests.surroundings import surroundings


class Consensus(Beginning):
    """Also says what it was told."""

    def handle_call(self, request, sender, told):
        return Reply(told, told) if request == "told" else super().handle_call(request, sender, told)


class Store:
    """Takes no snapshot while something is wrong."""

    def __init__(self, wrong):
        self.wrong, self.tries = wrong, 0

    def take_snapshot(self, *_):
        self.tries += 1
        if self.wrong is not None:
            raise self.wrong


@pytest.mark.parametrize(
    ("wrong", "told"),
    [(StorageFull("no space left in /state"), "no space left"), (OverflowError("a bug"), "a bug")],
)
def test_a_snapshot_that_fails_is_told_and_tried_again_until_it_succeeds(wrong, told):
    store = Store(wrong)
    writer = SimpleNamespace(counters=SimpleNamespace(syncs=0, entries=0))
    published = {"members": Configuration(voters=("c1",)), "log_writer": writer}
    system = Simulation(surroundings(published, config=SimpleNamespace(member_name="c1"), store=store))
    system.spawn(Consensus, name="flurm_consensus")
    system.spawn(StateManager, name="flurm_state_manager")
    system.spawn(HealthChecker, name="flurm_health_checker")

    system.cast("flurm_state_manager", TakeSnapshot(3))
    system.sleep(6)
    assert told in system.env.published.health["snapshot_failure"]
    assert shown(system) == {"taken": 0, "failures": 1, "failing": 1}

    system.cast("flurm_state_manager", TakeSnapshot(3))
    system.sleep(20)
    assert store.tries == 1, "who asks for one meanwhile does not keep the disk busy"
    system.sleep(30)
    assert store.tries == 2

    store.wrong = None
    system.sleep(36)
    assert "snapshot_failure" not in system.env.published.health
    assert shown(system) == {"taken": 1, "failures": 2, "failing": 0}
    assert SnapshotTaken(3, 0) in system.call("flurm_consensus", "told")


def shown(system):
    """What /metrics says of snapshots."""
    names = {
        "flurm_storage_snapshots": "taken",
        "flurm_storage_snapshot_failures": "failures",
        "flurm_storage_snapshot_failing": "failing",
    }
    return {names[each.name]: each.samples[0].value for each in _storage(system.env.published) if each.name in names}
