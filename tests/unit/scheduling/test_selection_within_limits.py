"""If a job's first allocation would violate a limit, the scheduler looks for one that does not."""

import pytest

from flurm.core import commands as c
from flurm.core.records.registry import CPU, MEMORY, NODE
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import BOB, SchedulingSite, make_spec

ENFORCE_LIMITS = "AccountingStorageEnforce=limits"
TWO_NODES, ONE_GPU_PER_TASK = {"min_nodes": 2, "max_nodes": 2}, {"tres_per_task": "gres/gpu:1"}


def site_with(limit, **amounts):
    site = GpuSite(ENFORCE_LIMITS, "AccountingStorageTRES=gres/gpu,gres/gpu:a")
    tres_ids = {"cpu": CPU, "mem": MEMORY, "gpu": site.gpu, "a": site.cluster.registry.tres["gres/gpu:a"].id}
    site.set_limits("physics", **{limit: {tres_ids[name]: maximum for name, maximum in amounts.items()}})
    return site


def gpu_types(site, job_id):
    """Return the types of a job's GPUs on each node, such as `aa ab`, or None if it is not running."""
    allocation = site.job(job_id).allocation
    return allocation and " ".join("".join(device.type for device in share.gres) for share in allocation.shares)


@pytest.mark.parametrize(
    ("limit", "tasks", "options"),
    [
        ({"gpu": 2}, 4, ONE_GPU_PER_TASK | TWO_NODES),
        ({"gpu": 2}, 4, ONE_GPU_PER_TASK),
        ({"gpu": 2}, 2, {"tres_per_job": "gres/gpu:4"}),
        ({"mem": 400}, 2, {"tres_per_job": "gres/gpu:4", "mem_per_tres": "gres/gpu:200"} | TWO_NODES),
        ({"gpu": 2, "cpu": 4}, 8, {"tres_per_job": "gres/gpu:4"} | TWO_NODES),
    ],
)
def test_gpus_are_spread_to_respect_per_node_limits(limit, tasks, options):
    site = site_with("max_tres_pn", **limit)
    assert gpu_types(site, site.run(tasks, **options)) == "aa aa"


def test_spreading_keeps_requested_gpu_type():
    site = site_with("max_tres_pn", gpu=1)
    assert gpu_types(site, site.run(2, tres_per_task="gres/gpu:b:1")) == "b b"


@pytest.mark.parametrize("options", [{"threads_per_core": 1}, {"ntasks_per_core": 1}])
def test_idle_threads_count_towards_per_node_limit(options):
    site = SchedulingSite(ENFORCE_LIMITS, "NodeName=t[1-2] CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1000")
    site.set_limits("physics", max_tres_pn={CPU: 4})
    job = site.run(4, required_nodes="t[1-2]", **TWO_NODES, **options)
    assert [share.held.cpus for share in site.job(job).allocation.shares] == [4, 4]


def test_hetjob_component_is_spread():
    site = site_with("max_tres_pn", gpu=2)
    last = c.SubmitJob(make_spec(4, **ONE_GPU_PER_TASK), now_s=site.now_s)
    site.execute(c.SubmitJob(make_spec(), other_components=(last,), now_s=site.now_s))
    site.wait()
    assert gpu_types(site, 2) == "aa aa"


@pytest.mark.parametrize(
    ("limit", "maximum", "options", "expected"),
    [
        ("max_tres_pj", 0, {"tres_per_job": "gres/gpu:1"}, "b"),
        ("max_tres_pj", 1, {"tres_per_job": "gres/gpu:3"}, "abb"),
        ("grp_tres", 1, {"tres_per_node": "gres/gpu:2"} | TWO_NODES, "bb bb"),
        ("grp_tres_run_mins", 5, {"tres_per_job": "gres/gpu:1"}, "b"),
        ("max_tres_pj", 0, {"tres_per_job": "gres/gpu:a:1"}, None),
        ("max_tres_pj", 0, {"tres_per_job": "gres/gpu:1", "exclusive": 0}, None),
    ],
)
def test_untyped_gpu_request_gets_type_within_limit(limit, maximum, options, expected):
    site = site_with(limit, a=maximum)
    assert gpu_types(site, site.run(2, **options)) == expected


def test_jobs_use_other_gpu_types_once_typed_limit_is_reached():
    site = site_with("grp_tres", a=1)
    jobs = [site.run(tres_per_job="gres/gpu:1") for _ in range(6)]
    assert [gpu_types(site, job_id) for job_id in jobs] == ["a", "b", "b", "b", "b", None]
    assert site.reason(jobs[-1]) == "AssocGrpGRES"


def site_with_large_node(*lines, nodes=1, **limit):
    large = "NodeName=large CPUs=8 RealMemory=8000 Features=fast", "NodeName=z CPUs=4 RealMemory=4000 Weight=9"
    site = SchedulingSite(ENFORCE_LIMITS, *large, *lines, nodes=nodes)
    site.set_limits("physics", **limit)
    return site


@pytest.mark.parametrize("preference", [{}, {"prefer": "fast"}])
@pytest.mark.parametrize(
    ("limit", "options"),
    [({"max_tres_pj": {CPU: 4}}, {"exclusive": 0}), ({"grp_tres": {CPU: 4}}, {"exclusive": 0}),
     ({"max_tres_pj": {MEMORY: 4000}}, {"memory_per_node_mib": 0})],
)  # fmt: skip
def test_whole_node_request_selects_node_within_limit(limit, options, preference):
    site = site_with_large_node(**limit)
    assert site.job(site.run(3, max_nodes=1, **options, **preference)).node_names == ("z",)


def test_explanation_reports_wait_for_smaller_node():
    site = site_with_large_node(max_tres_pj={CPU: 4})
    other, job = site.run(user=BOB, required_nodes="z"), site.run(3, max_nodes=1, exclusive=0)
    assert "is waiting for smaller nodes: on the nodes available now it would use 8 (cpu), but" in site.explain(job)
    assert "cannot start as requested" in site.explain(site.run(3, exclusive=0, features="fast"))
    site.cancel(other)
    assert site.job(job).node_names == ("z",)


@pytest.mark.parametrize(
    ("limit", "options", "nodes"),
    [
        ({"max_tres_pj": {CPU: 7}}, {"exclusive": 0}, 3),
        ({"grp_tres": {CPU: 7}}, {"exclusive": 0}, 2),
        ({"grp_tres": {MEMORY: 1500}}, {"memory_per_node_mib": 400}, 3),
        ({"max_tres_mins_pj": {CPU: 70}}, {"exclusive": 0}, 3),
        ({"max_tres_pj": {CPU: 3}}, {"exclusive": 0}, 0),
    ],
)
def test_node_range_is_reduced_to_fit_limits(limit, options, nodes):
    site = SchedulingSite(ENFORCE_LIMITS, nodes=6)
    site.set_limits("physics", **limit)
    site.run(2)
    assert len(site.job(site.run(2, num_tasks=None, min_nodes=2, max_nodes=5, **options)).node_names) == nodes


@pytest.mark.parametrize("options", [{"partition": "small"}, {"excluded_nodes": "large,z"}])
def test_job_that_fits_node_limit_only_on_ineligible_nodes_does_not_block(options):
    site = site_with_large_node(
        "PartitionName=small Nodes=n[1-2]", "SchedulerType=sched/builtin", nodes=2, max_tres_pj={NODE: 1}
    )
    job, behind = site.run(4, **options), site.run(**options)
    assert (site.reason(job), site.states(behind)) == ("AssocMaxNodePerJobLimit", "RUNNING")


@pytest.mark.parametrize(
    ("limit", "others", "expected"),
    [
        ({"grp_tres": {CPU: 3}}, 0, "cannot start as requested: it needs 4 (cpu),"),
        ({"grp_tres": {CPU: 4}}, 1, "with 1 already used, and the job needs 4 more"),
        ({"grp_tres": {NODE: 1}}, 0, "cannot start as requested: it needs 2 (node),"),
        ({"grp_tres_run_mins": {CPU: 30}}, 0, "cannot start as requested: it needs 40 (cpu),"),
    ],
)
def test_hetjob_explanation_does_not_count_components_as_existing_usage(limit, others, expected):
    site = SchedulingSite(ENFORCE_LIMITS, nodes=3)
    site.set_limits("physics", **limit)
    for _ in range(others):
        site.run()
    component = c.SubmitJob(make_spec(2), now_s=site.now_s)
    job = site.execute(component.with_(other_components=(component,))).job_id
    site.wait()
    assert expected in site.explain(job)


def test_hetjob_explanation_reports_wait_for_smaller_nodes():
    site = site_with_large_node(nodes=2, max_tres_pj={CPU: 4})
    others = [site.run(user=BOB, required_nodes=name) for name in ("n1", "n2")]
    component = c.SubmitJob(make_spec(exclusive=0, excluded_nodes="z"), now_s=site.now_s)
    job = site.execute(component.with_(other_components=(c.SubmitJob(make_spec(), now_s=site.now_s),))).job_id
    site.wait()
    assert "is waiting for smaller nodes" in site.explain(job)
    site.cancel(others[0])
    assert site.states(job) == "RUNNING"


def test_retry_replaces_only_large_node():
    site = site_with_large_node(max_tres_pj={CPU: 6})
    assert site.job(site.run(2, exclusive=0, **TWO_NODES)).node_names == ("n1", "z")


def test_exclusive_hetjob_component_selects_node_within_limit():
    site = site_with_large_node(max_tres_pj={CPU: 4})
    component = c.SubmitJob(make_spec(3, exclusive=0, max_nodes=1), now_s=site.now_s)
    job = site.execute(
        c.SubmitJob(make_spec(required_nodes="n1"), other_components=(component,), now_s=site.now_s)
    ).job_id
    site.wait()
    assert site.job(job + 1).node_names == ("z",)


def test_retry_keeps_required_large_node():
    site = site_with_large_node("NodeName=larger CPUs=8 RealMemory=8000 Weight=0", max_tres_pj={CPU: 10})
    assert site.job(site.run(2, exclusive=0, required_nodes="large", **TWO_NODES)).node_names == ("large", "n1")


@pytest.mark.parametrize("options", [{"threads_per_core": 1}, {"ntasks_per_core": 1}])
def test_cr_cpu_does_not_charge_idle_threads(options):
    site = SchedulingSite(
        ENFORCE_LIMITS,
        "SelectTypeParameters=CR_CPU_Memory",
        "NodeName=t[1-2] CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1000",
    )
    site.set_limits("physics", max_tres_pn={CPU: 3})
    shares = site.job(site.run(6, required_nodes="t[1-2]", **TWO_NODES, **options)).allocation.shares
    assert [(share.cores.bit_count(), share.held.cpus, share.held.memory_mib) for share in shares] == [(3, 3, 300)] * 2
