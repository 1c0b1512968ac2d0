"""MaxMemPerCPU, MaxMemPerNode and MaxCPUsPerNode for jobs that do not name what they will have of a node."""

import pytest

from flurm.core.commands import RegisterNode, RequeueJob, SubmitJob, UpdateJob
from flurm.core.jobs.acceptance import check
from flurm.core.jobs.targets import Target
from flurm.core.policy.terms import PART_TIME_LIMIT
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.gres import Device
from flurm.core.records.resources import Resources
from flurm.sched.explain import explain
from tests.resources.gpu_site import FACTS, GpuSite
from tests.scheduling.site import Site, spec_of

SMALL = "NodeName=small CPUs=4 RealMemory=400"
ALL_MEMORY, WHOLE = {"memory_per_node_mib": 0}, {"exclusive": 0}


def site_with(limit, *lines):
    return Site(*lines, f"PartitionName=p Nodes=ALL {limit}", cpus=8)


@pytest.mark.parametrize(
    ("asked", "of_a_task", "in_all"),
    [
        ({"num_tasks": None, "cpus_per_task": 2}, 5, 5),
        ({"num_tasks": None}, 5, 5),
        ({"num_tasks": 2, "min_nodes": 2, "cpus_per_task": 1}, 5, 10),
        ({"num_tasks": 3, "cpus_per_task": 1}, 1, 5),
    ],
)
def test_cpus_that_pay_for_memory_make_a_task_wider_and_start_no_more_of_them(asked, of_a_task, in_all):
    site = site_with("MaxMemPerCPU=100")
    job = site.job(site.run(partition="p", memory_per_node_mib=500, **asked))
    assert (job.spec.cpus_per_task, job.allocation.held.cpus) == (of_a_task, in_all)


@pytest.mark.parametrize("partitions", [("p",), ("p", "closed")])
@pytest.mark.parametrize(
    ("asked", "cpus"), [({"memory_per_cpu_mib": 450}, 6), ({"memory_per_node_mib": 900}, 5), ({"cpus_per_task": 3}, 3)]
)
def test_a_task_that_a_limit_or_a_hook_has_made_wider_is_so_in_its_tres_too(partitions, asked, cpus):
    site = site_with("MaxMemPerCPU=200", "PartitionName=closed Nodes=ALL State=DOWN")
    spec = site.job(site.run(partitions=partitions, **{"cpus_per_task": 2, "tres_per_task": "cpu=2"} | asked)).spec
    assert (spec.cpus_per_task, spec.tres_per_task) == (cpus, f"cpu={cpus}")


@pytest.mark.parametrize("partitions", [("p",), ("p", "closed")])
def test_all_memory_of_a_node_is_paid_for_like_an_amount(partitions):
    site = site_with("MaxMemPerCPU=200", "PartitionName=closed Nodes=ALL State=DOWN")
    job = site.job(site.run(partitions=partitions, **ALL_MEMORY))
    assert (job.allocation.held, job.spec.cpus_per_task) == (Resources(5, 1000), 5)


def change(site, job, **changes):
    site.do(UpdateJob(0, Target(job), spec_changes=changes, now_s=site.now_s))


def of_a_cpu(mib):
    return {"memory_per_cpu_mib": mib, "memory_per_node_mib": None}


def of_a_node(mib):
    return {"memory_per_cpu_mib": None, "memory_per_node_mib": mib}


@pytest.mark.parametrize(
    ("asked", "changes", "cpus", "mib"),
    [
        (of_a_cpu(300), of_a_cpu(400), 4, 400),
        (of_a_cpu(300), of_a_cpu(50), 1, 50),
        (of_a_cpu(300), of_a_node(50), 1, 50),
        (of_a_cpu(300), {"cpus_per_task": 2}, 6, 600),
        (of_a_cpu(300), {"partitions": ("debug",)}, 1, 300),
        (of_a_cpu(300), {"partitions": ("debug", "p")}, 1, 300),
        (of_a_cpu(300), {"nice": 1}, 3, 300),
        (of_a_cpu(300) | {"cpus_per_task": 2, "tres_per_task": "cpu=2"}, of_a_cpu(50), 2, 100),
        (of_a_node(600), of_a_node(50), 1, 50),
        (of_a_node(600), {"num_tasks": 2}, 6, 600),
        (of_a_node(600), {"partitions": ("debug",)}, 1, 600),
        (of_a_node(600) | {"cpus": 2}, of_a_node(50), 2, 50),
    ],
    ids=str,
)
def test_a_changed_job_pays_for_its_memory_as_if_it_had_been_submitted_so(asked, changes, cpus, mib):
    site = site_with("MaxMemPerCPU=100")
    job = site.submit(partition="p", **asked)
    change(site, job, **changes)
    site.wait()
    assert site.states(job) == "RUNNING"
    assert site.job(job).allocation.held == Resources(cpus, mib)
    assert site.job(job).spec.tres_per_task == asked.get("tres_per_task")


def test_what_was_paid_for_memory_at_the_start_is_given_back_with_that_memory():
    site = site_with("MaxMemPerCPU=100", "PartitionName=closed Nodes=ALL State=DOWN")
    job = site.run(partitions=("p", "closed"), **of_a_node(600))
    site.do(RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(1)
    change(site, job, **of_a_node(50))
    site.wait(200)
    assert site.job(job).allocation.held == Resources(1, 50)


def test_a_default_that_was_paid_for_stays_behind_in_its_partition():
    site = site_with("MaxMemPerCPU=100 DefMemPerNode=400", "PartitionName=q Nodes=ALL DefMemPerNode=70")
    job = site.submit(partition="p")
    change(site, job, partitions=("q",))
    site.wait()
    assert site.job(job).allocation.held == Resources(1, 70)


def test_a_job_is_refused_whose_least_time_no_partition_of_it_allows():
    site = site_with("MaxTime=60")
    site.qos("long", flags=PART_TIME_LIMIT)
    assert site.submit(1, 120, partition="p", time_min_min=90) is Refusal.INVALID_TIME_MIN_LIMIT
    for asked in ({"time_min_min": 60}, {"partitions": ("p", "debug")}, {"qos": "long"}):
        assert site.states(site.run(1, 120, partition="p", **{"time_min_min": 90} | asked)) == "RUNNING"


def test_more_memory_than_all_cpus_pay_for_comes_with_the_whole_node_alone():
    site = site_with("MaxMemPerCPU=100")
    assert site.submit(partition="p", **ALL_MEMORY) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert site.states(site.run(partition="p", **ALL_MEMORY, **WHOLE)) == "RUNNING"


@pytest.mark.parametrize("asked", [ALL_MEMORY, WHOLE])
def test_who_takes_what_a_node_has_gets_one_that_is_within_the_limit_of_memory(asked):
    site = site_with("MaxMemPerNode=400", SMALL)
    assert site.job(site.run(partition="p", **asked)).node_names == ("small",)
    assert site.reason(site.run(partition="p", required_nodes="n1", **asked)) is Reason.TOO_MUCH_MEMORY


@pytest.mark.parametrize("asked", [ALL_MEMORY, WHOLE, {"cpus": 8, "max_nodes": 1}, {"cpus": 11, "max_nodes": 2}])
def test_a_job_waits_that_would_have_too_much_memory_of_a_node(asked):
    site = site_with("MaxMemPerNode=500")
    assert site.reason(site.run(partition="p", **asked)) is Reason.TOO_MUCH_MEMORY


def test_no_node_is_given_whole_that_has_more_cpus_than_the_partition_may_use():
    assert site_with("MaxCPUsPerNode=4").submit(partition="p", **WHOLE) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    site = site_with("MaxCPUsPerNode=4", SMALL)
    first, second = site.run(partition="p", **WHOLE), site.run(partition="p", **WHOLE)
    assert (site.job(first).node_names, site.states(second)) == (("small",), "PENDING")


def with_threads(limit, counted="CR_CPU"):
    node = "NodeName=two Sockets=1 CoresPerSocket=3 ThreadsPerCore=2 RealMemory=900"
    return Site(f"SelectTypeParameters={counted}", node, f"PartitionName=p Nodes=two MaxCPUsPerNode={limit}")


def test_a_job_may_have_all_of_a_limit_that_ends_within_a_core():
    site = with_threads(5)
    job = site.run(5, partition="p")
    assert (site.job(job).allocation.shares[0].held.cpus, site.states(site.run(partition="p"))) == (5, "PENDING")


def test_a_limit_that_ends_within_a_core_is_not_exceeded():
    site, refused = with_threads(5), Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert site.states(site.run(4, partition="p"), site.run(2, partition="p")) == "RUNNING PENDING"
    assert site.submit(partition="p", **WHOLE) is refused
    assert site.submit(partition="p", min_cpus_per_node=6, ntasks_per_socket=1) is refused
    assert with_threads(5, "CR_Core").submit(5, partition="p") is refused


def test_the_limit_of_a_socket_keeps_nobody_from_a_whole_node():
    site = site_with("MaxCPUsPerSocket=1 MaxCPUsPerNode=8", "NodeName=two Sockets=2 CoresPerSocket=4 RealMemory=900")
    assert site.states(site.run(partition="p", required_nodes="two", **WHOLE)) == "RUNNING"


@pytest.mark.parametrize("limit", ["MaxTime=5", "MaxMemPerNode=500"])
@pytest.mark.parametrize(
    ("asked", "is_refused"),
    [
        ({}, False),
        ({"memory_per_node_mib": 2000}, True),
        ({"cpus_per_task": 9}, True),
        ({"required_nodes": "n2", "reservation": "r"}, True),
        ({"required_nodes": "n1", "reservation": "r"}, False),
    ],
)
def test_a_job_waits_for_a_limit_only_if_it_could_run_without(limit, asked, is_refused):
    """Slurm 22.05 takes them all."""
    site = site_with(limit)
    site.reserve(nodes="n1")
    spec = spec_of(partition="p", **{"memory_per_node_mib": 600} | asked)
    newer, older = (check(site.cluster, SubmitJob(spec, strict=each, now_s=site.now_s)) for each in (True, False))
    assert (newer and newer.code, older) == (Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE if is_refused else None, None)


@pytest.mark.parametrize("limit", ["MaxTime=5", "MaxMemPerNode=50", "QOS=brief"])
def test_a_job_in_several_partitions_is_told_why_it_waits_in_one_that_can_run_it(limit):
    site = site_with(limit, "AccountingStorageEnforce=limits")
    site.qos("brief", max_wall_pj=5)
    site.limit("physics", "alice", max_jobs=1)
    site.run()
    assert site.reason(site.run(partitions=("p", "debug"))) == "AssocMaxJobsLimit"


@pytest.mark.parametrize(
    ("asked", "is_refused"),
    [({"min_cpus_per_node": 17}, True), ({"min_cpus_per_node": 17, "cpus_per_task": 17}, False)],
    ids=str,
)
def test_more_cpus_on_a_node_than_the_whole_partition_has_are_refused_unless_the_tasks_need_them(asked, is_refused):
    site = site_with("")
    refusal = check(site.cluster, SubmitJob(spec_of(partition="p", **asked), strict=False, now_s=site.now_s))
    assert (refusal and refusal.code) == (Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE if is_refused else None)


@pytest.mark.parametrize("memory", ["RealMemory=4000", ""])
def test_memory_that_is_not_counted_keeps_a_job_off_nodes_that_are_known_to_be_too_small(memory):
    site = Site("SelectTypeParameters=CR_Core", f"NodeName=big CPUs=2 {memory}")
    jobs = [site.job(site.run(memory_per_node_mib=3000)) for _ in range(2)]
    assert [(*site.cluster.names_by_share(each), each.allocation.held.memory_mib) for each in jobs] == [("big", 0)] * 2


@pytest.mark.parametrize(
    ("asked", "mib", "cpus"),
    [
        ({"ntasks_per_node": 2, "cpus_per_task": 2}, 500, 5),
        ({"cpus_per_task": 3}, 800, 8),
        ({"cpus_per_task": 3}, 700, 7),
        ({"ntasks_per_socket": 1}, 500, 5),
    ],
)
def test_cpus_that_pay_for_memory_need_not_come_out_in_whole_tasks(asked, mib, cpus):
    site = GpuSite("MaxMemPerCPU=100")
    job = site.job(site.run(2, memory_per_node_mib=mib, **asked))
    assert job.allocation.held == Resources(cpus, mib)


@pytest.mark.parametrize(
    ("tasks", "asked", "cards"),
    [
        (1, {}, [1]),
        (1, {"cpus_per_task": 2}, [1]),
        (2, {"cpus_per_task": 2}, [2]),
        (4, {"min_nodes": 2, "ntasks_per_node": 2}, [2, 2]),
        (5, {}, [3, 2]),
    ],
)
@pytest.mark.parametrize("more", [{"memory_per_node_mib": 700}, {"min_cpus_per_node": 7}])
def test_cpus_beyond_those_of_the_tasks_bring_no_cards(tasks, asked, cards, more):
    site = GpuSite("MaxMemPerCPU=100")
    job = site.job(site.run(tasks, tres_per_task="gres/gpu:1", **asked, **more))
    assert [(len(each.gres), each.held.cpus) for each in job.allocation.shares] == [(count, 7) for count in cards]


@pytest.mark.parametrize(
    ("tasks", "asked", "mib", "cpus"),
    [(2, {}, 400, 4), (2, {}, 1200, 12), (8, {}, 1600, 16), (2, {"cpus_per_task": 3}, 1600, 16)],
)
def test_with_one_task_a_core_all_threads_pay_for_memory(tasks, asked, mib, cpus):
    node = "NodeName=t Sockets=2 CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1600"
    site = Site("SelectTypeParameters=CR_Core_Memory,CR_ONE_TASK_PER_CORE", "MaxMemPerCPU=100", node)
    job = site.job(site.run(tasks, required_nodes="t", memory_per_node_mib=mib, **asked))
    assert job.allocation.held == Resources(cpus, mib)


def test_with_one_task_a_core_each_cpu_of_a_card_is_a_core():
    node = "NodeName=t Sockets=2 CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1600 Gres=gpu:2"
    site = GpuSite("SelectTypeParameters=CR_Core_Memory,CR_ONE_TASK_PER_CORE", "DefCpuPerGPU=4", node)
    facts = FACTS.with_(cpus=16, real_memory_mib=1600)
    site.do(RegisterNode("t", facts, (), found=(Device("gpu", 0), Device("gpu", 1)), now_s=site.now_s))
    assert site.job(site.gres("gpu:1", on="t")).allocation.held.cpus == 8


THREADED = "NodeName=t[1-2] Sockets=2 CoresPerSocket=4 ThreadsPerCore=2 RealMemory=1600", "PartitionName=t Nodes=t[1-2]"


@pytest.mark.parametrize(
    ("asked", "cpus"),
    [
        ({"min_cpus_per_node": 4}, [8]),
        ({"min_cpus_per_node": 4, "min_nodes": 2}, [8, 8]),
        ({"min_cpus_per_node": 8, "memory_per_node_mib": 700}, [16]),
        ({"min_cpus_per_node": 4, "memory_per_node_mib": 1200}, [12]),
        ({"min_cpus_per_node": 6, "cpus_per_task": 2}, [6]),
    ],
)
def test_with_one_task_a_core_the_least_cpus_are_tasks_where_nothing_else_counts_these(asked, cpus):
    site = Site("SelectTypeParameters=CR_Core_Memory,CR_ONE_TASK_PER_CORE", "MaxMemPerCPU=100", *THREADED)
    job = site.job(site.run(partition="t", num_tasks=None, **asked))
    assert [each.held.cpus for each in job.allocation.shares] == cpus


@pytest.mark.parametrize("unit", ["CR_Core_Memory", "CR_Socket_Memory"])
@pytest.mark.parametrize(("tasks", "each", "least"), [(12, 2, 5), (6, 4, 7)])
def test_tasks_beyond_the_least_cpus_of_their_nodes_are_not_spread(unit, tasks, each, least):
    site = Site(f"SelectTypeParameters={unit}", *THREADED)
    job = site.job(site.run(tasks, partition="t", cpus_per_task=each, min_cpus_per_node=least))
    assert [share.held.cpus for share in job.allocation.shares] == [16, 8]


@pytest.mark.parametrize("more", [{"memory_per_node_mib": 700}, {"min_cpus_per_node": 7}])
def test_why_counts_the_least_cpus_of_each_node(more):
    site = GpuSite("MaxMemPerCPU=100")
    site.run(2, required_nodes="g1")
    job = site.run(2, min_nodes=2, tres_per_task="gres/gpu:1", **more)
    assert " 14 CPUs and " in site.why(job)
    assert "the job needs 14 CPUs on" in " ".join(explain(site.cluster, job, site.now_s).sentences)


@pytest.mark.parametrize(("tasks", "cpus", "shares"), [(2, 4, [(2, 4)]), (2, 12, [(1, 6), (1, 6)])])
def test_more_cpus_in_all_bring_no_further_cards(tasks, cpus, shares):
    """As after `scontrol update NumCPUs=`."""
    site = GpuSite()
    job = site.job(site.run(tasks, tres_per_task="gres/gpu:1", min_cpus=cpus))
    assert [(len(each.gres), each.held.cpus) for each in job.allocation.shares] == shares
