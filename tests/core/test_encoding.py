"""Whatever a record or a command holds can be written down, and comes back: a snapshot that fails stops all others."""

import random
import typing

import msgspec
import pytest

from flurm.core import commands, snapshot
from flurm.core.records.bits import Mask
from flurm.core.records.cluster import Settings
from flurm.core.records.encoding import decoder, encoder, plain
from flurm.core.records.jobs import ArrayTask, Job, JobSpec, NodeShare
from flurm.core.records.nodes import Node, Partition
from tests.core.any_record import any_of
from tests.core.world import ALICE, World
from tests.thorough import thorough_only


@pytest.mark.parametrize("name", snapshot.WRITTEN)
def test_all_that_a_snapshot_holds_may_be_of_any_size(name):
    chance = random.Random(name)
    for _ in range(30):
        value = any_of(snapshot.WRITTEN[name], chance)
        written = encoder().encode(value)
        again = decoder(snapshot.WRITTEN[name]).decode(written)
        assert again == value
        assert encoder().encode(again) == written


@pytest.mark.parametrize("kind", typing.get_args(commands.AnyCommand))
def test_all_that_a_command_holds_may_be_of_any_size(kind):
    chance = random.Random(kind.__name__)
    for _ in range(20):
        command = any_of(kind, chance)
        assert commands.decode(commands.encode(command)) == command


@pytest.mark.parametrize("size", [1, 64, 65, 1001])
def test_a_waiting_array_does_not_stop_snapshots(size):
    world = World()
    array = world.submit(array=f"0-{size - 1}%2")
    again = snapshot.load(snapshot.dump(world.cluster))
    assert again == world.cluster
    assert again.jobs[array].array.waiting == (1 << size) - 1


@thorough_only
def test_a_cluster_of_ten_thousand_nodes_is_written_down_with_jobs_on_all_of_them():
    world = World(nodes=10_000, cpus=1)
    running = world.start(min_nodes=10_000, num_tasks=10_000, min_cpus=10_000)
    waiting = world.submit(min_nodes=10_000, num_tasks=10_000, min_cpus=10_000)
    world.schedule()
    assert world.job(waiting).planned_nodes.bit_count() == 10_000
    world.kill(running, user=ALICE)
    assert world.job(running).completing.bit_count() == 10_000
    assert snapshot.load(snapshot.dump(world.cluster)) == world.cluster
    assert all(commands.decode(commands.encode(command)) == command for command in world.log)


def test_a_node_with_more_than_64_cores_runs_jobs_on_all_of_them():
    world = World(nodes=1, cpus=256, settings=Settings())
    job = world.start(num_tasks=256, min_cpus=256)
    assert world.node("n1").used_cores == (1 << 256) - 1
    assert snapshot.load(snapshot.dump(world.cluster)).jobs[job] == world.job(job)
    assert commands.decode(commands.encode(world.log[-2])) == world.log[-2]


def test_what_the_first_release_wrote_as_numbers_is_read():
    """It left out empty sets, and had no others than numbers of up to 64 bits."""
    share = msgspec.msgpack.encode({"node": 1, "cores": (1 << 64) - 1})
    assert decoder(NodeShare).decode(share) == NodeShare(1, (1 << 64) - 1)
    assert decoder(ArrayTask).decode(msgspec.msgpack.encode({"job_id": 7})) == ArrayTask(7)


@pytest.mark.parametrize("value", [-1, 1.5, "1", None, [1]])
def test_a_set_that_is_none_is_refused(value):
    with pytest.raises(msgspec.ValidationError, match=r"expected a set encoded as a bitmask.*cores"):
        decoder(NodeShare).decode(msgspec.msgpack.encode({"node": 1, "cores": value}))


def test_empty_sets_take_no_room():
    for record in (Job(id=1, spec=JobSpec()), Node(name="n1", index=0), Partition(name="p")):
        emptied = record.with_(**dict.fromkeys(_sets_of(type(record)), 0))
        assert encoder().encode(emptied) == encoder().encode(record)
        assert not _sets_of(type(record)) & set(msgspec.msgpack.decode(encoder().encode(record)))


def _sets_of(kind):
    return {field.name for field in msgspec.structs.fields(kind) if field.type is Mask}


def test_people_see_sets_as_numbers():
    assert plain(NodeShare(0, 1 << 99)) == {"node": 0, "cores": 1 << 99}


@pytest.mark.parametrize(
    "text", ["after:1+99999999999999999999", "afterok:99999999999999999999", "afterok:1_9" + "9" * 20]
)
def test_no_text_of_a_user_becomes_a_number_that_cannot_be_written_down(text):
    world = World()
    world.submit()
    waiting = world.submit()
    world.update(waiting, dependency=text)
    assert snapshot.load(snapshot.dump(world.cluster)) == world.cluster
