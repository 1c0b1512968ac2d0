"""Tests that limit checks and the periodic priority update do only the work that a change requires."""

from unittest.mock import Mock

import pytest

from flurm.core import commands as c
from flurm.core.policy import running_usage, tres, usage
from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.policy.limit_usage import JobUsage, LimitUsage
from flurm.core.records.registry import BILLING, CPU, MEMORY, NODE, Association, Qos
from flurm.sched.priority import decay
from tests.support.scheduling.random_workload import RandomWorkload
from tests.support.scheduling.site import ALICE, SchedulingSite, make_spec


def update_index(index, cluster):
    for job in list(index.jobs.values()):
        if cluster.jobs.get(job.id) is not job:
            index.remove(job.id)
    for job in cluster.active_jobs():
        if job.id not in index.jobs:
            index.add(job)


def held_by(cluster, group, tres_id):
    return sum(
        tres.allocated_tres(cluster, job.spec, job.partition, job.allocation)[tres_id]
        for job in cluster.active_jobs()
        if not job.is_completing and group in effective_limits_of(cluster, job.spec, job.partition).groups
    )


@pytest.mark.parametrize("seed", range(4))
def test_updated_usage_equals_a_recount(seed):
    workload = RandomWorkload(seed)
    site, index = workload.site, ActiveJobIndex(workload.site.cluster)
    for _ in range(100):
        workload.apply_random_event()
        site._schedule()
        update_index(index, cluster := site.cluster)
        table, recorded = running_usage.usage_table_of(cluster, index), usage.subtree_usage(cluster)
        updated, fresh = LimitUsage(cluster, site.now_s, index), LimitUsage(cluster, site.now_s)
        assert usage.subtree_seconds(cluster, 1, CPU) == recorded.get(1, {}).get(CPU, 0)
        for group in ("association", 1, None), ("association", 6, None), ("qos", 1, ALICE):
            assert table.of_group(group).nodes == fresh.totals(group, NODE)[1]
            for tres_id in tres.WALL, CPU, MEMORY, BILLING:
                assert table.of_group(group).held(cluster, tres_id) == held_by(cluster, group, tres_id)
                assert updated.totals(group, tres_id) == fresh.totals(group, tres_id)


def test_limit_check_reads_only_the_changed_job(monkeypatch):
    site = SchedulingSite("AccountingStorageEnforce=limits", nodes=10, cpus=5)
    site.set_limits("physics", grp_tres={CPU: 50})
    jobs = [site.submit() for _ in range(50)]
    site.wait()
    index = ActiveJobIndex(site.cluster)
    request = effective_limits_of(site.cluster, site.job(jobs[0]).spec, "debug"), JobUsage({CPU: 2}, 1)
    earlier = LimitUsage(site.cluster, site.now_s, index)
    assert earlier.find_violation(*request).used == 50
    site.cancel(jobs[0])
    update_index(index, site.cluster)
    monkeypatch.setattr(running_usage, "_amount_of", spy := Mock(wraps=running_usage._amount_of))
    assert (LimitUsage(site.cluster, site.now_s, index).find_violation(*request).used, spy.call_count) == (49, 1)
    assert earlier.totals(("association", 1, None), CPU)[0] == 50


@pytest.mark.parametrize("options", [{}, {"overcommit": True}, {"cpus_per_tres": "gres/gpu:5"}])
def test_job_size_factor_counts_the_requested_cpus(options):
    spec = make_spec(4, min_cpus=2, min_nodes=2, tres_per_node="gres/gpu:2", **options)
    assert tres.requested_cpus_with_gres(spec) == tres.requested_tres(SchedulingSite().cluster, spec, "debug")[CPU]


@pytest.mark.parametrize(
    ("flags", "row", "is_due"),
    [
        ("FAIR_TREE", Association("here", "new", id=9, parent="root"), False),
        ("FAIR_TREE", Association("here", "arts", "bob", id=6, limits={"max_jobs": 1}), False),
        ("FAIR_TREE", Qos("normal", 1, limits={"max_jobs_pu": 1}), False),
        ("NO_FAIR_TREE", Association("here", "new", id=9, parent="root"), True),
        ("FAIR_TREE", Association("here", "new", id=9, parent="root", limits={"priority": 5}), True),
        ("FAIR_TREE", Association("here", "arts", "alice", id=9), True),
        ("FAIR_TREE", Association("here", "arts", id=4, parent="root", limits={"shares_raw": 5}), True),
        ("FAIR_TREE", Qos("normal", 1, limits={"max_jobs_accrue_pu": 1}), True),
    ],
)
def test_only_a_changed_priority_input_starts_a_recalculation(flags, row, is_due):
    site = SchedulingSite("PriorityWeightFairShare=100", f"PriorityFlags={flags}")
    site.execute(c.ChangeRegistry(site.cluster.registry.version, (row,), now_s=site.now_s))
    assert bool(decay.due_priority_commands(site.cluster, site.now_s)) is is_due


def test_decay_reads_no_pending_job_without_accrual_limits():
    site = SchedulingSite("PriorityWeightAge=100", "AccountingStorageEnforce=limits")
    assert decay.due_priority_commands(site.cluster.with_(pending=None), site.now_s + 300)
