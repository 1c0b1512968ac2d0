"""Checkpoints: when one is due, and that the last one stays whatever goes wrong with the next."""

from __future__ import annotations

import shutil
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from actors.checkpoints import Checkpoints, Contents, Pace
from flurm.core.effects import Done
from flurm.core.records.cluster import Cluster
from flurm.storage import backup
from flurm.storage.layout import Store
from tests.core.world import World
from tests.surroundings import surroundings


def test_the_first_is_due_one_interval_after_the_start():
    pace = Pace(now_s=100)
    assert [pace.is_due(now_s, interval_s=60) for now_s in (100, 159, 160)] == [False, False, True]


def test_a_changed_interval_counts_at_once():
    pace = Pace(now_s=0)
    assert [pace.is_due(20, interval_s) for interval_s in (60, 10)] == [False, True]


def test_they_take_about_a_hundredth_of_the_time_at_most():
    pace = Pace(now_s=0)
    pace.ended(begun_s=60, now_s=62.3)
    assert [pace.is_due(60 + after_s, interval_s=60) for after_s in (229, 231)] == [False, True]


def test_one_that_has_waited_an_hour_for_its_disk_puts_the_next_off_for_minutes():
    pace = Pace(now_s=0)
    pace.ended(begun_s=0, now_s=3600)
    assert pace.is_due(3600 + 900, interval_s=60)


def test_heartbeats_are_nothing_new_and_everything_else_is():
    world = World()
    contents = Contents(world.cluster)
    heard = world.cluster.with_(version=99, answers=world.cluster.answers.set("a", Done()), answers_given=1)
    assert contents.are_of(heard)
    assert not contents.are_of(heard.with_(next_job_id=77))
    world.submit(hold=True)
    assert not contents.are_of(world.cluster)


class Controller:
    """As much of one as writes checkpoints, each 60 s by a clock that is set by hand."""

    def __init__(self, directory):
        self.world, self.now_s, self.begun = World(), 0.0, []
        self.store = Store(directory / "state")
        config = SimpleNamespace(
            checkpoint_dir=str(directory / "kept"),
            checkpoint_interval=60_000,
            controller_name="ctl1",
            cluster_name="linux",
        )
        clock = SimpleNamespace(monotonic=lambda: self.now_s)
        self.env = surroundings(config=config, store=self.store, clock=clock)
        self.checkpoints = Checkpoints(self.env)

    def submit(self):
        self.world.submit(hold=True)
        self.env.published.cluster, self.env.published.cluster_index = self.world.cluster, len(self.world.log)

    def look(self, seconds_later=60.0):
        """Have it look whether one is due; returns how many were begun."""
        self.now_s += seconds_later
        self.begun.clear()
        self.checkpoints.look(lambda function, purpose: self.begun.append(function))
        return len(self.begun)

    def pass_interval(self):
        """Let a minute pass, and finish what is begun then."""
        assert self.look() == 1
        self.begun[0]()


@pytest.fixture
def controller(tmp_path):
    controller = Controller(tmp_path)
    controller.submit()
    yield controller
    controller.store.close()


def test_the_newest_state_takes_the_place_of_the_one_before(controller):
    controller.pass_interval()
    controller.submit()
    controller.pass_interval()
    assert [each.name for each in controller.checkpoints.file.parent.iterdir()] == ["ctl1.tar.gz"]
    assert backup.check(controller.checkpoints.file).jobs == 2
    assert controller.env.published.checkpoints.taken == 2


def test_there_is_none_where_nothing_has_changed_since(controller):
    controller.pass_interval()
    assert controller.look(seconds_later=1000) == 0


def test_there_is_none_of_a_cluster_that_has_only_begun(controller):
    controller.env.published.cluster = Cluster()
    assert controller.look(seconds_later=1000) == 0


def test_two_are_never_written_at_a_time(controller):
    assert controller.look() == 1
    controller.submit()
    assert controller.look() == 0


def test_the_last_one_stays_and_a_fault_is_told_once_until_it_is_over(controller, monkeypatch):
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
    assert [each["event"] for each in logs] == [
        "checkpoint failed; this automatic backup of the cluster state was not written",
        "checkpoint writes are succeeding again",
    ]
    assert controller.env.published.checkpoints.failure is None
    assert backup.check(controller.checkpoints.file).jobs == 2


def test_a_directory_that_cannot_be_made_is_told_and_nothing_else(controller, tmp_path):
    (tmp_path / "kept").touch()
    controller.pass_interval()
    assert str(tmp_path / "kept") in controller.env.published.checkpoints.failure


def test_what_a_controller_left_half_written_goes_and_what_others_have_there_stays(controller, tmp_path):
    (tmp_path / "kept").mkdir()
    for name in ("ctl1.tar.gz.7-0.tmp", "ctl2.tar.gz.7-0.tmp", "mine.tmp"):
        (tmp_path / "kept" / name).touch()
    controller.pass_interval()
    left = {each.name for each in (tmp_path / "kept").iterdir()}
    assert left == {"ctl1.tar.gz", "ctl2.tar.gz.7-0.tmp", "mine.tmp"}


def test_a_checkpoint_of_a_later_state_is_kept_under_another_name(controller):
    controller.submit()
    controller.pass_interval()
    later = controller.env.published.cluster_index
    controller.world = World()
    controller.submit()
    controller.pass_interval()
    file = controller.checkpoints.file
    assert [backup.check(each).jobs for each in (file, file.with_name(f"ctl1-{later}.tar.gz"))] == [1, 2]
