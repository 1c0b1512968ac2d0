"""SlurmctldPrimaryOnProg and SlurmctldPrimaryOffProg run on the host that gains or loses leadership."""

import time

import pytest

from flurm.config import Config
from flurm.controller.failure_tracker import FailureTracker
from flurm.controller.ha.membership import Membership
from flurm.controller.scripts import primary
from tests.support.controller.three_controllers import NAMES, ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


class FakeHost:
    """A pair of on/off scripts that log each start, block while "held" exists and fail if "fails" exists."""

    def __init__(self, directory):
        self.directory = directory
        for name in ("on", "off"):
            (directory / name).write_text(
                f"#!/bin/sh\ncd {directory}; echo {name} >> told; while [ -e held ]; do sleep .01; done\n"
                "[ ! -e fails ] || { echo no such device; exit 2; }\n"
            )
            (directory / name).chmod(0o755)

    def runs(self):
        """Return the names of the scripts started so far, in order."""
        return (self.directory / "told").read_text().split() if (self.directory / "told").exists() else []


@pytest.fixture
def host(tmp_path):
    return FakeHost(tmp_path)


def make_programs(host, failures=None):
    config = Config(primary_on_prog=str(host.directory / "on"), primary_off_prog=str(host.directory / "off"))
    return primary.PrimaryPrograms(lambda: config, failures or FailureTracker(time.monotonic))


def test_programs_run_serially_and_intermediate_changes_are_skipped(host):
    programs = make_programs(host)
    (host.directory / "held").touch()
    programs.set_role(is_leader=True)
    wait_until(lambda: host.runs() == ["on"])
    for is_leader in (False, True, False, True, False):
        programs.set_role(is_leader=is_leader)
    assert host.runs() == ["on"]
    (host.directory / "held").unlink()
    programs.close()
    assert host.runs() == ["on", "off"]


def test_failure_is_reported_and_does_not_block_later_programs(host):
    programs = make_programs(host, failures := FailureTracker(time.monotonic))
    (host.directory / "fails").touch()
    programs.set_role(is_leader=True)
    wait_until(failures.current_problems)
    assert failures.current_problems() == {
        primary.ACTIVITY: f"{host.directory}/on exited with status 2: no such device"
    }
    programs.close()
    assert host.runs() == ["on", "off"]


def test_thread_creation_failure_does_not_block_later_programs(host, monkeypatch):
    def no_thread(*_):
        raise RuntimeError("can't start new thread")

    programs = make_programs(host, failures := FailureTracker(time.monotonic))
    with monkeypatch.context() as patch:
        patch.setattr(primary, "run_site_program", no_thread)
        programs.set_role(is_leader=True)
        wait_until(failures.current_problems)
    programs.close()
    assert host.runs() == ["off"]


def test_hanging_program_does_not_block_shutdown(host, monkeypatch):
    monkeypatch.setattr(primary, "SHUTDOWN_TIMEOUT_S", 0.05)
    programs = make_programs(host)
    (host.directory / "held").touch()
    programs.set_role(is_leader=True)
    wait_until(host.runs)
    programs.close()
    assert host.runs() == ["on"]
    (host.directory / "held").unlink()
    wait_until(lambda: host.runs() == ["on", "off"])


@thorough_only
def test_each_controller_runs_program_for_its_role(tmp_path, monkeypatch):
    runs = {name: [] for name in NAMES}
    monkeypatch.setattr(
        primary.PrimaryPrograms, "_run", lambda programs, path: runs[programs._config().member_name].append(path)
    )
    (site := tmp_path / "slurm.conf").write_text(
        "ClusterName=three\nSlurmctldHost=c1\nNodeName=n1\nPartitionName=all Nodes=n1\n"
        "SlurmctldPrimaryOnProg=/on\nSlurmctldPrimaryOffProg=/off\n"
    )

    def last_runs():
        return [runs[name][-1:] for name in NAMES]

    with ThreeControllers(tmp_path, slurm_conf=str(site)) as three:
        wait_until(lambda: last_runs() == [["/on"], ["/off"], ["/off"]])
        assert [paths[0] for paths in runs.values()] == ["/off"] * 3
        Membership(three.controllers["c2"].system).take_over()
        wait_until(lambda: last_runs() == [["/off"], ["/on"], ["/off"]])
    assert last_runs() == [["/off"]] * 3
