"""Tests, in virtual time, that a failed snapshot is reported and retried.

Without snapshots the log would grow without bound.
"""

from types import SimpleNamespace

import pytest

from actors.health_checker import HealthChecker
from actors.state_manager import StateManager
from flurm.otp import Reply
from flurm.otp.runtime.sim import Simulation
from flurm.raft.effects import TakeSnapshot
from flurm.raft.events import SnapshotTaken
from flurm.raft.records import Configuration
from flurm.storage.damaged import RepairStatus
from flurm.storage.errors import StorageFullError
from flurm.web.metrics import _storage_metrics
from tests.support.controller_environment import make_controller_env
from tests.support.simulation.regressions_helpers import RecoveredConsensus


class RecordingConsensus(RecoveredConsensus):
    """A consensus stub that also returns its recorded casts for the call "told"."""

    def handle_call(self, request, sender, messages):
        return Reply(messages, messages) if request == "told" else super().handle_call(request, sender, messages)


class FailingStore:
    """A store whose snapshots fail while `error` is set."""

    def __init__(self, error):
        self.error, self.attempts, self.repairs = error, 0, RepairStatus()

    def take_snapshot(self, *_):
        self.attempts += 1
        if self.error is not None:
            raise self.error


@pytest.mark.parametrize(
    ("error", "message"),
    [(StorageFullError("no space left in /state"), "no space left"), (OverflowError("a bug"), "a bug")],
)
def test_failed_snapshot_is_reported_and_retried_until_it_succeeds(error, message):
    store = FailingStore(error)
    writer = SimpleNamespace(counters=SimpleNamespace(syncs=0, entries=0))
    published = {"members": Configuration(voters=("c1",)), "log_writer": writer}
    system = Simulation(make_controller_env(published, config=SimpleNamespace(member_name="c1"), store=store))
    system.spawn(RecordingConsensus, name="flurm_consensus")
    system.spawn(StateManager, name="flurm_state_manager")
    system.spawn(HealthChecker, name="flurm_health_checker")

    system.cast("flurm_state_manager", TakeSnapshot(3))
    system.sleep(6)
    assert message in system.env.published.health["snapshot_failure"]
    assert snapshot_metrics(system) == {"taken": 0, "failures": 1, "failing": 1}

    system.cast("flurm_state_manager", TakeSnapshot(3))
    system.sleep(20)
    assert store.attempts == 1, "a request before the retry must not cause another write"
    system.sleep(30)
    assert store.attempts == 2

    store.error = None
    system.sleep(36)
    assert "snapshot_failure" not in system.env.published.health
    assert snapshot_metrics(system) == {"taken": 1, "failures": 2, "failing": 0}
    assert SnapshotTaken(3, 0) in system.call("flurm_consensus", "told")


def snapshot_metrics(system):
    """Return the snapshot values of /metrics, by short name."""
    names = {
        "flurm_storage_snapshots": "taken",
        "flurm_storage_snapshot_failures": "failures",
        "flurm_storage_snapshot_failing": "failing",
    }
    return {
        names[metric.name]: metric.samples[0].value
        for metric in _storage_metrics(system.env.published)
        if metric.name in names
    }
