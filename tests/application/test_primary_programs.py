"""SlurmctldPrimaryOnProg and SlurmctldPrimaryOffProg run on the host whose controller takes or loses the lead."""

import time

import pytest

from actors.failures import Failures
from actors.net.members import Members
from actors.programs import primary
from flurm.config import Config
from tests.application.controllers import until
from tests.application.three import NAMES, Three
from tests.thorough import thorough_only


class Host:
    """Its programs write down that they have begun, wait while they are held, and fail where they are to."""

    def __init__(self, place):
        self.place = place
        for word in ("on", "off"):
            (place / word).write_text(
                f"#!/bin/sh\ncd {place}; echo {word} >> told; while [ -e held ]; do sleep .01; done\n"
                "[ ! -e fails ] || { echo no such device; exit 2; }\n"
            )
            (place / word).chmod(0o755)

    def told(self):
        return (self.place / "told").read_text().split() if (self.place / "told").exists() else []


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


def programs_of(host, failures=None):
    config = Config(primary_on_prog=str(host.place / "on"), primary_off_prog=str(host.place / "off"))
    return primary.PrimaryPrograms(lambda: config, failures or Failures(time.monotonic))


def test_one_runs_at_a_time_and_what_has_changed_back_meanwhile_is_not_told(host):
    programs = programs_of(host)
    (host.place / "held").touch()
    programs.tell(leads=True)
    until(lambda: host.told() == ["on"])
    for leads in (False, True, False, True, False):
        programs.tell(leads=leads)
    assert host.told() == ["on"]
    (host.place / "held").unlink()
    programs.close()
    assert host.told() == ["on", "off"]


def test_a_failure_is_shown_and_keeps_no_later_program_from_running(host):
    programs = programs_of(host, failures := Failures(time.monotonic))
    (host.place / "fails").touch()
    programs.tell(leads=True)
    until(failures.lasting)
    assert failures.lasting() == {primary.WORK: f"{host.place}/on exited with status 2: no such device"}
    programs.close()
    assert host.told() == ["on", "off"]


def test_one_for_which_there_is_no_thread_keeps_no_later_program_from_running(host, monkeypatch):
    def no_thread(*_):
        raise RuntimeError("can't start new thread")

    programs = programs_of(host, failures := Failures(time.monotonic))
    with monkeypatch.context() as short:
        short.setattr(primary, "run_one", no_thread)
        programs.tell(leads=True)
        until(failures.lasting)
    programs.close()
    assert host.told() == ["off"]


def test_one_that_hangs_keeps_no_controller_from_ending(host, monkeypatch):
    monkeypatch.setattr(primary, "LEAVING_S", 0.05)
    programs = programs_of(host)
    (host.place / "held").touch()
    programs.tell(leads=True)
    until(host.told)
    programs.close()
    assert host.told() == ["on"]
    (host.place / "held").unlink()
    until(lambda: host.told() == ["on", "off"])


@thorough_only
def test_each_of_three_hosts_hears_of_its_own_role(tmp_path, monkeypatch):
    told = {name: [] for name in NAMES}
    monkeypatch.setattr(primary.PrimaryPrograms, "_run", lambda its, path: told[its._config().member_name].append(path))
    (site := tmp_path / "slurm.conf").write_text(
        "ClusterName=three\nSlurmctldHost=c1\nNodeName=n1\nPartitionName=all Nodes=n1\n"
        "SlurmctldPrimaryOnProg=/on\nSlurmctldPrimaryOffProg=/off\n"
    )

    def last_told():
        return [told[name][-1:] for name in NAMES]

    with Three(tmp_path, slurm_conf=str(site)) as three:
        until(lambda: last_told() == [["/on"], ["/off"], ["/off"]])
        assert [paths[0] for paths in told.values()] == ["/off"] * 3
        Members(three.controllers["c2"].system).take_over()
        until(lambda: last_told() == [["/off"], ["/on"], ["/off"]])
    assert last_told() == [["/off"]] * 3
