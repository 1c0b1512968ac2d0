"""A job whose first place breaks a limit gets another one, if there is one that does not."""

import pytest

from flurm.core import commands as c
from flurm.core.records.registry import CPU, MEMORY, NODE
from tests.resources.gpu_site import GpuSite
from tests.scheduling.site import BOB, Site, spec_of

LIMITS = "AccountingStorageEnforce=limits"
TWO_NODES, ONE_EACH = {"min_nodes": 2, "max_nodes": 2}, {"tres_per_task": "gres/gpu:1"}


def site_with(limit, **amounts):
    site = GpuSite(LIMITS, "AccountingStorageTRES=gres/gpu,gres/gpu:a")
    known = {"cpu": CPU, "mem": MEMORY, "gpu": site.gpu, "a": site.cluster.registry.tres["gres/gpu:a"].id}
    site.limit("physics", **{limit: {known[name]: most for name, most in amounts.items()}})
    return site


def cards(site, job_id):
    allocation = site.job(job_id).allocation
    return allocation and " ".join("".join(e.type for e in share.gres) for share in allocation.shares)


@pytest.mark.parametrize(
    ("limit", "tasks", "asked"),
    [
        ({"gpu": 2}, 4, ONE_EACH | TWO_NODES),
        ({"gpu": 2}, 4, ONE_EACH),
        ({"gpu": 2}, 2, {"tres_per_job": "gres/gpu:4"}),
        ({"mem": 400}, 2, {"tres_per_job": "gres/gpu:4", "mem_per_tres": "gres/gpu:200"} | TWO_NODES),
        ({"gpu": 2, "cpu": 4}, 8, {"tres_per_job": "gres/gpu:4"} | TWO_NODES),
    ],
)
def test_cards_are_spread_so_that_the_limits_on_each_node_hold(limit, tasks, asked):
    site = site_with("max_tres_pn", **limit)
    assert cards(site, site.run(tasks, **asked)) == "aa aa"


def test_the_cards_that_a_limit_on_each_node_leaves_are_those_that_the_job_names():
    site = site_with("max_tres_pn", gpu=1)
    assert cards(site, site.run(2, tres_per_task="gres/gpu:b:1")) == "b b"


@pytest.mark.parametrize("asked", [{"threads_per_core": 1}, {"ntasks_per_core": 1}])
def test_threads_that_a_job_leaves_idle_count_when_it_is_spread(asked):
    site = Site(LIMITS, "NodeName=t[1-2] CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1000")
    site.limit("physics", max_tres_pn={CPU: 4})
    job = site.run(4, required_nodes="t[1-2]", **TWO_NODES, **asked)
    assert [each.held.cpus for each in site.job(job).allocation.shares] == [4, 4]


def test_a_part_of_a_job_is_spread_too():
    site = site_with("max_tres_pn", gpu=2)
    last = c.SubmitJob(spec_of(4, **ONE_EACH), now_s=site.now_s)
    site.do(c.SubmitJob(spec_of(), followers=(last,), now_s=site.now_s))
    site.wait()
    assert cards(site, 2) == "aa aa"


@pytest.mark.parametrize(
    ("limit", "most", "asked", "given"),
    [
        ("max_tres_pj", 0, {"tres_per_job": "gres/gpu:1"}, "b"),
        ("max_tres_pj", 1, {"tres_per_job": "gres/gpu:3"}, "abb"),
        ("grp_tres", 1, {"tres_per_node": "gres/gpu:2"} | TWO_NODES, "bb bb"),
        ("grp_tres_run_mins", 5, {"tres_per_job": "gres/gpu:1"}, "b"),
        ("max_tres_pj", 0, {"tres_per_job": "gres/gpu:a:1"}, None),
        ("max_tres_pj", 0, {"tres_per_job": "gres/gpu:1", "exclusive": 0}, None),
    ],
)
def test_who_names_no_type_of_cards_gets_one_that_he_may_have(limit, most, asked, given):
    site = site_with(limit, a=most)
    assert cards(site, site.run(2, **asked)) == given


def test_jobs_go_on_to_other_types_when_their_account_has_all_that_it_may_of_one():
    site = site_with("grp_tres", a=1)
    jobs = [site.run(tres_per_job="gres/gpu:1") for _ in range(6)]
    assert [cards(site, each) for each in jobs] == ["a", "b", "b", "b", "b", None]
    assert site.reason(jobs[-1]) == "AssocGrpGRES"


def with_a_large_node(*lines, nodes=1, **limit):
    large = "NodeName=large CPUs=8 RealMemory=8000 Features=fast", "NodeName=z CPUs=4 RealMemory=4000 Weight=9"
    site = Site(LIMITS, *large, *lines, nodes=nodes)
    site.limit("physics", **limit)
    return site


@pytest.mark.parametrize("wish", [{}, {"prefer": "fast"}])
@pytest.mark.parametrize(
    ("limit", "asked"),
    [({"max_tres_pj": {CPU: 4}}, {"exclusive": 0}), ({"grp_tres": {CPU: 4}}, {"exclusive": 0}),
     ({"max_tres_pj": {MEMORY: 4000}}, {"memory_per_node_mib": 0})],
)  # fmt: skip
def test_who_takes_all_of_a_node_gets_one_that_is_small_enough(limit, asked, wish):
    site = with_a_large_node(**limit)
    assert site.job(site.run(3, max_nodes=1, **asked, **wish)).node_names == ("z",)


def test_who_waits_for_a_node_that_is_small_enough_is_not_told_that_he_never_starts():
    site = with_a_large_node(max_tres_pj={CPU: 4})
    other, job = site.run(user=BOB, required_nodes="z"), site.run(3, max_nodes=1, exclusive=0)
    assert "is waiting for smaller nodes: on the nodes available now it would use 8 (cpu), but" in site.why(job)
    assert "cannot start as requested" in site.why(site.run(3, exclusive=0, features="fast"))
    site.cancel(other)
    assert site.job(job).node_names == ("z",)


@pytest.mark.parametrize(
    ("limit", "asked", "nodes"),
    [
        ({"max_tres_pj": {CPU: 7}}, {"exclusive": 0}, 3),
        ({"grp_tres": {CPU: 7}}, {"exclusive": 0}, 2),
        ({"grp_tres": {MEMORY: 1500}}, {"memory_per_node_mib": 400}, 3),
        ({"max_tres_mins_pj": {CPU: 70}}, {"exclusive": 0}, 3),
        ({"max_tres_pj": {CPU: 3}}, {"exclusive": 0}, 0),
    ],
)
def test_who_names_a_range_of_nodes_gets_as_many_as_his_limits_allow(limit, asked, nodes):
    site = Site(LIMITS, nodes=6)
    site.limit("physics", **limit)
    site.run(2)
    assert len(site.job(site.run(2, num_tasks=None, min_nodes=2, max_nodes=5, **asked)).node_names) == nodes


@pytest.mark.parametrize("asked", [{"partition": "small"}, {"excluded_nodes": "large,z"}])
def test_a_job_that_could_keep_a_limit_on_nodes_only_where_it_may_not_be_holds_nobody_up(asked):
    site = with_a_large_node(
        "PartitionName=small Nodes=n[1-2]", "SchedulerType=sched/builtin", nodes=2, max_tres_pj={NODE: 1}
    )
    job, behind = site.run(4, **asked), site.run(**asked)
    assert (site.reason(job), site.states(behind)) == ("AssocMaxNodePerJobLimit", "RUNNING")


@pytest.mark.parametrize(
    ("limit", "others", "said"),
    [
        ({"grp_tres": {CPU: 3}}, 0, "cannot start as requested: it needs 4 (cpu),"),
        ({"grp_tres": {CPU: 4}}, 1, "with 1 already used, and the job needs 4 more"),
        ({"grp_tres": {NODE: 1}}, 0, "cannot start as requested: it needs 2 (node),"),
        ({"grp_tres_run_mins": {CPU: 30}}, 0, "cannot start as requested: it needs 40 (cpu),"),
    ],
)
def test_a_job_is_not_told_to_wait_for_what_its_own_first_part_would_take(limit, others, said):
    site = Site(LIMITS, nodes=3)
    site.limit("physics", **limit)
    for _ in range(others):
        site.run()
    part = c.SubmitJob(spec_of(2), now_s=site.now_s)
    job = site.do(part.with_(followers=(part,))).job_id
    site.wait()
    assert said in site.why(job)


def test_parts_that_wait_for_smaller_nodes_are_told_so():
    site = with_a_large_node(nodes=2, max_tres_pj={CPU: 4})
    others = [site.run(user=BOB, required_nodes=name) for name in ("n1", "n2")]
    part = c.SubmitJob(spec_of(exclusive=0, excluded_nodes="z"), now_s=site.now_s)
    job = site.do(part.with_(followers=(c.SubmitJob(spec_of(), now_s=site.now_s),))).job_id
    site.wait()
    assert "is waiting for smaller nodes" in site.why(job)
    site.cancel(others[0])
    assert site.states(job) == "RUNNING"


def test_a_place_keeps_its_small_nodes_when_it_gives_up_the_large_one():
    site = with_a_large_node(max_tres_pj={CPU: 6})
    assert site.job(site.run(2, exclusive=0, **TWO_NODES)).node_names == ("n1", "z")


def test_a_part_that_takes_all_of_a_node_gets_one_that_is_small_enough():
    site = with_a_large_node(max_tres_pj={CPU: 4})
    part = c.SubmitJob(spec_of(3, exclusive=0, max_nodes=1), now_s=site.now_s)
    job = site.do(c.SubmitJob(spec_of(required_nodes="n1"), followers=(part,), now_s=site.now_s)).job_id
    site.wait()
    assert site.job(job + 1).node_names == ("z",)


def test_a_large_node_that_a_job_names_stays_while_it_gets_smaller_ones_beside_it():
    site = with_a_large_node("NodeName=larger CPUs=8 RealMemory=8000 Weight=0", max_tres_pj={CPU: 10})
    assert site.job(site.run(2, exclusive=0, required_nodes="large", **TWO_NODES)).node_names == ("large", "n1")


@pytest.mark.parametrize("asked", [{"threads_per_core": 1}, {"ntasks_per_core": 1}])
def test_under_cr_cpu_threads_that_a_job_leaves_idle_are_not_charged(asked):
    site = Site(
        LIMITS,
        "SelectTypeParameters=CR_CPU_Memory",
        "NodeName=t[1-2] CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1000",
    )
    site.limit("physics", max_tres_pn={CPU: 3})
    shares = site.job(site.run(6, required_nodes="t[1-2]", **TWO_NODES, **asked)).allocation.shares
    assert [(each.cores.bit_count(), each.held.cpus, each.held.memory_mib) for each in shares] == [(3, 3, 300)] * 2
