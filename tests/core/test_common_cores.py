"""Partitions whose jobs share CPUs, and nodes that are one user's: what must hold however jobs come and go."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import PartitionState, Reason, Refusal
from flurm.core.records.nodes import Partition
from tests.core.world import ALICE, BOB, World

MAY_SHARE, WITH_ITS_USER = 1, 2


def world_of(*partitions: Partition, nodes: int = 2, cpus: int = 2, **settings_: object) -> World:
    """A cluster with further partitions of all its nodes."""
    world = World(nodes=nodes, cpus=cpus)
    known = (*world.cluster.partitions.values(), *partitions)
    told = Settings(default_memory_per_cpu_mib=10, requeue_delay_s=0, **settings_)
    world.do(
        c.Configure(
            now_s=world.now_s, settings=told, nodes=tuple(map(world.node, world.cluster.node_order)), partitions=known,
            fingerprint="2",
        )
    )  # fmt: skip
    return world


TWO = Partition("two", nodes="ALL", over_subscribe="FORCE", max_share=2)
MAY = Partition("may", nodes="ALL", over_subscribe="YES", max_share=3)
OWNED = Partition("owned", nodes="ALL", exclusive_user=True)

steps = st.lists(
    st.one_of(
        st.fixed_dictionaries({
            "partition": st.sampled_from(["two", "may", "owned", "debug"]),
            "user": st.sampled_from([ALICE, BOB]),
            "num_tasks": st.integers(1, 2),
            "exclusive": st.sampled_from([None, 0, MAY_SHARE, WITH_ITS_USER]),
        }),
        st.integers(0, 20),
    ),
    max_size=25,
)  # fmt: skip


@given(steps)
@settings(max_examples=150, deadline=None)
def test_cores_and_nodes_belong_to_those_who_may_have_them(story):
    world, mine = world_of(TWO, MAY, OWNED, nodes=1), []
    for step in story:
        running = [job_id for job_id in mine if job_id in world.cluster.active]
        if isinstance(step, dict):
            mine.append(world.submit(**step))
            world.schedule()
        elif running:
            world.end(running[step % len(running)])
            world.schedule()
        look_at(world)
    while running := [job_id for job_id in mine if job_id in world.cluster.active]:
        world.end(running[0])
        world.schedule()
    assert not world.cluster.pending, "everybody has had his turn"
    for node in world.cluster.nodes.values():
        assert (node.used_cores, node.shared_cores, node.owner, node.used.cpus, node.used.memory_mib) == (
            0, 0, None, 0, 0,
        )  # fmt: skip


def look_at(world: World) -> None:
    """Nobody is on a core, or on a node, where he does not belong."""
    for node in world.cluster.nodes.values():
        jobs = [world.job(job_id) for job_id in node.jobs]
        on = Counter()
        alone = set()
        for job in jobs:
            (share,) = [share for share in job.allocation.shares if share.node == node.index]
            for core in bits_of(share.cores):
                on[core, job.partition] += 1
                on[core] += 1
                if job.allocation.shared_in is None:
                    alone.add(core)
        assert all(on[core] == 1 for core in alone)
        assert all(count <= {"two": 2, "may": 3}[key[1]] for key, count in on.items() if count > 1 and key in PAIRS)
        assert node.used.cpus == node.used_cores.bit_count() == len({core for core in on if isinstance(core, int)})
        owners = {job.allocation.owner for job in jobs} - {None}
        assert not owners or {job.spec.user_id for job in jobs} == owners == {node.owner}


PAIRS = [(core, name) for core in range(2) for name in ("two", "may")]


def test_who_waits_for_somebody_elses_node_is_told_when_it_is_free():
    world = world_of(OWNED, nodes=1)
    world.start(partition="owned", user=ALICE, time_limit_min=10)
    waits = world.submit(partition="debug", user=BOB, time_limit_min=5)
    world.schedule()
    assert (world.job(waits).reason, world.job(waits).start_s) == (Reason.RESOURCES, world.now_s + 600)


def test_who_waits_for_a_node_of_his_own_gets_it_before_others_have_filled_it_again():
    world = world_of(OWNED, nodes=1, cpus=4)
    first = world.start(partition="debug", user=BOB, time_limit_min=10)
    owner = world.submit(partition="owned", user=ALICE, time_limit_min=10)
    short, long = (world.submit(user=BOB, time_limit_min=minutes) for minutes in (10, 11))
    assert world.schedule() == [short]
    for job_id in (first, short):
        world.end(job_id)
    assert world.schedule() == [owner]
    assert world.job(long).reason is Reason.RESOURCES


def test_a_waiting_job_that_shares_is_told_when_a_place_beside_others_is_free():
    world = world_of(TWO, nodes=1)
    for minutes in (10, 20):
        world.start(partition="two", num_tasks=2, time_limit_min=minutes)
    waits = world.submit(partition="two", num_tasks=2, time_limit_min=5)
    alone = world.submit(partition="debug", num_tasks=2, time_limit_min=5)
    world.schedule()
    assert world.job(waits).start_s == world.now_s + 600
    assert world.job(alone).start_s >= world.now_s + 1200


@pytest.mark.parametrize("asked", [(0, None), (None, 0), (0, 0)])
def test_nobody_keeps_a_node_to_himself_in_a_partition_that_forces_sharing(asked):
    world = world_of(TWO, nodes=1)
    jobs = [world.submit(partition="two", exclusive=each) for each in asked]
    assert world.schedule() == jobs
    assert [world.job(each).allocation.held.cpus for each in jobs] == [2 if each == 0 else 1 for each in asked]
    world.submit(partition="two", exclusive=0)
    assert world.schedule() == []


def test_a_partition_that_only_allows_sharing_leaves_a_whole_node_to_its_job():
    world = world_of(MAY, nodes=1)
    world.start(partition="may", exclusive=0)
    world.submit(partition="may", exclusive=MAY_SHARE)
    assert world.schedule() == []


def test_cores_that_a_completing_job_has_given_back_are_no_longer_open_to_those_who_share():
    world = world_of(TWO)
    wide = world.start(partition="two", min_nodes=2, num_tasks=4)
    world.do(c.KillJob(ALICE, Target(wide), now_s=world.now_s))
    world.do(c.EpilogDone(wide, "n1", now_s=world.now_s))
    world.start(partition="debug", num_tasks=2)
    sharer = world.submit(partition="two")
    assert world.schedule() == [sharer]
    assert world.job(sharer).node_names == ("n2",)


@pytest.mark.parametrize(("partition", "starts"), [("small", False), ("small,debug", True)])
def test_any_partition_is_enough_where_the_site_says_so(partition, starts):
    world = world_of(Partition("small", nodes="ALL", max_memory_per_node_mib=50), enforce_part_limits="ANY")
    if starts:
        assert world.job(world.start(partition=partition, memory_per_node_mib=100)).partition == "debug"
    else:
        assert world.refused(partition=partition, memory_per_node_mib=100) is Refusal.INVALID_TASK_MEMORY


def test_a_partitions_limit_of_memory_takes_the_place_of_the_sites():
    world = world_of(Partition("large", nodes="ALL", max_memory_per_node_mib=200), max_memory_per_node_mib=100)
    job = world.submit(memory_per_node_mib=150)
    assert world.schedule() == []
    assert world.job(job).reason is Reason.TOO_MUCH_MEMORY
    world.start(partition="large", memory_per_node_mib=150)


def test_the_site_may_have_all_partitions_fill_the_emptiest_nodes():
    world = world_of(nodes=3, least_loaded=True)
    assert [world.job(world.start()).node_names for _ in range(4)] == [("n1",), ("n2",), ("n3",), ("n1",)]


def test_alternates_that_lead_round_in_a_circle_take_nobody():
    round_ = [
        Partition(one, nodes="ALL", state=PartitionState.DRAIN, alternate=other) for one, other in ("ab", "bc", "ca")
    ]
    assert world_of(*round_).refused(partition="a") is Refusal.PARTITION_NOT_AVAIL
