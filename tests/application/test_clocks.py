"""Controllers compare their clocks."""

import time

import msgspec
import pytest

from actors.net.members import Members
from actors.published import Clocks
from flurm import application
from flurm.cli.doctor import clocks as doctor
from flurm.cli.doctor.place import Place
from flurm.cli.status import troubles
from flurm.config import load
from flurm.console.clocks import ClockWatch, compared
from flurm.console.fleet import About
from flurm.console.names import namespace
from flurm.core.records.enums import JobState
from flurm.environment import furnish
from tests.application.controllers import until
from tests.application.three import KEY, Three
from tests.thorough import thorough_only


class Clock:
    """One that is `off_s` ahead."""

    monotonic, sleep = time.monotonic, time.sleep

    def __init__(self, off_s=0):
        self.off_s = off_s

    def time(self):
        return time.time() + self.off_s


def give(monkeypatch, name, clock):
    def furnished(system, config, *more, **named):
        return furnish(system, config, *more, **named, clock=clock if config.member_name == name else time)

    monkeypatch.setattr(application, "furnish", furnished)


@pytest.mark.parametrize(
    ("ahead_s", "said", "own_s"),
    [
        ({"c1": 0, "c2": 3, "c3": -1}, "", 0),
        ({"c1": 0, "c2": 200, "c3": 1}, "the clock of c2 is 200 s ahead of that of c1, c3", 0),
        ({"c1": 0, "c2": -200, "c3": -200}, "the clock of c1 is 200 s ahead of that of c2, c3", 200),
        ({"c1": 0, "c2": 200, "c3": 200}, "the clock of c1 is 200 s behind that of c2, c3", 0),
        ({"c1": 0, "c2": -200}, "the clock of c2 is 200 s behind that of c1", 0),
        ({"c1": 0}, "", 0),
    ],
)
def test_who_differs_from_most_is_named(ahead_s, said, own_s):
    found = compared(ahead_s, "c1")
    assert (found.warning.partition(":")[0], found.ahead_s) == (said, own_s)


def test_a_member_that_is_away_is_a_witness_and_is_not_blamed():
    assert compared({"c1": 0, "c2": -200, "c3": -200}, "c1", away={"c3"}).ahead_s == 200
    assert compared({"c1": 0, "c2": 0, "c3": -200}, "c1", away={"c3"}).warning == ""


def test_controllers_with_and_without_a_time_understand_each_other():
    earlier = msgspec.defstruct("About", ["release", "oldest", "newest", "in_force", "applied_index"])
    old, new = earlier("1", 1, 1, 1, 9), About("1", 1, 1, 1, 9, time_s=5.0)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(new), type=earlier) == old
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(old), type=About).time_s is None


@thorough_only
def test_a_follower_that_is_ahead_is_named_everywhere(tmp_path, monkeypatch):
    give(monkeypatch, "c2", Clock(200))
    with Three(tmp_path) as cluster:
        systems = {name: each.system for name, each in cluster.controllers.items()}
        place = Place(cluster.controllers["c1"].config_path)
        (found,) = (each for each in doctor.check(place) if "NTP" not in each.text and "keeps" not in each.text)
        assert f"the clock of {cluster.hosts['c2']}:" in found.text
        for system in systems.values():
            until(lambda: "clocks" in dict(troubles(system.call("flurm_health_checker", "health", 9))))  # noqa: B023
            assert "the clock of c2 is 200 s ahead" in namespace(system)["consensus"].cluster_status()["warning"]
        assert [each.env.published.clocks.ahead_s for each in systems.values()] == [0, 200, 0]


@pytest.mark.parametrize(("set_by_s", "ahead_s"), [(0, 30), (0.9, 30), (200, 230), (-200, 30)])
def test_a_clock_that_was_set_forward_since_the_comparison_is_that_much_ahead(set_by_s, ahead_s):
    assert Clocks(ahead_s=30, origin_s=1000.0).ahead_by_now_s(1000.0 + set_by_s) == ahead_s


def test_a_clock_that_was_never_compared_is_not_ahead():
    assert Clocks().ahead_by_now_s(1000.0) == 0


@thorough_only
@pytest.mark.parametrize("off_s", [-200, 200])
def test_a_leader_whose_clock_is_off_hands_over(tmp_path, monkeypatch, off_s):
    give(monkeypatch, "c2", Clock(off_s))
    with Three(tmp_path) as cluster:
        systems = {name: each.system for name, each in cluster.controllers.items()}
        until(
            lambda: cluster.leader("c2") == "c2" or any(Members(each).hand_over(5, "c2") for each in systems.values())
        )
        until(lambda: {cluster.leader(name) for name in systems} in ({"c1"}, {"c3"}))


@thorough_only
def test_leadership_comes_to_rest_where_one_has_another_time_and_one_another_key(tmp_path, monkeypatch):
    ahead = Clock()
    give(monkeypatch, "c1", ahead)
    cluster, key = Three(tmp_path, raft_election_timeout=[1000, 2000]), tmp_path / "other.key"
    key.touch(0o600)
    key.write_bytes(KEY[::-1])
    path = cluster.controllers["c2"].config_path
    path.write_text(path.read_text().replace("/munge.key", "/other.key"))
    cluster.controllers["c2"] = application.Application(load(path), path)
    with cluster:
        ahead.off_s = 200
        until(lambda: cluster.leader("c3") == "c3", 30)


@thorough_only
def test_a_job_keeps_its_time_when_the_clock_is_set_forward_between_two_comparisons(tmp_path, monkeypatch):
    with Three(tmp_path) as cluster:
        system = cluster.controllers["c1"].system
        published = system.env.published
        until(lambda: published.clocks.origin_s)
        monkeypatch.setattr(ClockWatch, "look", lambda _: None)
        client, now_s = cluster.client("c1"), int(time.time())
        job, over = (client.submit("true", priority=0, time_limit=1, deadline=now_s + each) for each in (160, 66))
        monkeypatch.setattr(system, "now_s", Clock(200).time)
        until(lambda: published.cluster.jobs[over].state is JobState.DEADLINE, 30)
        assert published.cluster.jobs[job].state is JobState.PENDING
