"""A machine version takes effect at one log entry, identically on every replica and every replay."""

import typing

import msgspec
import pytest

from flurm.core import commands as c
from flurm.core import snapshot, versions
from flurm.core.apply import RULES, apply
from tests.support.core.machine_versions import add_version, give_jobs_nice_from
from tests.support.core.world import World

NEXT_VERSION = versions.supported_range()[1] + 1


def test_every_command_has_a_rule():
    assert set(RULES) == set(typing.get_args(c.AnyCommand))


def close_queue(cluster):
    return cluster.with_(closed="migrated")


@pytest.fixture
def next_version(monkeypatch):
    add_version(monkeypatch)
    give_jobs_nice_from(monkeypatch, NEXT_VERSION)


def nice_values(world):
    return [world.cluster.jobs[job_id].spec.nice for job_id in sorted(world.cluster.jobs)]


@pytest.mark.usefixtures("next_version")
def test_new_rule_applies_only_after_version_switch():
    world = World()
    world.submit()
    world.cluster = versions.switch_version(world.cluster, NEXT_VERSION)
    world.submit()
    world.submit()
    assert nice_values(world) == [0, 7, 7]


@pytest.mark.usefixtures("next_version")
def test_replay_and_snapshot_agree_across_version_switch():
    world = World()
    initial = world.cluster
    start_index = len(world.log)
    world.submit()
    snapshotted = snapshot.dump(versions.switch_version(world.cluster, NEXT_VERSION))
    world.cluster = versions.switch_version(world.cluster, NEXT_VERSION)
    world.submit()
    world.schedule()
    first, *rest = world.log[start_index:]

    replayed = versions.switch_version(apply(initial, c.decode(c.encode(first))).cluster, NEXT_VERSION)
    restored = snapshot.load(snapshotted)
    for command in rest:
        replayed = apply(replayed, c.decode(c.encode(command))).cluster
        restored = apply(restored, c.decode(c.encode(command))).cluster
    assert snapshot.dump(replayed) == snapshot.dump(restored) == snapshot.dump(world.cluster)
    assert replayed.machine_version == NEXT_VERSION


def test_rule_is_inherited_by_later_versions(monkeypatch):
    add_version(monkeypatch)
    give_jobs_nice_from(monkeypatch, NEXT_VERSION)
    add_version(monkeypatch)
    world = World()
    world.cluster = versions.switch_version(world.cluster, NEXT_VERSION + 1)
    world.submit()
    assert nice_values(world) == [7]


def test_switch_runs_migrations_of_all_intermediate_versions(monkeypatch):
    monkeypatch.setitem(versions.VERSIONS, NEXT_VERSION, versions.MachineVersion(migrate=close_queue))
    monkeypatch.setitem(
        versions.VERSIONS,
        NEXT_VERSION + 1,
        versions.MachineVersion(migrate=lambda cluster: cluster.with_(fingerprint="4")),
    )
    after = versions.switch_version(World().cluster, NEXT_VERSION + 1)
    assert (after.closed, after.fingerprint) == ("migrated", "4")


@pytest.mark.usefixtures("next_version")
def test_a_second_switch_to_the_same_version_changes_nothing():
    once = versions.switch_version(World().cluster, NEXT_VERSION)
    assert versions.switch_version(once, NEXT_VERSION) is once
    assert versions.switch_version(once, NEXT_VERSION - 1) is once


def test_unsupported_version_is_rejected_with_advice():
    with pytest.raises(
        versions.UnsupportedVersionError,
        match=f"at version {NEXT_VERSION}, but this release supports only "
        f"versions 1 to {NEXT_VERSION - 1}: run the newer",
    ):
        versions.switch_version(World().cluster, NEXT_VERSION)
    with pytest.raises(
        versions.UnsupportedVersionError,
        match="at version 1, but this release supports only versions 2 to 3: run an intermediate release",
    ):
        versions.check_supported(1, (2, 3))


def test_snapshot_version_is_checked_before_other_fields():
    magic, first, *_ = snapshot.dump_chunks(World().cluster)
    table, fields = msgspec.msgpack.decode(first[4:])
    future_fields = fields | {"machine_version": versions.NEWEST_VERSION + 1, "settings": "quite another thing"}
    body = msgspec.msgpack.encode([table, future_fields])
    with pytest.raises(versions.UnsupportedVersionError, match=f"at version {versions.NEWEST_VERSION + 1}"):
        snapshot.load(magic + len(body).to_bytes(4, "big") + body)


@pytest.mark.parametrize(
    ("command", "unknown_name"),
    [
        ({"type": "Teleport", "now_s": 1}, "Teleport"),
        ({"type": "Wake", "now_s": 1, "gently": True}, "gently"),
        ({"type": "SubmitJob", "now_s": 1, "spec": {"name": "a", "colour": "red"}}, "colour"),
    ],
)
def test_unknown_command_or_field_is_named_in_error(command, unknown_name):
    with pytest.raises(versions.UnsupportedVersionError, match=unknown_name):
        c.decode(msgspec.msgpack.encode(command))


def test_versions_are_numbered_without_gaps():
    oldest, newest = versions.supported_range()
    assert sorted(versions.VERSIONS) == list(range(oldest, newest + 1))


@pytest.mark.old_machine_version
def test_version_1_keeps_its_behaviour_for_purged_dependencies():
    """In version 1, purging a failed job allowed its afterok dependents to run."""
    for version, starts in ((1, [2]), (2, [])):
        world = World()
        world.cluster = world.cluster.with_(machine_version=version)
        failed = world.start()
        world.submit(dependency=f"afterok:{failed}")
        world.end(failed, status=256)
        world.do(c.PurgeJobs(now_s=world.now_s + 1000, ids=(failed,)))
        world.kill(world.submit(hold=True))
        assert world.schedule() == starts
