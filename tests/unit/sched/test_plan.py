"""Tests for the starts and pending reasons of a scheduling cycle. Reasons were observed in Slurm 22.05."""

import pytest
from msgspec.structs import replace

from bench import sched_pass
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NODES_UNAVAILABLE, PartitionState, Reason
from flurm.core.records.jobs import Dependency
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.sched.cache import equivalence_keys
from flurm.sched.plan import Plan, plan
from flurm.sched.policies import BUILT_IN, Backfill, Fairshare, Fifo
from flurm.sched.queue import queue_order
from tests.support.sched.builders import (
    CONSERVATIVE,
    EASY,
    ClusterBuilder,
    cluster_of,
    format_node_mask,
    make_node,
    pending_reasons,
    plan_cycle,
    started_ids,
)
from tests.thorough import thorough_only


def apply_plan(cluster: ClusterBuilder, result: Plan, now_s: int = 0) -> list[int]:
    """Apply a plan's starts and pending updates, and return the IDs of the started jobs."""
    ids = [cluster.start(start, now_s) for start in result.starts]
    for update in result.outlooks:
        cluster.apply_pending_update(update)
    return ids


def test_unsatisfiable_job_does_not_block_others():
    cluster = cluster_of(nodes=2, cpus=4)
    wide, narrow = cluster.submit(nodes=3), cluster.submit(nodes=1)
    result = plan_cycle(cluster, depth=0)
    assert started_ids(result) == [narrow]
    assert pending_reasons(result) == {wide: "PartitionNodeLimit"}


def test_fifo_stops_at_blocked_job_of_same_partition():
    cluster = cluster_of(nodes=2, cpus=2)
    cluster.run("n1", cores=2)
    blocked, small = cluster.submit(nodes=2), cluster.submit()
    result = plan_cycle(cluster, depth=0)
    assert started_ids(result) == []
    assert pending_reasons(result) == {blocked: "Resources", small: "Priority"}


def test_fifo_continues_in_disjoint_partition():
    cluster = cluster_of(2, 2, partitions=(Partition("debug", nodes="n1"), Partition("other", nodes="n2")))
    cluster.run("n1", cores=2)
    cluster.submit()
    other = cluster.submit(partition="other")
    assert started_ids(plan_cycle(cluster, depth=0)) == [other]


def test_fifo_blocks_overlapping_partitions():
    cluster = cluster_of(2, 2, partitions=(Partition("other", nodes="n[1-2]"),))
    cluster.run("n1", cores=2)
    cluster.submit(nodes=2)
    cluster.submit(partition="other")
    assert started_ids(plan_cycle(cluster, depth=0)) == []


def test_backfill_starts_job_that_ends_before_reservation():
    cluster = cluster_of(nodes=4, cpus=2)
    first, blocked = cluster.submit(tasks=7, minutes=10), cluster.submit(tasks=8, minutes=10)
    short, long = cluster.submit(minutes=5), cluster.submit(minutes=15)
    result = plan_cycle(cluster)
    assert started_ids(result) == [first, short]
    assert [start.by for start in result.starts] == ["Main", "Backfill"]
    assert pending_reasons(result) == {blocked: "Resources", long: "Priority"}


def test_backfill_starts_long_job_on_unreserved_nodes():
    cluster = cluster_of(nodes=3, cpus=2)
    cluster.run("n1", cores=2, minutes=10)
    cluster.submit(nodes=2, required_nodes="n[1-2]", tasks=4)
    long = cluster.submit(minutes=600, cpus_per_task=2)
    result = plan_cycle(cluster)
    assert started_ids(result) == [long]
    assert format_node_mask(cluster, result.starts[0].allocation.node_mask) == "n3"


def test_blocked_job_gets_expected_start_and_nodes():
    cluster = cluster_of(nodes=3, cpus=2)
    cluster.run("n1", cores=2, minutes=10)
    cluster.run("n2", cores=2, minutes=20)
    cluster.submit(nodes=2, tasks=4, minutes=5)
    (update,) = plan_cycle(cluster).outlooks
    assert (update.start_s, format_node_mask(cluster, update.nodes)) == (600, "n[1,3]")


def test_conservative_backfill_delays_none_of_the_blocked_jobs():
    cluster = cluster_of(nodes=2, cpus=2)
    cluster.run("n1", cores=2, minutes=10)
    cluster.submit(nodes=2, minutes=10)
    cluster.submit(tasks=4, minutes=10)
    candidate = cluster.submit(required_nodes="n2", cpus_per_task=2, minutes=15)
    assert started_ids(plan_cycle(cluster, depth=EASY)) == []
    result = plan_cycle(cluster, depth=CONSERVATIVE)
    assert [update.start_s for update in result.outlooks] == [600, 1200, 1800]
    assert result.outlooks[-1].job_id == candidate


def test_backfill_respects_reserved_memory():
    cluster = cluster_of(nodes=1, cpus=4, memory_mib=1000)
    cluster.run("n1", cores=1, minutes=10, memory_mib=600)
    blocked = cluster.submit(memory_per_node_mib=900, minutes=60)
    short = cluster.submit(memory_per_node_mib=300, minutes=9)
    cluster.submit(memory_per_node_mib=300, minutes=11)
    slim = cluster.submit(memory_per_node_mib=100, minutes=600)
    result = plan_cycle(cluster)
    assert started_ids(result) == [short, slim]
    assert result.outlooks[0].job_id == blocked


def test_repeated_cycle_proposes_no_changes():
    cluster = cluster_of(nodes=1, cpus=2)
    cluster.run("n1", cores=2, minutes=10)
    for _ in range(3):
        cluster.submit(tasks=2)
    apply_plan(cluster, plan_cycle(cluster))
    result = plan_cycle(cluster, now_s=5)
    assert (result.starts, result.outlooks) == ((), ())


def test_array_tasks_start_in_order_while_they_fit():
    cluster = cluster_of(nodes=1, cpus=2)
    array = cluster.submit_array(tasks=5)
    result = plan_cycle(cluster)
    assert [(start.job_id, start.task_id) for start in result.starts] == [(array, 0), (array, 1)]
    assert pending_reasons(result) == {array: "Resources"}


def test_an_array_runs_no_more_tasks_than_its_limit():
    cluster = cluster_of(nodes=1, cpus=8)
    array = cluster.submit_array(tasks=5, max_running=2)
    result = plan_cycle(cluster)
    assert [start.task_id for start in result.starts] == [0, 1]
    assert pending_reasons(result) == {array: "JobArrayTaskLimit"}
    running = apply_plan(cluster, result)
    assert plan_cycle(cluster).starts == ()
    cluster.finish(running[0])
    assert [start.task_id for start in plan_cycle(cluster).starts] == [2]


@pytest.mark.parametrize(
    ("request_", "reason"),
    [
        ({"minutes": 61}, "PartitionTimeLimit"),
        ({"tasks": 9}, "PartitionConfig"),
        ({"nodes": 9}, "PartitionConfig"),
        ({"nodes": 5}, "PartitionNodeLimit"),
        ({"partition": "narrow", "nodes": 3}, "PartitionNodeLimit"),
        ({"partition": "down"}, "PartitionDown"),
        ({"partition": "inactive"}, "PartitionInactive"),
    ],
)
def test_pending_reason_names_partition_limit(request_, reason):
    partitions = (
        Partition("debug", nodes="ALL", max_time_min=60),
        Partition("narrow", nodes="ALL", max_nodes=2),
        Partition("down", nodes="ALL", state=PartitionState.DOWN),
        Partition("inactive", nodes="ALL", state=PartitionState.INACTIVE),
    )
    cluster = cluster_of(4, 2, partitions=partitions)
    job = cluster.submit(**request_)
    result = plan_cycle(cluster)
    assert (started_ids(result), pending_reasons(result)) == ([], {job: reason})


def test_drained_partition_starts_queued_jobs():
    cluster = cluster_of()
    cluster.change_partition("debug", state=PartitionState.DRAIN)
    job = cluster.submit()
    assert started_ids(plan_cycle(cluster)) == [job]


@pytest.mark.parametrize("depth", [0, 1])
def test_jobs_needing_unavailable_nodes_get_reason_and_do_not_block(depth):
    cluster = cluster_of(nodes=4, cpus=2)
    cluster.drain("n1", "n2")
    needs_n1, needs_four, needs_five_cpus = (
        cluster.submit(required_nodes="n1"),
        cluster.submit(nodes=4),
        cluster.submit(tasks=5),
    )
    small = cluster.submit()
    result = plan_cycle(cluster, depth=depth)
    assert started_ids(result) == [small]
    assert pending_reasons(result) == {
        needs_n1: "ReqNodeNotAvail, UnavailableNodes:n1",
        needs_four: NODES_UNAVAILABLE,  # It is first in its partition.
        needs_five_cpus: "ReqNodeNotAvail, UnavailableNodes:n[1-2]",
    }


def test_held_dependent_and_deferred_jobs_are_skipped():
    cluster = cluster_of()
    cluster.submit(priority=0)
    cluster.submit(begin_s=100)
    dependent = cluster.submit()
    cluster.change_job(dependent, dependencies=(Dependency("afterok", 1),))
    result = plan_cycle(cluster)
    assert (result.starts, result.outlooks, result.wake_s) == ((), (), 100)


def test_multi_partition_job_prefers_highest_tier_that_fits():
    cluster = cluster_of(
        2, 2, partitions=(Partition("debug", nodes="n1"), Partition("hi", nodes="n2", priority_tier=9))
    )
    first, second = cluster.submit(partition="debug,hi", tasks=2), cluster.submit(partition="debug,hi", tasks=2)
    assert [(s.job_id, s.partition) for s in plan_cycle(cluster).starts] == [(first, "hi"), (second, "debug")]


def test_the_queue_is_ordered_by_tier_then_priority_then_age():
    cluster = cluster_of(1, 2, partitions=(Partition("hi", nodes="ALL", priority_tier=2),))
    old, young = cluster.submit(priority=5), cluster.submit(priority=5)
    urgent, high = cluster.submit(priority=9), cluster.submit(partition="hi", priority=1)
    assert queue_order(cluster.state, 0) == (high, urgent, old, young)


def test_unlimited_job_is_assumed_to_run_for_a_year():
    cluster = cluster_of(1, 2)
    running = cluster.run("n1", cores=2)
    cluster.change_job(running, end_s=365 * 24 * 3600)
    cluster.submit()
    assert plan_cycle(cluster).outlooks[0].start_s == 365 * 24 * 3600
    assert cluster.state.partitions["debug"].max_time_min == UNLIMITED


def test_overdue_job_is_expected_to_end_within_a_minute():
    cluster = cluster_of(1, 2)
    cluster.run("n1", cores=2, minutes=1)
    cluster.submit()
    assert plan_cycle(cluster, now_s=130).outlooks[0].start_s == 180


class CountingFifo(Fifo):
    passes = 0

    def decide(self, cluster: Cluster, order: tuple[int, ...], now_s: int) -> Plan:
        self.passes += 1
        return super().decide(cluster, order, now_s)


def test_empty_cycle_is_not_repeated_until_begin_time():
    cluster = cluster_of(1, 2)
    cluster.submit(begin_s=100)
    policy = CountingFifo()
    for now_s in (0, 1, 99):
        policy.plan(cluster.state, queue_order(cluster.state, now_s), now_s)
    assert policy.passes == 1
    assert started_ids(policy.plan(cluster.state, queue_order(cluster.state, 100), 100)) == [1]


def test_fairshare_puts_the_user_who_used_less_first():
    cluster = cluster_of(nodes=1, cpus=2)
    cluster.run("n1", cores=1, user_id=1)
    greedy, modest = cluster.submit(user_id=1), cluster.submit(user_id=2)
    order = queue_order(cluster.state, 600)
    assert order == (greedy, modest)
    assert started_ids(Fairshare().plan(cluster.state, order, 600)) == [modest]
    assert started_ids(Backfill().plan(cluster.state, order, 600)) == [greedy]


def test_built_in_policy_names():
    assert sorted(BUILT_IN) == ["backfill", "fairshare", "fifo"]


def test_node_weight_takes_precedence_over_index():
    cluster = cluster_of(0, extra_nodes=(make_node("n1", weight=9), make_node("n2", weight=1)))
    cluster.submit()
    assert format_node_mask(cluster, plan_cycle(cluster).starts[0].allocation.node_mask) == "n2"


def test_reason_becomes_resources_when_partition_is_up_again():
    cluster = cluster_of(1, 1)
    cluster.run("n1")
    job = cluster.submit()
    cluster.change_job(job, reason=Reason.PARTITION_DOWN)
    assert pending_reasons(plan_cycle(cluster)) == {job: "Resources"}


@thorough_only
@pytest.mark.parametrize("busy", [True, False])
def test_cached_reasons_match_full_evaluation(busy, monkeypatch):
    state = sched_pass.with_all_policies(sched_pass.build_cluster(busy))
    order = queue_order(state, 0)
    cached = plan(state, order, 0)
    monkeypatch.setattr(equivalence_keys, "_cache", equivalence_keys.EquivalenceKeyCache())
    monkeypatch.setattr(equivalence_keys, "_needs_individual_check", lambda spec: True)
    full = plan(state, order, 0)
    # A verdict also quotes a limit's usage, which grows between the first job of a group and the others.
    assert pending_reasons(full) == pending_reasons(cached)
    assert replace(full, verdicts={}) == replace(cached, verdicts={})
