"""What holds for a job with `-p a,b` does not depend on which of them it names first."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs import acceptance
from flurm.core.jobs.entitlement import completed
from flurm.core.policy.terms import DENY_LIMIT, PART_MIN_NODE
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.registry import CPU, Association
from flurm.sched.admission import admitted
from flurm.sched.forecast import will_run
from flurm.sched.queue import partitions_to_try
from tests.core.world import BOB
from tests.scheduling.site import Site, spec_of

APART = ("PartitionName=a Nodes=n1", "PartitionName=b Nodes=n2")
BOTH_ORDERS = pytest.mark.parametrize("named", [("a", "b"), ("b", "a")])


def site_where_bob_has(**qos_by_partition):
    site = Site("AccountingStorageEnforce=associations,qos", *APART)
    site.qos("high")
    rows = enumerate(qos_by_partition.items(), 10)
    site.rows(*(Association("here", "physics", "bob", name, id=id_, qos=qos) for id_, (name, qos) in rows))
    return site


@BOTH_ORDERS
@pytest.mark.parametrize(("has", "answer"), [("a", Refusal.INVALID_ACCOUNT), ("ab", 1)])
def test_it_needs_an_association_in_each(named, has, answer):
    site = site_where_bob_has(**dict.fromkeys(has, ()))
    assert site.submit(user=BOB, account="physics", partitions=named) == answer


@BOTH_ORDERS
@pytest.mark.parametrize(("qos", "answer"), [("high", Refusal.INVALID_QOS), ("normal", 1)])
def test_each_of_these_has_to_have_its_qos(named, qos, answer):
    site = site_where_bob_has(a=("1", "2"), b=("1",))
    assert site.submit(user=BOB, account="physics", partitions=named, qos=qos) == answer


@BOTH_ORDERS
def test_while_it_waits_it_counts_among_its_users_jobs_in_each(named):
    site = Site(*APART)
    limited = site.cluster.partitions["b"].with_(max_jobs_per_user=1)
    site.cluster = site.cluster.with_(partitions=site.cluster.partitions.set("b", limited))
    assert [site.submit(partitions=named) for _ in range(2)] == [1, Refusal.MAX_JOBS]


@pytest.mark.parametrize("named", [("shut", "two"), ("two",)])
def test_a_qos_that_is_free_of_min_nodes_has_it_run_there_as_it_is(named):
    site = Site("PartitionName=two Nodes=ALL MinNodes=2", "PartitionName=shut Nodes=ALL State=DOWN")
    site.qos("thin", PART_MIN_NODE)
    asked = {"partitions": named, "qos": "thin", "num_tasks": None}
    spec = completed(site.cluster, spec_of(**asked | {"partitions": ("two",)}))
    assert will_run(site.cluster, spec, site.now_s).nodes.bit_count() == 1
    job = site.job(site.run(**asked))
    assert (job.partition, len(job.node_names)) == ("two", 1)


def test_it_is_not_made_wider_while_a_job_completes_in_the_partition_that_fits():
    site = Site("PartitionName=two Nodes=n[2-3] MinNodes=2", *APART, nodes=3)
    job = site.submit(partitions=("two", "a"), num_tasks=None)
    found = admitted(site.cluster, (job,), lambda _: frozenset(), completing=frozenset("a"))
    assert [partitions_to_try(found.cluster, found.cluster.jobs[each]) for each in found.order] == []


@pytest.mark.parametrize(("cpus", "is_a_full", "run_in"), [(1, False, "a a"), (1, True, "b b"), (2, False, "a b")])
def test_the_parts_of_a_heterogeneous_job_go_where_there_is_room(cpus, is_a_full, run_in):
    site = Site("PartitionName=a Nodes=n[1-2]" if cpus == 1 else APART[0], "PartitionName=b Nodes=n[3-4]", nodes=4)
    if is_a_full:
        site.run(4, partition="a")
    part = c.SubmitJob(spec_of(cpus, partitions=("a", "b")), now_s=site.now_s)
    job = site.do(part.with_(followers=(part,))).job_id
    site.wait()
    assert site.states(job, job + 1) == "RUNNING RUNNING"
    assert f"{site.job(job).partition} {site.job(job + 1).partition}" == run_in


def _two_parts_beside_a_limit(limited: str) -> tuple[Site, c.SubmitJob]:
    """Each part fills a node, and the limited partition allows only one of them."""
    qos = {name: " QOS=few" if name == limited else "" for name in "ab"}
    lines = f"PartitionName=a Nodes=n[1-2]{qos['a']}", f"PartitionName=b Nodes=n[3-4]{qos['b']}"
    site = Site("AccountingStorageEnforce=limits", *lines, nodes=4)
    site.qos("few", grp_tres={CPU: 3})
    part = c.SubmitJob(spec_of(2, partitions=("a", "b")), now_s=site.now_s)
    return site, part.with_(followers=(part,))


def test_parts_that_a_limit_keeps_from_sharing_a_partition_start_in_two():
    site, parts = _two_parts_beside_a_limit("a")
    job = site.do(parts).job_id
    site.wait()
    assert site.states(job, job + 1) == "RUNNING RUNNING"


def test_parts_wait_for_room_in_their_first_partition_where_a_limit_bars_the_second():
    site, parts = _two_parts_beside_a_limit("b")
    site.run(4, partition="a")
    job = site.do(parts).job_id
    site.wait()
    assert site.reason(job) is Reason.RESOURCES


@BOTH_ORDERS
def test_a_max_wall_below_its_least_time_keeps_it_out_of_that_partition_only(named):
    site = Site("AccountingStorageEnforce=limits", "PartitionName=a Nodes=n1 QOS=brief", APART[1])
    site.qos("brief", max_wall_pj=3)
    job = site.run(1, None, partitions=named, time_min_min=10)
    assert (site.states(job), site.job(job).partition) == ("RUNNING", "b")
    assert site.submit(1, None, partition="a", time_min_min=10) is Refusal.INVALID_TIME_MIN_LIMIT


@pytest.mark.parametrize("rule", ["ReqResv=YES", "AllowAccounts=arts", "DenyQos=normal"])
def test_a_forecast_names_no_partition_that_keeps_it_out(rule):
    site = Site("AccountingStorageEnforce=associations", f"{APART[0]} {rule}", APART[1])
    spec = completed(site.cluster, spec_of(partitions=("a", "b")))
    assert will_run(site.cluster, spec, site.now_s).partition == "b"


@BOTH_ORDERS
def test_it_is_not_told_of_a_reservation_that_only_one_of_them_requires(named):
    site = Site("AccountingStorageEnforce=limits", f"{APART[0]} ReqResv=YES", APART[1])
    site.limit("physics", max_jobs=1)
    site.run()
    assert site.reason(site.run(partitions=named)) == "AssocMaxJobsLimit"


@BOTH_ORDERS
@pytest.mark.parametrize(("most", "is_refused"), [(3, True), (4, False)])
def test_deny_on_limit_counts_parts_together_in_each(named, most, is_refused):
    site = Site("AccountingStorageEnforce=limits", f"{APART[0]} QOS=few", APART[1])
    site.qos("few", DENY_LIMIT, grp_tres={CPU: most})
    site.limit("physics", grp_tres={CPU: 4}, max_tres_pj={CPU: 4})
    part = c.SubmitJob(spec_of(2, partitions=named), now_s=site.now_s)
    assert (acceptance.check(site.cluster, part.with_(followers=(part,))) is not None) == is_refused


@BOTH_ORDERS
@pytest.mark.parametrize("limit", [{"max_tres_pj": {CPU: 1}}, {"grp_tres": {CPU: 1}}, {"max_wall_pj": 5}])
def test_a_forecast_passes_over_a_partition_whose_limit_it_could_never_keep(named, limit):
    site = Site("AccountingStorageEnforce=limits", f"{APART[0]} QOS=few", APART[1])
    site.qos("few", **limit)
    foretold = [
        will_run(site.cluster, completed(site.cluster, spec_of(2, partitions=e)), site.now_s) for e in (named, ("a",))
    ]
    assert [each.partition for each in foretold] == [site.job(site.run(2, partitions=named)).partition, "a"]
