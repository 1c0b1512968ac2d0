"""Tests for MaxMemPerCPU, MaxMemPerNode and MaxCPUsPerNode with jobs whose per-node usage is implicit."""

import pytest

from flurm.core.commands import RegisterNode, RequeueJob, SubmitJob, UpdateJob
from flurm.core.jobs.targets import Target
from flurm.core.jobs.validation import validate_submission
from flurm.core.policy.effective_limits import PART_TIME_LIMIT
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.gres import Device
from flurm.core.records.resources import Resources
from flurm.sched.diagnostics.explain import explain_job
from tests.support.core.world import World
from tests.support.resources.gpu_site import FACTS, GpuSite
from tests.support.scheduling.site import SchedulingSite, make_spec

SMALL_NODE = "NodeName=small CPUs=4 RealMemory=400"
ALL_MEMORY, EXCLUSIVE = {"memory_per_node_mib": 0}, {"exclusive": 0}


def site_with(limit, *lines):
    return SchedulingSite(*lines, f"PartitionName=p Nodes=ALL {limit}", cpus=8)


@pytest.mark.parametrize(
    ("options", "cpus_per_task", "total_cpus"),
    [
        ({"num_tasks": None, "cpus_per_task": 2}, 5, 5),
        ({"num_tasks": None}, 5, 5),
        ({"num_tasks": 2, "min_nodes": 2, "cpus_per_task": 1}, 5, 10),
        ({"num_tasks": 3, "cpus_per_task": 1}, 1, 5),
    ],
)
def test_max_mem_per_cpu_adds_cpus_but_not_tasks(options, cpus_per_task, total_cpus):
    site = site_with("MaxMemPerCPU=100")
    job = site.job(site.run(partition="p", memory_per_node_mib=500, **options))
    assert (job.spec.cpus_per_task, job.allocation.held.cpus) == (cpus_per_task, total_cpus)


@pytest.mark.parametrize("partitions", [("p",), ("p", "closed")])
@pytest.mark.parametrize(
    ("options", "cpus"),
    [({"memory_per_cpu_mib": 450}, 6), ({"memory_per_node_mib": 900}, 5), ({"cpus_per_task": 3}, 3)],
)
def test_raised_cpus_per_task_updates_tres_per_task(partitions, options, cpus):
    site = site_with("MaxMemPerCPU=200", "PartitionName=closed Nodes=ALL State=DOWN")
    spec = site.job(site.run(partitions=partitions, **{"cpus_per_task": 2, "tres_per_task": "cpu=2"} | options)).spec
    assert (spec.cpus_per_task, spec.tres_per_task) == (cpus, f"cpu={cpus}")


@pytest.mark.parametrize("partitions", [("p",), ("p", "closed")])
def test_max_mem_per_cpu_applies_to_mem_zero(partitions):
    site = site_with("MaxMemPerCPU=200", "PartitionName=closed Nodes=ALL State=DOWN")
    job = site.job(site.run(partitions=partitions, **ALL_MEMORY))
    assert (job.allocation.held, job.spec.cpus_per_task) == (Resources(5, 1000), 5)


def update_as_root(site, job, **changes):
    site.execute(UpdateJob(0, Target(job), spec_changes=changes, now_s=site.now_s))


def mem_per_cpu(mib):
    return {"memory_per_cpu_mib": mib, "memory_per_node_mib": None}


def mem_per_node(mib):
    return {"memory_per_cpu_mib": None, "memory_per_node_mib": mib}


@pytest.mark.parametrize(
    ("options", "changes", "cpus", "mib"),
    [
        (mem_per_cpu(300), mem_per_cpu(400), 4, 400),
        (mem_per_cpu(300), mem_per_cpu(50), 1, 50),
        (mem_per_cpu(300), mem_per_node(50), 1, 50),
        (mem_per_cpu(300), {"cpus_per_task": 2}, 6, 600),
        (mem_per_cpu(300), {"partitions": ("debug",)}, 1, 300),
        (mem_per_cpu(300), {"partitions": ("debug", "p")}, 1, 300),
        (mem_per_cpu(300), {"nice": 1}, 3, 300),
        (mem_per_cpu(300) | {"cpus_per_task": 2, "tres_per_task": "cpu=2"}, mem_per_cpu(50), 2, 100),
        (mem_per_node(600), mem_per_node(50), 1, 50),
        (mem_per_node(600), {"num_tasks": 2}, 6, 600),
        (mem_per_node(600), {"partitions": ("debug",)}, 1, 600),
        (mem_per_node(600) | {"cpus": 2}, mem_per_node(50), 2, 50),
    ],
    ids=str,
)
def test_update_recomputes_cpus_added_for_memory(options, changes, cpus, mib):
    site = site_with("MaxMemPerCPU=100")
    job = site.submit(partition="p", **options)
    update_as_root(site, job, **changes)
    site.wait()
    assert site.states(job) == "RUNNING"
    assert site.job(job).allocation.held == Resources(cpus, mib)
    assert site.job(job).spec.tres_per_task == options.get("tres_per_task")


def test_cpus_added_at_start_are_removed_when_memory_is_lowered():
    site = site_with("MaxMemPerCPU=100", "PartitionName=closed Nodes=ALL State=DOWN")
    job = site.run(partitions=("p", "closed"), **mem_per_node(600))
    site.execute(RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(1)
    update_as_root(site, job, **mem_per_node(50))
    site.wait(200)
    assert site.job(job).allocation.held == Resources(1, 50)


def test_cpus_added_for_default_memory_are_removed_on_partition_change():
    site = site_with("MaxMemPerCPU=100 DefMemPerNode=400", "PartitionName=q Nodes=ALL DefMemPerNode=70")
    job = site.submit(partition="p")
    update_as_root(site, job, partitions=("q",))
    site.wait()
    assert site.job(job).allocation.held == Resources(1, 70)


def test_time_min_above_all_partition_limits_is_rejected():
    site = site_with("MaxTime=60")
    site.add_qos("long", flags=PART_TIME_LIMIT)
    assert site.submit(1, 120, partition="p", time_min_min=90) is Refusal.INVALID_TIME_MIN_LIMIT
    for options in ({"time_min_min": 60}, {"partitions": ("p", "debug")}, {"qos": "long"}):
        assert site.states(site.run(1, 120, partition="p", **{"time_min_min": 90} | options)) == "RUNNING"


def test_memory_beyond_allowance_of_all_cpus_requires_exclusive():
    site = site_with("MaxMemPerCPU=100")
    assert site.submit(partition="p", **ALL_MEMORY) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert site.states(site.run(partition="p", **ALL_MEMORY, **EXCLUSIVE)) == "RUNNING"


@pytest.mark.parametrize("options", [ALL_MEMORY, EXCLUSIVE])
def test_whole_node_request_selects_node_within_max_mem_per_node(options):
    site = site_with("MaxMemPerNode=400", SMALL_NODE)
    assert site.job(site.run(partition="p", **options)).node_names == ("small",)
    assert site.reason(site.run(partition="p", required_nodes="n1", **options)) is Reason.TOO_MUCH_MEMORY


@pytest.mark.parametrize("options", [ALL_MEMORY, EXCLUSIVE, {"cpus": 8, "max_nodes": 1}, {"cpus": 11, "max_nodes": 2}])
def test_job_exceeding_max_mem_per_node_pends(options):
    site = site_with("MaxMemPerNode=500")
    assert site.reason(site.run(partition="p", **options)) is Reason.TOO_MUCH_MEMORY


def test_exclusive_job_avoids_nodes_above_max_cpus_per_node():
    assert site_with("MaxCPUsPerNode=4").submit(partition="p", **EXCLUSIVE) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    site = site_with("MaxCPUsPerNode=4", SMALL_NODE)
    first, second = site.run(partition="p", **EXCLUSIVE), site.run(partition="p", **EXCLUSIVE)
    assert (site.job(first).node_names, site.states(second)) == (("small",), "PENDING")


def smt_site(limit, select_params="CR_CPU"):
    """Build a cluster whose partition `p` has one 3-core, 6-thread node and MaxCPUsPerNode=`limit`."""
    node = "NodeName=two Sockets=1 CoresPerSocket=3 ThreadsPerCore=2 RealMemory=900"
    return SchedulingSite(
        f"SelectTypeParameters={select_params}", node, f"PartitionName=p Nodes=two MaxCPUsPerNode={limit}"
    )


def test_odd_max_cpus_per_node_can_be_fully_used():
    site = smt_site(5)
    job = site.run(5, partition="p")
    assert (site.job(job).allocation.shares[0].held.cpus, site.states(site.run(partition="p"))) == (5, "PENDING")


def test_odd_max_cpus_per_node_is_not_exceeded():
    site, error = smt_site(5), Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert site.states(site.run(4, partition="p"), site.run(2, partition="p")) == "RUNNING PENDING"
    assert site.submit(partition="p", **EXCLUSIVE) is error
    assert site.submit(partition="p", min_cpus_per_node=6, ntasks_per_socket=1) is error
    assert smt_site(5, "CR_Core").submit(5, partition="p") is error


@pytest.mark.parametrize("options", [{}, {"exclusive": 0}])
def test_max_cpus_per_socket_of_zero_runs_nothing(options):
    world = World(max_cpus_per_socket=0)
    assert world.submit_rejected(**options) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    world, partitions = World(), world.cluster.partitions
    world.submit(**options)
    world.cluster = world.cluster.with_(partitions=partitions)
    assert world.schedule() == []


def test_max_cpus_per_socket_of_zero_can_be_configured():
    site = SchedulingSite("PartitionName=none Nodes=ALL MaxCPUsPerSocket=0")
    assert site.submit(partition="none") is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE


def test_max_cpus_per_socket_does_not_apply_to_exclusive_job():
    site = site_with("MaxCPUsPerSocket=1 MaxCPUsPerNode=8", "NodeName=two Sockets=2 CoresPerSocket=4 RealMemory=900")
    assert site.states(site.run(partition="p", required_nodes="two", **EXCLUSIVE)) == "RUNNING"


@pytest.mark.parametrize("limit", ["MaxTime=5", "MaxMemPerNode=500"])
@pytest.mark.parametrize(
    ("options", "is_rejected"),
    [
        ({}, False),
        ({"memory_per_node_mib": 2000}, True),
        ({"cpus_per_task": 9}, True),
        ({"required_nodes": "n2", "reservation": "r"}, True),
        ({"required_nodes": "n1", "reservation": "r"}, False),
    ],
)
def test_job_over_limit_is_accepted_only_if_otherwise_satisfiable(limit, options, is_rejected):
    """Slurm 22.05 accepts all of these jobs."""
    site = site_with(limit)
    site.reserve(nodes="n1")
    spec = make_spec(partition="p", **{"memory_per_node_mib": 600} | options)
    newer, older = (
        validate_submission(site.cluster, SubmitJob(spec, strict=strict, now_s=site.now_s)) for strict in (True, False)
    )
    assert (newer and newer.code, older) == (Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE if is_rejected else None, None)


@pytest.mark.parametrize("limit", ["MaxTime=5", "MaxMemPerNode=50", "QOS=brief"])
def test_multi_partition_reason_comes_from_usable_partition(limit):
    site = site_with(limit, "AccountingStorageEnforce=limits")
    site.add_qos("brief", max_wall_pj=5)
    site.set_limits("physics", "alice", max_jobs=1)
    site.run()
    assert site.reason(site.run(partitions=("p", "debug"))) == "AssocMaxJobsLimit"


@pytest.mark.parametrize(
    ("options", "is_rejected"),
    [({"min_cpus_per_node": 17}, True), ({"min_cpus_per_node": 17, "cpus_per_task": 17}, False)],
    ids=str,
)
def test_mincpus_above_partition_total_is_rejected_unless_tasks_need_it(options, is_rejected):
    site = site_with("")
    rejection = validate_submission(
        site.cluster, SubmitJob(make_spec(partition="p", **options), strict=False, now_s=site.now_s)
    )
    assert (rejection and rejection.code) == (Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE if is_rejected else None)


@pytest.mark.parametrize("memory", ["RealMemory=4000", ""])
def test_non_consumable_memory_still_excludes_small_nodes(memory):
    site = SchedulingSite("SelectTypeParameters=CR_Core", f"NodeName=big CPUs=2 {memory}")
    jobs = [site.job(site.run(memory_per_node_mib=3000)) for _ in range(2)]
    assert [(*site.cluster.names_by_share(job), job.allocation.held.memory_mib) for job in jobs] == [("big", 0)] * 2


@pytest.mark.parametrize(
    ("options", "mib", "cpus"),
    [
        ({"ntasks_per_node": 2, "cpus_per_task": 2}, 500, 5),
        ({"cpus_per_task": 3}, 800, 8),
        ({"cpus_per_task": 3}, 700, 7),
        ({"ntasks_per_socket": 1}, 500, 5),
    ],
)
def test_cpus_added_for_memory_need_not_be_multiple_of_task_size(options, mib, cpus):
    site = GpuSite("MaxMemPerCPU=100")
    job = site.job(site.run(2, memory_per_node_mib=mib, **options))
    assert job.allocation.held == Resources(cpus, mib)


@pytest.mark.parametrize(
    ("tasks", "options", "gpus"),
    [
        (1, {}, [1]),
        (1, {"cpus_per_task": 2}, [1]),
        (2, {"cpus_per_task": 2}, [2]),
        (4, {"min_nodes": 2, "ntasks_per_node": 2}, [2, 2]),
        (5, {}, [3, 2]),
    ],
)
@pytest.mark.parametrize("extra_options", [{"memory_per_node_mib": 700}, {"min_cpus_per_node": 7}])
def test_extra_cpus_per_node_do_not_add_gpus(tasks, options, gpus, extra_options):
    site = GpuSite("MaxMemPerCPU=100")
    job = site.job(site.run(tasks, tres_per_task="gres/gpu:1", **options, **extra_options))
    assert [(len(share.gres), share.held.cpus) for share in job.allocation.shares] == [(count, 7) for count in gpus]


@pytest.mark.parametrize(
    ("tasks", "options", "mib", "cpus"),
    [(2, {}, 400, 4), (2, {}, 1200, 12), (8, {}, 1600, 16), (2, {"cpus_per_task": 3}, 1600, 16)],
)
@pytest.mark.keys("SelectTypeParameters.CR_ONE_TASK_PER_CORE")
def test_one_task_per_core_counts_all_threads_for_max_mem_per_cpu(tasks, options, mib, cpus):
    node = "NodeName=t Sockets=2 CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1600"
    site = SchedulingSite("SelectTypeParameters=CR_Core_Memory,CR_ONE_TASK_PER_CORE", "MaxMemPerCPU=100", node)
    job = site.job(site.run(tasks, required_nodes="t", memory_per_node_mib=mib, **options))
    assert job.allocation.held == Resources(cpus, mib)


def test_one_task_per_core_treats_cpus_per_gpu_as_cores():
    node = "NodeName=t Sockets=2 CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1600 Gres=gpu:2"
    site = GpuSite("SelectTypeParameters=CR_Core_Memory,CR_ONE_TASK_PER_CORE", "DefCpuPerGPU=4", node)
    facts = FACTS.with_(cpus=16, real_memory_mib=1600)
    site.execute(RegisterNode("t", facts, (), reported_gres=(Device("gpu", 0), Device("gpu", 1)), now_s=site.now_s))
    assert site.job(site.run_gres("gpu:1", on="t")).allocation.held.cpus == 8


SMT_NODES = (
    "NodeName=t[1-2] Sockets=2 CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1600",
    "PartitionName=t Nodes=t[1-2]",
)


@pytest.mark.parametrize(
    ("options", "cpus"),
    [
        ({"min_cpus_per_node": 4}, [8]),
        ({"min_cpus_per_node": 4, "min_nodes": 2}, [8, 8]),
        ({"min_cpus_per_node": 8, "memory_per_node_mib": 700}, [16]),
        ({"min_cpus_per_node": 4, "memory_per_node_mib": 1200}, [12]),
        ({"min_cpus_per_node": 6, "cpus_per_task": 2}, [6]),
    ],
)
def test_one_task_per_core_treats_mincpus_as_tasks_by_default(options, cpus):
    site = SchedulingSite("SelectTypeParameters=CR_Core_Memory,CR_ONE_TASK_PER_CORE", "MaxMemPerCPU=100", *SMT_NODES)
    job = site.job(site.run(partition="t", num_tasks=None, **options))
    assert [share.held.cpus for share in job.allocation.shares] == cpus


@pytest.mark.parametrize("unit", ["CR_Core_Memory", "CR_Socket_Memory"])
@pytest.mark.parametrize(("tasks", "cpus_per_task", "min_cpus"), [(12, 2, 5), (6, 4, 7)])
def test_mincpus_does_not_spread_tasks(unit, tasks, cpus_per_task, min_cpus):
    site = SchedulingSite(f"SelectTypeParameters={unit}", *SMT_NODES)
    job = site.job(site.run(tasks, partition="t", cpus_per_task=cpus_per_task, min_cpus_per_node=min_cpus))
    assert [share.held.cpus for share in job.allocation.shares] == [16, 8]


@pytest.mark.parametrize("extra_options", [{"memory_per_node_mib": 700}, {"min_cpus_per_node": 7}])
def test_explanation_includes_per_node_minimum_cpus(extra_options):
    site = GpuSite("MaxMemPerCPU=100")
    site.run(2, required_nodes="g1")
    job = site.run(2, min_nodes=2, tres_per_task="gres/gpu:1", **extra_options)
    assert " 14 CPUs and " in site.explain(job)
    assert "the job needs 14 CPUs on" in " ".join(explain_job(site.cluster, job, site.now_s).sentences)


@pytest.mark.parametrize(("tasks", "cpus", "shares"), [(2, 4, [(2, 4)]), (2, 12, [(1, 6), (1, 6)])])
def test_extra_total_cpus_do_not_add_gpus(tasks, cpus, shares):
    """Such a request results from `scontrol update NumCPUs=`."""
    site = GpuSite()
    job = site.job(site.run(tasks, tres_per_task="gres/gpu:1", min_cpus=cpus))
    assert [(len(share.gres), share.held.cpus) for share in job.allocation.shares] == shares
