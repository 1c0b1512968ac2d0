"""Every value of a record or command survives encoding, since one that fails would block all snapshots."""

import random
import typing

import msgspec
import pytest

from flurm.core import commands, snapshot
from flurm.core.records.bits import Mask
from flurm.core.records.cluster import Settings
from flurm.core.records.encoding import make_decoder, make_encoder, to_builtins
from flurm.core.records.jobs import ArrayTask, Job, JobSpec, NodeShare
from flurm.core.records.nodes import Node, Partition
from tests.support.core.random_records import random_value
from tests.support.core.world import ALICE, World
from tests.thorough import thorough_only


@pytest.mark.parametrize("name", snapshot.STORED_FIELDS)
def test_snapshot_tables_round_trip_extreme_values(name):
    rng = random.Random(name)
    for _ in range(30):
        value = random_value(snapshot.STORED_FIELDS[name], rng)
        encoded = make_encoder().encode(value)
        decoded = make_decoder(snapshot.STORED_FIELDS[name]).decode(encoded)
        assert decoded == value
        assert make_encoder().encode(decoded) == encoded


@pytest.mark.parametrize("kind", typing.get_args(commands.AnyCommand))
def test_commands_round_trip_extreme_values(kind):
    rng = random.Random(kind.__name__)
    for _ in range(20):
        command = random_value(kind, rng)
        assert commands.decode(commands.encode(command)) == command


@pytest.mark.parametrize("size", [1, 64, 65, 1001])
def test_pending_array_round_trips(size):
    world = World()
    array = world.submit(array=f"0-{size - 1}%2")
    decoded = snapshot.load(snapshot.dump(world.cluster))
    assert decoded == world.cluster
    assert decoded.jobs[array].array.waiting == (1 << size) - 1


@thorough_only
def test_full_cluster_of_ten_thousand_nodes_round_trips():
    world = World(nodes=10_000, cpus=1)
    running = world.start(min_nodes=10_000, num_tasks=10_000, min_cpus=10_000)
    waiting = world.submit(min_nodes=10_000, num_tasks=10_000, min_cpus=10_000)
    world.schedule()
    assert world.job(waiting).planned_nodes.bit_count() == 10_000
    world.kill(running, user=ALICE)
    assert world.job(running).completing.bit_count() == 10_000
    assert snapshot.load(snapshot.dump(world.cluster)) == world.cluster
    assert all(commands.decode(commands.encode(command)) == command for command in world.log)


def test_allocation_of_more_than_64_cores_round_trips():
    world = World(nodes=1, cpus=256, settings=Settings())
    job = world.start(num_tasks=256, min_cpus=256)
    assert world.node("n1").used_cores == (1 << 256) - 1
    assert snapshot.load(snapshot.dump(world.cluster)).jobs[job] == world.job(job)
    assert commands.decode(commands.encode(world.log[-2])) == world.log[-2]


def test_integer_bitmasks_of_first_release_are_decoded():
    """The first release omitted empty masks and wrote the others as integers of up to 64 bits."""
    share = msgspec.msgpack.encode({"node": 1, "cores": (1 << 64) - 1})
    assert make_decoder(NodeShare).decode(share) == NodeShare(1, (1 << 64) - 1)
    assert make_decoder(ArrayTask).decode(msgspec.msgpack.encode({"job_id": 7})) == ArrayTask(7)


@pytest.mark.parametrize("value", [-1, 1.5, "1", None, [1]])
def test_invalid_bitmask_is_rejected(value):
    with pytest.raises(msgspec.ValidationError, match=r"expected a set encoded as a bitmask.*cores"):
        make_decoder(NodeShare).decode(msgspec.msgpack.encode({"node": 1, "cores": value}))


def test_empty_bitmasks_are_omitted():
    for record in (Job(id=1, spec=JobSpec()), Node(name="n1", index=0), Partition(name="p")):
        emptied = record.with_(**dict.fromkeys(_mask_field_names(type(record)), 0))
        assert make_encoder().encode(emptied) == make_encoder().encode(record)
        assert not _mask_field_names(type(record)) & set(msgspec.msgpack.decode(make_encoder().encode(record)))


def _mask_field_names(kind):
    return {field.name for field in msgspec.structs.fields(kind) if field.type is Mask}


def test_bitmasks_are_displayed_as_integers():
    assert to_builtins(NodeShare(0, 1 << 99)) == {"node": 0, "cores": 1 << 99}


@pytest.mark.parametrize(
    "text", ["after:1+99999999999999999999", "afterok:99999999999999999999", "afterok:1_9" + "9" * 20]
)
def test_huge_numbers_in_dependency_do_not_break_snapshots(text):
    world = World()
    world.submit()
    waiting = world.submit()
    world.update(waiting, dependency=text)
    assert snapshot.load(snapshot.dump(world.cluster)) == world.cluster
