"""When a controller wants a read replica."""

from types import SimpleNamespace

import pytest

from flurm.controller.read_replica.demand import IDLE_S, MAX_DELAY_S, Demand

SMALL = SimpleNamespace(jobs=range(1999), nodes=range(499))


def wanted_after(samples, cluster=SMALL, is_serving=True):
    demand = Demand()
    for now_s, index in enumerate(samples, start=1):
        demand.sample(cluster, index, now_s, is_serving=is_serving)
    return demand.is_wanted("auto", len(samples))


@pytest.mark.parametrize(("jobs", "nodes", "is_wanted"), [(1999, 499, False), (2000, 1, True), (0, 500, True)])
def test_large_cluster_wants_a_replica(jobs, nodes, is_wanted):
    assert wanted_after([0], SimpleNamespace(jobs=range(jobs), nodes=range(nodes))) == is_wanted


def test_only_a_sustained_rate_of_changes_wants_a_replica():
    assert wanted_after([0, 100, 200, 300])
    assert not wanted_after([0, 99, 198, 297])
    assert not wanted_after([5000, 10_000, 10_001, 15_000])


def test_follower_without_reads_wants_none():
    assert not wanted_after([0, 100, 200, 300], is_serving=False)


def test_replica_stays_for_a_while_after_the_load():
    demand = Demand()
    demand.sample(SimpleNamespace(jobs=range(2000), nodes=()), 0, 1, is_serving=True)
    assert [demand.is_wanted("auto", now_s) for now_s in (IDLE_S, IDLE_S + 1)] == [True, False]
    assert (demand.is_wanted("never", 1), demand.is_wanted("always", 2 * IDLE_S)) == (False, True)


def test_delay_doubles_up_to_a_limit_and_resets_after_a_quiet_time():
    demand = Demand()
    delays_s = [demand.record_failure(demand.next_start_s + 1) for _ in range(11)]
    assert delays_s == [1, 2, 4, 8, 16, 32, 64, 128, 256, MAX_DELAY_S, MAX_DELAY_S]
    assert demand.record_failure(demand.next_start_s + MAX_DELAY_S) == 1
