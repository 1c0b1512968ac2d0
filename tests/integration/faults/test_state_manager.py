"""Restarts of the state manager and the consensus actor while commands are being committed."""

import threading
import time

import pytest

from actors.consensus import MAX_BATCH_PROPOSALS
from flurm.config import Config
from flurm.controller import messages as m
from flurm.core.commands import WakeJobs
from flurm.otp import REST_FOR_ONE, Child, Supervisor, System, debug
from flurm.otp.errors import Crash
from flurm.storage.layout import Store
from tests.support.controller_environment import make_controller_env

SPEC = Supervisor(
    strategy=REST_FOR_ONE,
    intensity=1000,
    children=(
        Child("flurm_consensus", "actors.consensus:Consensus"),
        Child("flurm_state_manager", "actors.state_manager:StateManager"),
    ),
)


class CoreActors:
    """The consensus and state manager actors on real storage, with a thread that can keep proposing commands."""

    def __init__(self, directory) -> None:
        self.store = Store(directory)
        config = Config(controller_name="a", raft_snapshot_interval=50)
        self.system = System(make_controller_env(config=config, store=self.store, peers=None))
        self.crashes: list[str] = []
        self.published: list[int] = []
        self.system.observers.append(self._observe)
        self.system.start(SPEC, "core")
        self._stop = threading.Event()
        self._proposer = threading.Thread(target=self._propose)

    def start_proposing(self) -> None:
        self._proposer.start()

    def stop_proposing(self) -> None:
        self._stop.set()
        if self._proposer.is_alive():
            self._proposer.join()

    def _observe(self, event) -> None:
        """Record crashes, except those of an actor that lost the consensus process while starting."""
        expected_kinds = ("NoProcess", "ProcessDown")
        if event.kind == "exited" and isinstance(event.reason, Crash) and event.reason.kind not in expected_kinds:
            self.crashes.append(str(event.reason))

    def _propose(self) -> None:
        while not self._stop.wait(0.0005):
            self.system.cast("flurm_consensus", m.propose(WakeJobs(now_s=1)))
            self.published.append(self.system.env.published.cluster_index)

    def wait_for_progress(self) -> None:
        """Wait until another log entry has been applied."""
        before = self.system.env.published.cluster_index
        self.wait_until(lambda: self.system.env.published.cluster_index > before)

    def wait_until(self, condition) -> None:
        deadline_s = time.monotonic() + 20
        while not condition():
            assert time.monotonic() < deadline_s, self.crashes
            time.sleep(0.001)

    def close(self) -> None:
        self.stop_proposing()
        self.system.stop()
        self.store.close()


@pytest.mark.parametrize(
    ("count", "batches"), [(1, [1]), (20, [20]), (MAX_BATCH_PROPOSALS + 5, [MAX_BATCH_PROPOSALS, 5])]
)
def test_proposals_that_wait_together_share_an_append(tmp_path, monkeypatch, count, batches):
    core = CoreActors(tmp_path)
    try:
        published, (_, newest_version) = core.system.env.published, core.system.env.machine_versions()
        # The switch to the newest version is the last entry that Raft appends by itself. The log is then idle.
        core.wait_until(lambda: published.cluster.machine_version == newest_version)
        last_index = core.system.call("flurm_consensus", "status").last_index
        appends, submit = [], published.log_writer.submit
        monkeypatch.setattr(published.log_writer, "submit", lambda work: (appends.append(work), submit(work)))
        core.system._timers.stop()  # A Raft tick would end the batch.
        core.system._timers._thread.join()
        debug.suspend(core.system, "flurm_consensus")
        for _ in range(count):
            core.system.cast("flurm_consensus", m.propose(WakeJobs(now_s=1)))
        debug.resume(core.system, "flurm_consensus")
        core.wait_until(lambda: published.cluster_index == last_index + count)
    finally:
        core.close()
    assert [len(append.entries) for append in appends] == batches


@pytest.mark.parametrize("victim", ["flurm_state_manager", "flurm_consensus"])
def test_restarts_never_skip_repeat_or_rewind_entries(tmp_path, victim):
    core = CoreActors(tmp_path)
    try:
        core.start_proposing()
        for _ in range(20):
            core.wait_for_progress()
            core.system.kill(victim)
        core.wait_for_progress()
        core.stop_proposing()
        core.wait_until(
            lambda: core.system.env.published.cluster_index == core.system.env.published.consensus.last_index
        )
    finally:
        core.close()
    assert core.crashes == []
    assert core.published == sorted(core.published)
