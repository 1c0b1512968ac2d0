"""Tests for OverSubscribe and ExclusiveUser partitions, and for other partition options."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import PartitionState, Reason, Refusal
from flurm.core.records.nodes import Partition
from tests.support.core.world import ALICE, BOB, World

OVERSUBSCRIBE, EXCLUSIVE_USER = 1, 2


def world_with_partitions(*partitions: Partition, nodes: int = 2, cpus: int = 2, **settings_: object) -> World:
    """Build a cluster that has the given partitions in addition to the default ones."""
    world = World(nodes=nodes, cpus=cpus)
    all_partitions = (*world.cluster.partitions.values(), *partitions)
    cluster_settings = Settings(default_memory_per_cpu_mib=10, requeue_delay_s=0, **settings_)
    world.do(
        c.Configure(
            now_s=world.now_s, settings=cluster_settings, nodes=tuple(map(world.node, world.cluster.node_order)),
            partitions=all_partitions,
            fingerprint="2",
        )
    )  # fmt: skip
    return world


FORCE_PARTITION = Partition("two", nodes="ALL", over_subscribe="FORCE", max_share=2)
YES_PARTITION = Partition("may", nodes="ALL", over_subscribe="YES", max_share=3)
EXCLUSIVE_USER_PARTITION = Partition("owned", nodes="ALL", exclusive_user=True)

scenarios = st.lists(
    st.one_of(
        st.fixed_dictionaries({
            "partition": st.sampled_from(["two", "may", "owned", "debug"]),
            "user": st.sampled_from([ALICE, BOB]),
            "num_tasks": st.integers(1, 2),
            "exclusive": st.sampled_from([None, 0, OVERSUBSCRIBE, EXCLUSIVE_USER]),
        }),
        st.integers(0, 20),
    ),
    max_size=25,
)  # fmt: skip


@given(scenarios)
@settings(max_examples=150, deadline=None)
def test_sharing_rules_hold_for_random_workloads(scenario):
    world, job_ids = world_with_partitions(FORCE_PARTITION, YES_PARTITION, EXCLUSIVE_USER_PARTITION, nodes=1), []
    for step in scenario:
        running = [job_id for job_id in job_ids if job_id in world.cluster.active]
        if isinstance(step, dict):
            job_ids.append(world.submit(**step))
            world.schedule()
        elif running:
            world.end(running[step % len(running)])
            world.schedule()
        assert_sharing_rules(world)
    while running := [job_id for job_id in job_ids if job_id in world.cluster.active]:
        world.end(running[0])
        world.schedule()
    assert not world.cluster.pending, "every job must have started"
    for node in world.cluster.nodes.values():
        assert (node.used_cores, node.shared_cores, node.owner, node.used.cpus, node.used.memory_mib) == (
            0, 0, None, 0, 0,
        )  # fmt: skip


def assert_sharing_rules(world: World) -> None:
    """Assert that no core is shared beyond its limit and that an owned node runs only its owner's jobs."""
    for node in world.cluster.nodes.values():
        jobs = [world.job(job_id) for job_id in node.jobs]
        job_counts = Counter()
        unshared_cores = set()
        for job in jobs:
            (share,) = [share for share in job.allocation.shares if share.node == node.index]
            for core in bit_indexes(share.cores):
                job_counts[core, job.partition] += 1
                job_counts[core] += 1
                if job.allocation.shared_in is None:
                    unshared_cores.add(core)
        assert all(job_counts[core] == 1 for core in unshared_cores)
        assert all(
            count <= {"two": 2, "may": 3}[key[1]]
            for key, count in job_counts.items()
            if count > 1 and key in CORE_PARTITION_PAIRS
        )
        assert (
            node.used.cpus == node.used_cores.bit_count() == len({core for core in job_counts if isinstance(core, int)})
        )
        owners = {job.allocation.owner for job in jobs} - {None}
        assert not owners or {job.spec.user_id for job in jobs} == owners == {node.owner}


CORE_PARTITION_PAIRS = [(core, name) for core in range(2) for name in ("two", "may")]


def test_expected_start_is_when_other_users_node_is_free():
    world = world_with_partitions(EXCLUSIVE_USER_PARTITION, nodes=1)
    world.start(partition="owned", user=ALICE, time_limit_min=10)
    pending = world.submit(partition="debug", user=BOB, time_limit_min=5)
    world.schedule()
    assert (world.job(pending).reason, world.job(pending).start_s) == (Reason.RESOURCES, world.now_s + 600)


def test_backfill_does_not_delay_exclusive_user_job():
    world = world_with_partitions(EXCLUSIVE_USER_PARTITION, nodes=1, cpus=4)
    first = world.start(partition="debug", user=BOB, time_limit_min=10)
    owner = world.submit(partition="owned", user=ALICE, time_limit_min=10)
    short, long = (world.submit(user=BOB, time_limit_min=minutes) for minutes in (10, 11))
    assert world.schedule() == [short]
    for job_id in (first, short):
        world.end(job_id)
    assert world.schedule() == [owner]
    assert world.job(long).reason is Reason.RESOURCES


def test_expected_start_accounts_for_oversubscription():
    world = world_with_partitions(FORCE_PARTITION, nodes=1)
    for minutes in (10, 20):
        world.start(partition="two", num_tasks=2, time_limit_min=minutes)
    pending = world.submit(partition="two", num_tasks=2, time_limit_min=5)
    unshared = world.submit(partition="debug", num_tasks=2, time_limit_min=5)
    world.schedule()
    assert world.job(pending).start_s == world.now_s + 600
    assert world.job(unshared).start_s >= world.now_s + 1200


@pytest.mark.parametrize("exclusive_modes", [(0, None), (None, 0), (0, 0)])
def test_forced_oversubscription_overrides_exclusive(exclusive_modes):
    world = world_with_partitions(FORCE_PARTITION, nodes=1)
    jobs = [world.submit(partition="two", exclusive=value) for value in exclusive_modes]
    assert world.schedule() == jobs
    assert [world.job(value).allocation.held.cpus for value in jobs] == [
        2 if value == 0 else 1 for value in exclusive_modes
    ]
    world.submit(partition="two", exclusive=0)
    assert world.schedule() == []


def test_optional_oversubscription_respects_exclusive():
    world = world_with_partitions(YES_PARTITION, nodes=1)
    world.start(partition="may", exclusive=0)
    world.submit(partition="may", exclusive=OVERSUBSCRIBE)
    assert world.schedule() == []


def test_cores_released_by_completing_job_are_no_longer_shareable():
    world = world_with_partitions(FORCE_PARTITION)
    wide = world.start(partition="two", min_nodes=2, num_tasks=4)
    world.do(c.KillJob(ALICE, Target(wide), now_s=world.now_s))
    world.do(c.EpilogDone(wide, "n1", now_s=world.now_s))
    world.start(partition="debug", num_tasks=2)
    sharer = world.submit(partition="two")
    assert world.schedule() == [sharer]
    assert world.job(sharer).node_names == ("n2",)


@pytest.mark.parametrize(("partition", "starts"), [("small", False), ("small,debug", True)])
def test_enforce_part_limits_any_needs_one_valid_partition(partition, starts):
    world = world_with_partitions(
        Partition("small", nodes="ALL", max_memory_per_node_mib=50), enforce_part_limits="ANY"
    )
    if starts:
        assert world.job(world.start(partition=partition, memory_per_node_mib=100)).partition == "debug"
    else:
        assert world.submit_rejected(partition=partition, memory_per_node_mib=100) is Refusal.INVALID_TASK_MEMORY


def test_partition_memory_limit_overrides_cluster_limit():
    world = world_with_partitions(
        Partition("large", nodes="ALL", max_memory_per_node_mib=200), max_memory_per_node_mib=100
    )
    job = world.submit(memory_per_node_mib=150)
    assert world.schedule() == []
    assert world.job(job).reason is Reason.TOO_MUCH_MEMORY
    world.start(partition="large", memory_per_node_mib=150)


def test_cluster_wide_lln_selects_least_loaded_nodes():
    world = world_with_partitions(nodes=3, least_loaded=True)
    assert [world.job(world.start()).node_names for _ in range(4)] == [("n1",), ("n2",), ("n3",), ("n1",)]


def test_cycle_of_alternate_partitions_rejects_job():
    cycle = [
        Partition(name, nodes="ALL", state=PartitionState.DRAIN, alternate=alternate)
        for name, alternate in ("ab", "bc", "ca")
    ]
    assert world_with_partitions(*cycle).submit_rejected(partition="a") is Refusal.PARTITION_NOT_AVAIL
