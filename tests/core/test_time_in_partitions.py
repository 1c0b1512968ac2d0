"""The time limit of a job that names none, as Slurm 22.05 to 26.05 were seen to give it."""

import pytest

from flurm.bridge.shown.jobs import time_limit_min
from flurm.core.places.wanted import wanted_of
from flurm.core.records.cluster import Cluster
from flurm.sched.shapes import duration_s
from tests.core.world import World


def world_where_only(runs: str, **how) -> World:
    """debug has DefaultTime=10 and MaxTime=60, long MaxTime=90 alone; the other of the two has no node."""
    world = World(default_time_min=10, **how)
    partitions = world.cluster.partitions
    partitions = partitions.set("long", partitions["long"].with_(max_time_min=90))
    other = "long" if runs == "debug" else "debug"
    world.cluster = world.cluster.with_(partitions=partitions.set(other, partitions[other].with_(node_mask=0)))
    return world


@pytest.mark.parametrize(
    ("named", "runs", "shown", "given"),
    [
        ("debug,long", "debug", 10, 10),
        ("debug,long", "long", 10, 10),
        ("long,debug", "long", 90, 90),
        ("long,debug", "debug", 90, 60),
    ],
)
@pytest.mark.parametrize("is_moved", [False, True])
def test_the_default_time_of_the_first_partition_alone_counts(named, runs, shown, given, is_moved):
    world = world_where_only(runs)
    job = world.submit(partition="long" if is_moved else named)
    if is_moved:
        world.update(job, partitions=tuple(named.split(",")))
    waiting, partitions = world.job(job), world.cluster.partitions
    assert time_limit_min(waiting, partitions[waiting.partition]) == shown
    assert duration_s(wanted_of(waiting.spec), partitions[runs]) == 60 * given
    assert world.schedule() == [job]
    assert (world.job(job).partition, world.job(job).time_limit_min) == (runs, given)


@pytest.mark.parametrize(("named", "given"), [("debug", 10), ("long", 90)])
def test_a_default_time_that_comes_later_does_not_cut_a_waiting_job_short(named, given):
    world = world_where_only(named)
    job, partitions = world.submit(partition=named), world.cluster.partitions
    world.cluster = world.cluster.with_(partitions=partitions.set(named, partitions[named].with_(default_time_min=2)))
    assert world.schedule() == [job]
    assert world.job(job).time_limit_min == given


@pytest.mark.parametrize(("named", "runs", "given"), [("debug", "long", 10), ("long", "debug", 60)])
def test_a_job_that_is_moved_does_not_take_the_default_time_of_its_new_partition(named, runs, given):
    world = World(default_time_min=10)
    job = world.submit(partition=named)
    world.update(job, partitions=(runs,))
    assert world.schedule() == [job]
    assert world.job(job).time_limit_min == given


def test_in_a_log_of_the_first_release_each_partitions_own_counts():
    world = world_where_only("long", begin=Cluster())
    assert world.job(world.start(partition="debug,long")).time_limit_min == 90
