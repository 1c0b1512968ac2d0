"""What `apply` does changes at one entry of the log, the same for whoever applies it and whenever."""

from __future__ import annotations

import typing

import msgspec
import pytest

from flurm.core import commands as c
from flurm.core import machine, snapshot
from flurm.core.apply import RULES, apply
from flurm.core.jobs import submission
from flurm.core.outcome import Outcome
from tests.core.world import World

NEXT = machine.supported()[1] + 1


def test_every_command_has_a_rule():
    assert set(RULES) == set(typing.get_args(c.AnyCommand))


def submit_nicely(cluster, command):
    """A made-up next version: every job is submitted with a nice value."""
    return submission.submit(cluster, msgspec.structs.replace(command, spec=command.spec.with_(nice=7)))


def close_the_queue(cluster):
    return cluster.with_(closed="migrated")


@pytest.fixture
def next_version(monkeypatch):
    monkeypatch.setitem(machine.VERSIONS, NEXT, machine.Version({c.SubmitJob: submit_nicely}))


def nice(world):
    return [world.cluster.jobs[job_id].spec.nice for job_id in sorted(world.cluster.jobs)]


@pytest.mark.usefixtures("next_version")
def test_a_new_rule_counts_from_the_switch_on_and_never_before():
    world = World()
    world.submit()
    world.cluster = machine.switch(world.cluster, NEXT)
    world.submit()
    world.submit()
    assert nice(world) == [0, 7, 7]


@pytest.mark.usefixtures("next_version")
def test_a_log_with_the_switch_in_its_middle_gives_the_same_state_each_time_and_from_a_snapshot():
    world = World()
    begun = world.cluster
    at = len(world.log)
    world.submit()
    snapshotted = snapshot.dump(machine.switch(world.cluster, NEXT))
    world.cluster = machine.switch(world.cluster, NEXT)
    world.submit()
    world.schedule()
    first, *rest = world.log[at:]

    again = machine.switch(apply(begun, c.decode(c.encode(first))).cluster, NEXT)
    restored = snapshot.load(snapshotted)
    for command in rest:
        again = apply(again, c.decode(c.encode(command))).cluster
        restored = apply(restored, c.decode(c.encode(command))).cluster
    assert snapshot.dump(again) == snapshot.dump(restored) == snapshot.dump(world.cluster)
    assert again.machine_version == NEXT


def test_a_rule_of_an_earlier_version_counts_until_a_later_one_replaces_it(monkeypatch):
    monkeypatch.setitem(machine.VERSIONS, NEXT, machine.Version({c.SubmitJob: submit_nicely}))
    monkeypatch.setitem(machine.VERSIONS, NEXT + 1, machine.Version({c.Wake: lambda cluster, _: Outcome(cluster)}))
    world = World()
    world.cluster = machine.switch(world.cluster, NEXT + 1)
    world.submit()
    assert nice(world) == [7]


def test_a_switch_turns_the_state_over_through_every_version_between(monkeypatch):
    monkeypatch.setitem(machine.VERSIONS, NEXT, machine.Version(migrate=close_the_queue))
    monkeypatch.setitem(
        machine.VERSIONS, NEXT + 1, machine.Version(migrate=lambda cluster: cluster.with_(fingerprint="4"))
    )
    after = machine.switch(World().cluster, NEXT + 1)
    assert (after.closed, after.fingerprint) == ("migrated", "4")


@pytest.mark.usefixtures("next_version")
def test_a_second_switch_to_the_same_version_changes_nothing():
    once = machine.switch(World().cluster, NEXT)
    assert machine.switch(once, NEXT) is once
    assert machine.switch(once, NEXT - 1) is once


def test_a_version_that_this_release_does_not_know_is_refused_and_named():
    with pytest.raises(
        machine.Unsupported,
        match=f"at version {NEXT}, but this release supports only versions 1 to {NEXT - 1}: run the newer",
    ):
        machine.switch(World().cluster, NEXT)
    with pytest.raises(
        machine.Unsupported,
        match="at version 1, but this release supports only versions 2 to 3: run an intermediate release",
    ):
        machine.check(1, (2, 3))


def test_a_snapshot_of_an_unknown_version_is_refused_before_anything_else_of_it_is_looked_at():
    magic, first, *_ = snapshot.parts(World().cluster)
    table, fields = msgspec.msgpack.decode(first[4:])
    strange = fields | {"machine_version": 9, "settings": "quite another thing"}
    body = msgspec.msgpack.encode([table, strange])
    with pytest.raises(machine.Unsupported, match="at version 9"):
        snapshot.load(magic + len(body).to_bytes(4, "big") + body)


@pytest.mark.parametrize(
    ("command", "named"),
    [
        ({"type": "Teleport", "now_s": 1}, "Teleport"),
        ({"type": "Wake", "now_s": 1, "gently": True}, "gently"),
        ({"type": "SubmitJob", "now_s": 1, "spec": {"name": "a", "colour": "red"}}, "colour"),
    ],
)
def test_a_command_of_a_newer_release_is_refused_by_name(command, named):
    with pytest.raises(machine.Unsupported, match=named):
        c.decode(msgspec.msgpack.encode(command))


def test_versions_are_numbered_without_gaps():
    oldest, newest = machine.supported()
    assert sorted(machine.VERSIONS) == list(range(oldest, newest + 1))


def test_a_log_of_version_1_gives_what_it_gave():
    """Then a job that had failed was forgotten, with it that others depended on its success, and they ran."""
    for version, starts in ((1, [2]), (2, [])):
        world = World()
        world.cluster = world.cluster.with_(machine_version=version)
        failed = world.start()
        world.submit(dependency=f"afterok:{failed}")
        world.end(failed, status=256)
        world.do(c.PurgeJobs(now_s=world.now_s + 1000, ids=(failed,)))
        world.kill(world.submit(hold=True))
        assert world.schedule() == starts
