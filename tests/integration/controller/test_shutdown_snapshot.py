"""A controller takes a snapshot when it stops and before it changes release, so that the log is not replayed."""

import contextlib

import pytest

from flurm.console.releases import Releases
from flurm.controller import messages as m
from flurm.core.commands import CloseQueue
from flurm.otp.upgrade import UpgradeError
from flurm.storage.errors import StorageFullError
from flurm.storage.layout import Store
from flurm.storage.state import load_latest_state
from tests.support.controller.in_process import running_controller


def change_state(controller):
    controller.system.call("flurm_job_manager", m.Request(CloseQueue(0, "changed", now_s=1)))
    return controller.system.env.published.cluster_index


def test_clean_stop_leaves_nothing_to_replay(tmp_path):
    with running_controller(tmp_path) as controller:
        change_state(controller)
    with contextlib.closing(Store(tmp_path / "state")) as store:
        assert store.snapshot.index == controller.system.env.published.cluster_index
        assert load_latest_state(store).cluster.closed == "changed"


def test_failed_snapshot_neither_prevents_the_stop_nor_loses_state(tmp_path, monkeypatch):
    def fail(*_):
        raise StorageFullError("the disk is full")

    with running_controller(tmp_path) as controller:
        change_state(controller)
        monkeypatch.setattr(controller.store.snapshots, "write", fail)
    with contextlib.closing(Store(tmp_path / "state")) as store:
        assert (store.snapshot, load_latest_state(store).cluster.closed) == (None, "changed")


@pytest.mark.parametrize("change", [lambda releases: releases.upgrade("missing"), Releases.rollback])
def test_snapshot_precedes_any_attempt_to_change_release(tmp_path, change):
    with running_controller(tmp_path) as controller:
        index = change_state(controller)
        with pytest.raises(UpgradeError):
            change(Releases(controller.system))
        assert controller.store.snapshots.newest_index() >= index
