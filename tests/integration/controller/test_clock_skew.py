"""Detection and handling of clock skew between controllers."""

import time

import pytest

from flurm.app import application
from flurm.cli.cluster.doctor import clocks as doctor
from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.status import list_problems
from flurm.config import load
from flurm.console.calls import build_namespace
from flurm.console.clock_skew import ClockSkewMonitor, assess_clock_skew
from flurm.controller.build_environment import attach_environment
from flurm.controller.ha.membership import Membership
from flurm.controller.published import ClockSkew
from flurm.core.records.enums import JobState
from tests.support.controller.three_controllers import KEY, ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


class SkewedClock:
    """A replacement for the `time` module whose wall clock is `offset_s` ahead."""

    monotonic, sleep = time.monotonic, time.sleep

    def __init__(self, offset_s=0):
        self.offset_s = offset_s

    def time(self):
        return time.time() + self.offset_s


def install_clock(monkeypatch, name, clock):
    """Make the controller `name` use `clock`."""

    def build_with_clock(system, config, *args, **kwargs):
        return attach_environment(system, config, *args, **kwargs, clock=clock if config.member_name == name else time)

    monkeypatch.setattr(application, "attach_environment", build_with_clock)


@pytest.mark.parametrize(
    ("ahead_s", "warning", "local_ahead_s"),
    [
        ({"c1": 0, "c2": 3, "c3": -1}, "", 0),
        ({"c1": 0, "c2": 200, "c3": 1}, "the clock of c2 is 200 s ahead of that of c1, c3", 0),
        ({"c1": 0, "c2": -200, "c3": -200}, "the clock of c1 is 200 s ahead of that of c2, c3", 200),
        ({"c1": 0, "c2": 200, "c3": 200}, "the clock of c1 is 200 s behind that of c2, c3", 0),
        ({"c1": 0, "c2": -200}, "the clock of c2 is 200 s behind that of c1", 0),
        ({"c1": 0}, "", 0),
    ],
)
def test_warning_names_controller_that_differs_from_majority(ahead_s, warning, local_ahead_s):
    result = assess_clock_skew(ahead_s, "c1")
    assert (result.warning.partition(":")[0], result.ahead_s) == (warning, local_ahead_s)


def test_unreachable_member_counts_for_majority_but_is_not_reported():
    assert assess_clock_skew({"c1": 0, "c2": -200, "c3": -200}, "c1", unreachable={"c3"}).ahead_s == 200
    assert assess_clock_skew({"c1": 0, "c2": 0, "c3": -200}, "c1", unreachable={"c3"}).warning == ""


@thorough_only
def test_follower_clock_skew_appears_in_doctor_health_and_status(tmp_path, monkeypatch):
    install_clock(monkeypatch, "c2", SkewedClock(200))
    with ThreeControllers(tmp_path) as cluster:
        systems = {name: item.system for name, item in cluster.controllers.items()}
        installation = DoctorContext(cluster.controllers["c1"].config_path)
        (finding,) = (
            item for item in doctor.check(installation) if "NTP" not in item.text and "keeps" not in item.text
        )
        assert f"the clock of {cluster.hosts['c2']}:" in finding.text
        for system in systems.values():
            wait_until(lambda: "clocks" in dict(list_problems(system.call("flurm_health_checker", "health", 9))))  # noqa: B023
            assert "the clock of c2 is 200 s ahead" in build_namespace(system)["consensus"].cluster_status()["warning"]
        assert [item.env.published.clocks.ahead_s for item in systems.values()] == [0, 200, 0]


@pytest.mark.parametrize(("step_s", "ahead_s"), [(0, 30), (0.9, 30), (200, 230), (-200, 30)])
def test_forward_clock_step_since_comparison_adds_to_skew(step_s, ahead_s):
    assert ClockSkew(ahead_s=30, origin_s=1000.0).current_ahead_s(1000.0 + step_s) == ahead_s


def test_skew_is_zero_before_first_comparison():
    assert ClockSkew().current_ahead_s(1000.0) == 0


@thorough_only
@pytest.mark.parametrize("offset_s", [-200, 200])
def test_leader_with_skewed_clock_transfers_leadership(tmp_path, monkeypatch, offset_s):
    install_clock(monkeypatch, "c2", SkewedClock(offset_s))
    with ThreeControllers(tmp_path) as cluster:
        systems = {name: member.system for name, member in cluster.controllers.items()}
        wait_until(
            lambda: (
                cluster.leader("c2") == "c2"
                or any(Membership(member).step_down(5, "c2") for member in systems.values())
            )
        )
        wait_until(lambda: {cluster.leader(name) for name in systems} in ({"c1"}, {"c3"}))


@thorough_only
def test_leadership_settles_on_member_with_correct_clock_and_key(tmp_path, monkeypatch):
    ahead = SkewedClock()
    install_clock(monkeypatch, "c1", ahead)
    cluster, key = ThreeControllers(tmp_path, raft_election_timeout=[1000, 2000]), tmp_path / "other.key"
    key.touch(0o600)
    key.write_bytes(KEY[::-1])
    path = cluster.controllers["c2"].config_path
    path.write_text(path.read_text().replace("/munge.key", "/other.key"))
    cluster.controllers["c2"] = application.Application(load(path), path)
    with cluster:
        ahead.offset_s = 200
        wait_until(lambda: cluster.leader("c3") == "c3", 30)


@thorough_only
def test_clock_step_between_comparisons_does_not_expire_job_early(tmp_path, monkeypatch):
    with ThreeControllers(tmp_path) as cluster:
        system = cluster.controllers["c1"].system
        published = system.env.published
        wait_until(lambda: published.clocks.origin_s)
        monkeypatch.setattr(ClockSkewMonitor, "tick", lambda _: None)
        client, now_s = cluster.client("c1"), int(time.time())
        job, expiring = (
            client.submit("true", priority=0, time_limit=1, deadline=now_s + delay_s) for delay_s in (160, 66)
        )
        monkeypatch.setattr(system, "now_s", SkewedClock(200).time)
        wait_until(lambda: published.cluster.jobs[expiring].state is JobState.DEADLINE, 30)
        assert published.cluster.jobs[job].state is JobState.PENDING
