"""The rules for a job with `-p a,b` do not depend on the order of its partitions."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs import validation
from flurm.core.jobs.access_checks import resolve_spec
from flurm.core.policy.effective_limits import DENY_LIMIT, PART_MIN_NODE
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.registry import CPU, Association
from flurm.sched.diagnostics.will_run import will_run
from flurm.sched.partition_access import admit_queue
from flurm.sched.queue import partitions_to_try
from tests.support.core.world import BOB
from tests.support.scheduling.site import SchedulingSite, make_spec

DISJOINT_PARTITIONS = ("PartitionName=a Nodes=n1", "PartitionName=b Nodes=n2")
BOTH_ORDERS = pytest.mark.parametrize("partitions", [("a", "b"), ("b", "a")])


def site_with_partition_associations(**qos_by_partition):
    """Build a cluster in which Bob has a physics association, with the given QOS IDs, in each partition."""
    site = SchedulingSite("AccountingStorageEnforce=associations,qos", *DISJOINT_PARTITIONS)
    site.add_qos("high")
    rows = enumerate(qos_by_partition.items(), 10)
    site.put_rows(*(Association("here", "physics", "bob", name, id=id_, qos=qos) for id_, (name, qos) in rows))
    return site


@BOTH_ORDERS
@pytest.mark.parametrize(("associated", "expected"), [("a", Refusal.INVALID_ACCOUNT), ("ab", 1)])
def test_job_needs_association_in_every_partition(partitions, associated, expected):
    site = site_with_partition_associations(**dict.fromkeys(associated, ()))
    assert site.submit(user=BOB, account="physics", partitions=partitions) == expected


@BOTH_ORDERS
@pytest.mark.parametrize(("qos", "expected"), [("high", Refusal.INVALID_QOS), ("normal", 1)])
def test_every_partition_association_must_allow_qos(partitions, qos, expected):
    site = site_with_partition_associations(a=("1", "2"), b=("1",))
    assert site.submit(user=BOB, account="physics", partitions=partitions, qos=qos) == expected


@BOTH_ORDERS
def test_pending_job_counts_towards_limit_of_every_partition(partitions):
    site = SchedulingSite(*DISJOINT_PARTITIONS)
    limited = site.cluster.partitions["b"].with_(max_jobs_per_user=1)
    site.cluster = site.cluster.with_(partitions=site.cluster.partitions.set("b", limited))
    assert [site.submit(partitions=partitions) for _ in range(2)] == [1, Refusal.MAX_JOBS]


@pytest.mark.parametrize("partitions", [("shut", "two"), ("two",)])
def test_qos_exempt_from_min_nodes_is_not_widened(partitions):
    site = SchedulingSite("PartitionName=two Nodes=ALL MinNodes=2", "PartitionName=shut Nodes=ALL State=DOWN")
    site.add_qos("thin", PART_MIN_NODE)
    options = {"partitions": partitions, "qos": "thin", "num_tasks": None}
    spec = resolve_spec(site.cluster, make_spec(**options | {"partitions": ("two",)}))
    assert will_run(site.cluster, spec, site.now_s).nodes.bit_count() == 1
    job = site.job(site.run(**options))
    assert (job.partition, len(job.node_names)) == ("two", 1)


def test_complete_wait_does_not_widen_job_for_other_partition():
    site = SchedulingSite("PartitionName=two Nodes=n[2-3] MinNodes=2", *DISJOINT_PARTITIONS, nodes=3)
    job = site.submit(partitions=("two", "a"), num_tasks=None)
    admission = admit_queue(site.cluster, (job,), lambda _: frozenset(), completing=frozenset("a"))
    assert [partitions_to_try(admission.cluster, admission.cluster.jobs[job_id]) for job_id in admission.order] == []


@pytest.mark.parametrize(("cpus", "is_a_full", "run_in"), [(1, False, "a a"), (1, True, "b b"), (2, False, "a b")])
def test_hetjob_components_use_partitions_with_free_resources(cpus, is_a_full, run_in):
    site = SchedulingSite(
        "PartitionName=a Nodes=n[1-2]" if cpus == 1 else DISJOINT_PARTITIONS[0], "PartitionName=b Nodes=n[3-4]", nodes=4
    )
    if is_a_full:
        site.run(4, partition="a")
    component = c.SubmitJob(make_spec(cpus, partitions=("a", "b")), now_s=site.now_s)
    job = site.execute(component.with_(other_components=(component,))).job_id
    site.wait()
    assert site.states(job, job + 1) == "RUNNING RUNNING"
    assert f"{site.job(job).partition} {site.job(job + 1).partition}" == run_in


def _hetjob_with_partition_limit(limited: str) -> tuple[SchedulingSite, c.SubmitJob]:
    """Return (site, hetjob submission). Each component fills a node, and partition `limited` allows only one."""
    qos = {name: " QOS=few" if name == limited else "" for name in "ab"}
    lines = f"PartitionName=a Nodes=n[1-2]{qos['a']}", f"PartitionName=b Nodes=n[3-4]{qos['b']}"
    site = SchedulingSite("AccountingStorageEnforce=limits", *lines, nodes=4)
    site.add_qos("few", grp_tres={CPU: 3})
    component = c.SubmitJob(make_spec(2, partitions=("a", "b")), now_s=site.now_s)
    return site, component.with_(other_components=(component,))


def test_hetjob_splits_across_partitions_to_respect_limit():
    site, hetjob = _hetjob_with_partition_limit("a")
    job = site.execute(hetjob).job_id
    site.wait()
    assert site.states(job, job + 1) == "RUNNING RUNNING"


def test_hetjob_pends_for_resources_if_limit_excludes_second_partition():
    site, hetjob = _hetjob_with_partition_limit("b")
    site.run(4, partition="a")
    job = site.execute(hetjob).job_id
    site.wait()
    assert site.reason(job) is Reason.RESOURCES


@BOTH_ORDERS
def test_max_wall_below_time_min_excludes_only_that_partition(partitions):
    site = SchedulingSite(
        "AccountingStorageEnforce=limits", "PartitionName=a Nodes=n1 QOS=brief", DISJOINT_PARTITIONS[1]
    )
    site.add_qos("brief", max_wall_pj=3)
    job = site.run(1, None, partitions=partitions, time_min_min=10)
    assert (site.states(job), site.job(job).partition) == ("RUNNING", "b")
    assert site.submit(1, None, partition="a", time_min_min=10) is Refusal.INVALID_TIME_MIN_LIMIT


@pytest.mark.parametrize("rule", ["ReqResv=YES", "AllowAccounts=arts", "DenyQos=normal"])
def test_forecast_skips_inaccessible_partition(rule):
    site = SchedulingSite(
        "AccountingStorageEnforce=associations", f"{DISJOINT_PARTITIONS[0]} {rule}", DISJOINT_PARTITIONS[1]
    )
    spec = resolve_spec(site.cluster, make_spec(partitions=("a", "b")))
    assert will_run(site.cluster, spec, site.now_s).partition == "b"


@BOTH_ORDERS
def test_reason_ignores_req_resv_of_one_partition(partitions):
    site = SchedulingSite(
        "AccountingStorageEnforce=limits", f"{DISJOINT_PARTITIONS[0]} ReqResv=YES", DISJOINT_PARTITIONS[1]
    )
    site.set_limits("physics", max_jobs=1)
    site.run()
    assert site.reason(site.run(partitions=partitions)) == "AssocMaxJobsLimit"


@BOTH_ORDERS
@pytest.mark.parametrize(("max_cpus", "is_rejected"), [(3, True), (4, False)])
def test_deny_on_limit_sums_components_in_every_partition(partitions, max_cpus, is_rejected):
    site = SchedulingSite(
        "AccountingStorageEnforce=limits", f"{DISJOINT_PARTITIONS[0]} QOS=few", DISJOINT_PARTITIONS[1]
    )
    site.add_qos("few", DENY_LIMIT, grp_tres={CPU: max_cpus})
    site.set_limits("physics", grp_tres={CPU: 4}, max_tres_pj={CPU: 4})
    component = c.SubmitJob(make_spec(2, partitions=partitions), now_s=site.now_s)
    assert (
        validation.validate_submission(site.cluster, component.with_(other_components=(component,))) is not None
    ) == is_rejected


@BOTH_ORDERS
@pytest.mark.parametrize("limit", [{"max_tres_pj": {CPU: 1}}, {"grp_tres": {CPU: 1}}, {"max_wall_pj": 5}])
def test_forecast_skips_partition_with_unsatisfiable_limit(partitions, limit):
    site = SchedulingSite(
        "AccountingStorageEnforce=limits", f"{DISJOINT_PARTITIONS[0]} QOS=few", DISJOINT_PARTITIONS[1]
    )
    site.add_qos("few", **limit)
    forecasts = [
        will_run(site.cluster, resolve_spec(site.cluster, make_spec(2, partitions=e)), site.now_s)
        for e in (partitions, ("a",))
    ]
    assert [forecast.partition for forecast in forecasts] == [
        site.job(site.run(2, partitions=partitions)).partition,
        "a",
    ]
