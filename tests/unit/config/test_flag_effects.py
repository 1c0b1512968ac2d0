"""Tests of the effect of the flags in PriorityFlags, SelectTypeParameters and FederationParameters."""

from types import SimpleNamespace

import pytest

from flurm.client.cluster_selection import wants_federation
from flurm.core.policy.tres import requested_tres
from flurm.core.records.registry import BILLING
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import SchedulingSite, load_config, make_spec

SMT_NODE = "NodeName=smt Sockets=2 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=1000"


@pytest.mark.keys(
    "PriorityFlags.NO_NORMAL_ALL",
    "PriorityFlags.NO_NORMAL_ASSOC",
    "PriorityFlags.NO_NORMAL_PART",
    "PriorityFlags.NO_NORMAL_QOS",
    "PriorityFlags.NO_NORMAL_TRES",
)
@pytest.mark.parametrize(
    ("factor", "priority"), [("ASSOC", 23), ("PART", 303), ("QOS", 5003), ("TRES", 7), ("ALL", 5324)]
)
def test_factor_is_not_normalized(factor, priority):
    weights = (f"PriorityWeight{name}=1" for name in ("Assoc", "Partition", "QOS", "TRES=cpu"))
    site = SchedulingSite(
        *weights, f"PriorityFlags=NO_NORMAL_{factor}", "PartitionName=p Nodes=ALL PriorityJobFactor=300"
    )
    site.set_limits("physics", "alice", priority=20)
    site.add_qos("high", priority=5000)
    assert site.job(site.submit(4, partition="p", qos="high")).priority == priority


@pytest.mark.keys("PriorityFlags.SMALL_RELATIVE_TO_TIME")
def test_size_factor_is_divided_by_the_time_limit():
    site = SchedulingSite("PriorityWeightJobSize=1000", "PriorityFlags=SMALL_RELATIVE_TO_TIME")
    assert [site.job(site.submit(4, minutes)).priority for minutes in (2, 4)] == [500, 250]


@pytest.mark.keys("PriorityFlags.MAX_TRES", "PriorityFlags.MAX_TRES_GRES")
@pytest.mark.parametrize(("flag", "billing"), [("FAIR_TREE", 111), ("MAX_TRES", 100), ("MAX_TRES_GRES", 110)])
def test_billing_takes_the_costliest_resource(flag, billing):
    site = GpuSite(f"PriorityFlags={flag}", "PartitionName=p Nodes=ALL TRESBillingWeights=cpu=1,node=100,gres/gpu=10")
    assert requested_tres(site.cluster, make_spec(tres_per_node="gres/gpu:1"), "p")[BILLING] == billing


def count_started(flags, **options):
    """Return how many one-task jobs run at once on a node with 2 sockets, 4 cores and 8 threads."""
    site = SchedulingSite(f"SelectTypeParameters={flags}", SMT_NODE)
    return sum(site.job(site.run(required_nodes="smt", **options)).allocation is not None for _ in range(9))


@pytest.mark.keys("SelectTypeParameters.CR_Core", "SelectTypeParameters.CR_Socket")
@pytest.mark.parametrize(("flag", "jobs"), [("CR_Core", 4), ("CR_Socket", 2)])
def test_unit_of_allocation_limits_jobs_regardless_of_memory(flag, jobs):
    assert count_started(flag, memory_per_node_mib=600) == jobs


@pytest.mark.keys(
    "SelectTypeParameters.CR_CPU_Memory",
    "SelectTypeParameters.CR_Core_Memory",
    "SelectTypeParameters.CR_Memory",
    "SelectTypeParameters.CR_Socket_Memory",
)
@pytest.mark.parametrize("flag", ["CR_CPU_Memory", "CR_Core_Memory", "CR_Socket_Memory", "CR_Memory"])
def test_memory_is_consumed(flag):
    assert count_started(flag, memory_per_node_mib=600) == 1


@pytest.mark.keys("SelectTypeParameters.CR_LLN")
@pytest.mark.parametrize(("flags", "nodes"), [("CR_Core", 1), ("CR_Core,CR_LLN", 2)])
def test_jobs_go_to_the_least_loaded_node(flags, nodes):
    site = SchedulingSite(f"SelectTypeParameters={flags}")
    assert len({site.job(site.run()).allocation.node_mask for _ in range(2)}) == nodes


@pytest.mark.keys("SelectTypeParameters.CR_CORE_DEFAULT_DIST_BLOCK")
@pytest.mark.parametrize(("flags", "sockets"), [("CR_Core", 2), ("CR_Core,CR_CORE_DEFAULT_DIST_BLOCK", 1)])
def test_cores_fill_one_socket_first(flags, sockets):
    site = GpuSite(f"SelectTypeParameters={flags}")
    job = site.run(2, tres_per_socket="gres/gpu:1", sockets_per_node=1, max_nodes=1)
    assert len(site.gres_indexes(job)) == sockets


@pytest.mark.keys("SelectTypeParameters.CR_Pack_Nodes")
@pytest.mark.parametrize(("flags", "tasks"), [("CR_Core", [3, 3]), ("CR_Core,CR_Pack_Nodes", [5, 1])])
def test_tasks_fill_one_node_first(flags, tasks):
    site = GpuSite(f"SelectTypeParameters={flags}")
    step = site.create_step(site.run(16, min_nodes=2, required_nodes="g[1-2]"), num_tasks=6, min_nodes=2)
    assert [share.tasks for share in step.shares] == tasks


@pytest.mark.keys("SelectTypeParameters.ENFORCE_BINDING_GRES", "SelectTypeParameters.CR_ENFORCE_BINDING_GRES")
@pytest.mark.parametrize("flag", ["", ",ENFORCE_BINDING_GRES", ",CR_ENFORCE_BINDING_GRES"])
def test_job_waits_for_the_cores_of_its_gpu(flag):
    site = GpuSite(f"SelectTypeParameters=CR_Core{flag}")
    jobs = [site.run_gres("gpu:a:1", 4, max_nodes=1) for _ in range(2)]
    assert [site.job(job).allocation is not None for job in jobs] == [True, not flag]


@pytest.mark.keys("FederationParameters.fed_display")
@pytest.mark.parametrize("line", ["", "FederationParameters=fed_display"])
def test_commands_show_the_federation_by_default(line):
    assert wants_federation("squeue", {}, SimpleNamespace(config=load_config(line))) == bool(line)
