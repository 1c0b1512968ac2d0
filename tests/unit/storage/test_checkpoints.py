"""Tests of when checkpoints are due, and that a failed checkpoint leaves the previous one intact."""

import shutil
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from flurm.controller.checkpoints import CheckpointedState, CheckpointSchedule, CheckpointWriter
from flurm.controller.failure_tracker import STALL_THRESHOLD_S, FailureTracker
from flurm.core.effects import Done
from flurm.core.records.cluster import Cluster
from flurm.storage import backup
from flurm.storage.layout import Store
from flurm.util import throttle
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import World


def test_first_checkpoint_is_due_one_interval_after_start():
    schedule = CheckpointSchedule(now_s=100)
    assert [schedule.is_due(now_s, interval_s=60) for now_s in (100, 159, 160)] == [False, False, True]


def test_changed_interval_applies_immediately():
    schedule = CheckpointSchedule(now_s=0)
    assert [schedule.is_due(20, interval_s) for interval_s in (60, 10)] == [False, True]


def test_checkpoints_use_at_most_one_percent_of_time():
    schedule = CheckpointSchedule(now_s=0)
    schedule.record_attempt(started_s=60, now_s=62.3)
    assert [schedule.is_due(60 + after_s, interval_s=60) for after_s in (229, 231)] == [False, True]


def test_delay_after_very_slow_checkpoint_is_capped():
    schedule = CheckpointSchedule(now_s=0)
    schedule.record_attempt(started_s=0, now_s=3600)
    assert schedule.is_due(3600 + 900, interval_s=60)


def test_heartbeats_do_not_count_as_state_change():
    world = World()
    contents = CheckpointedState(world.cluster)
    after_heartbeat = world.cluster.with_(version=99, replies=world.cluster.replies.set("a", Done()), reply_count=1)
    assert contents.matches(after_heartbeat)
    assert not contents.matches(after_heartbeat.with_(next_job_id=77))
    world.submit(hold=True)
    assert not contents.matches(world.cluster)


class CheckpointHarness:
    """The part of a controller that writes checkpoints, every 60 s on a manually advanced clock."""

    def __init__(self, directory):
        self.world, self.now_s, self.started_writes = World(), 0.0, []
        self.store = Store(directory / "state")
        config = SimpleNamespace(
            checkpoint_dir=str(directory / "kept"),
            checkpoint_interval=60_000,
            controller_name="ctl1",
            cluster_name="linux",
        )
        clock = SimpleNamespace(monotonic=lambda: self.now_s)
        self.env = make_controller_env(config=config, store=self.store, clock=clock)
        self.checkpoints = CheckpointWriter(self.env)

    def submit(self):
        """Submit a held job and publish the new state."""
        self.world.submit(hold=True)
        self.env.published.cluster, self.env.published.cluster_index = self.world.cluster, len(self.world.log)

    def advance(self, seconds_later=60.0):
        """Advance the clock, check whether a checkpoint is due, and return the number started."""
        self.now_s += seconds_later
        self.started_writes.clear()
        self.checkpoints.start_if_due(lambda function, purpose: self.started_writes.append(function))
        return len(self.started_writes)

    def pass_interval(self):
        """Advance the clock by one interval and complete the checkpoint that this starts."""
        assert self.advance() == 1
        self.started_writes[0]()


@pytest.fixture
def controller(tmp_path):
    controller = CheckpointHarness(tmp_path)
    controller.submit()
    yield controller
    controller.store.close()


def test_new_checkpoint_replaces_previous_one(controller):
    controller.pass_interval()
    controller.submit()
    controller.pass_interval()
    assert [path.name for path in controller.checkpoints.file.parent.iterdir()] == ["ctl1.tar.gz"]
    assert backup.check(controller.checkpoints.file).jobs == 2
    assert controller.env.published.checkpoints.taken == 2


def test_no_checkpoint_without_state_change(controller):
    controller.pass_interval()
    assert controller.advance(seconds_later=1000) == 0


def test_no_checkpoint_of_empty_cluster(controller):
    controller.env.published.cluster = Cluster()
    assert controller.advance(seconds_later=1000) == 0


def test_checkpoints_do_not_overlap(controller):
    assert controller.advance() == 1
    controller.submit()
    assert controller.advance() == 0


def test_failure_keeps_last_checkpoint_and_is_logged_once(controller, monkeypatch):
    controller.pass_interval()
    controller.submit()
    full = SimpleNamespace(free=1024)
    with capture_logs() as logs:
        with monkeypatch.context() as patched:
            patched.setattr(shutil, "disk_usage", lambda path: full)
            controller.pass_interval()
            controller.pass_interval()
        assert backup.check(controller.checkpoints.file).jobs == 1
        assert "not enough free disk space" in controller.env.published.checkpoints.failure
        controller.pass_interval()
    assert [entry["event"] for entry in logs] == [
        "checkpoint failed; this automatic backup of the cluster state was not written",
        "checkpoint writes are succeeding again",
    ]
    assert controller.env.published.checkpoints.failure is None
    assert backup.check(controller.checkpoints.file).jobs == 2


def test_uncreatable_directory_is_reported_without_raising(controller, tmp_path):
    (tmp_path / "kept").touch()
    controller.pass_interval()
    assert str(tmp_path / "kept") in controller.env.published.checkpoints.failure


def test_only_own_leftover_temp_files_are_removed(controller, tmp_path):
    (tmp_path / "kept").mkdir()
    for name in ("ctl1.tar.gz.7-0.tmp", "ctl2.tar.gz.7-0.tmp", "mine.tmp"):
        (tmp_path / "kept" / name).touch()
    controller.pass_interval()
    remaining = {path.name for path in (tmp_path / "kept").iterdir()}
    assert remaining == {"ctl1.tar.gz", "ctl2.tar.gz.7-0.tmp", "mine.tmp"}


def test_a_checkpoint_of_a_later_state_is_kept_under_another_name(controller):
    controller.submit()
    controller.pass_interval()
    later = controller.env.published.cluster_index
    controller.world = World()
    controller.submit()
    controller.pass_interval()
    file = controller.checkpoints.file
    assert [backup.check(path).jobs for path in (file, file.with_name(f"ctl1-{later}.tar.gz"))] == [1, 2]


def test_slow_checkpoint_is_stalled_only_while_it_makes_no_progress(tmp_path, monkeypatch):
    harness, stalled = CheckpointHarness(tmp_path), []
    failures = harness.env.failures = FailureTracker(lambda: harness.now_s)

    def write_slowly(writer, file):
        harness.now_s += STALL_THRESHOLD_S
        stalled.append(list(failures.stalled_tasks()))
        throttle.yield_cpu()
        stalled.append(list(failures.stalled_tasks()))

    monkeypatch.setattr(throttle, "SLICE_S", 0)
    monkeypatch.setattr(CheckpointWriter, "_write", write_slowly)
    harness.submit()
    harness.pass_interval()
    harness.store.close()
    assert stalled == [["checkpoints"], []]


def test_throttling_pauses_do_not_delay_the_next_checkpoint(controller, monkeypatch):
    def pass_time(duration_s):
        controller.now_s += duration_s

    def work_for_half_a_second(writer, file):
        for _ in range(50):
            pass_time(0.01)
            throttle.yield_cpu()

    clock = controller.env.clock.monotonic
    monkeypatch.setattr(throttle, "time", SimpleNamespace(monotonic=clock, thread_time=clock, sleep=pass_time))
    monkeypatch.setattr(throttle, "_pace", throttle._SharedPace())
    monkeypatch.setattr(CheckpointWriter, "_write", work_for_half_a_second)
    controller.pass_interval()
    assert controller.env.published.checkpoints.took_s == pytest.approx(1.5)
    assert controller.advance(60) == 1
