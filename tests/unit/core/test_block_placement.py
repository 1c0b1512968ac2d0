"""Blocks, segments and exclusive blocks hold in the state machine and in every part of the scheduler."""

import pytest

from flurm.bridge.info.nodes import NodeInfoCache, derived_node_flags
from flurm.config.errors import ConfigError
from flurm.core import commands as c
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import Device
from flurm.core.records.jobs import Allocation, NodeShare
from flurm.core.records.resources import Resources
from flurm.core.select.topology_block import CONSOLIDATE_SEGMENTS, EXCLUSIVE_TOPO, SPREAD_SEGMENTS
from flurm.sched.diagnostics.will_run import will_run
from protocol import messages as wire
from protocol.constants import MessageType, NodeStateFlag, PartitionFlag
from protocol.hostlist import fold
from protocol.versions import NEWEST
from tests.support.resources.gpu_site import FACTS
from tests.support.scheduling.site import SchedulingSite, make_spec, run_hetjob

TOPO = {"exclusive": EXCLUSIVE_TOPO}
URGENT = ("PreemptType=preempt/partition_prio", "PartitionName=urgent Nodes=ALL PriorityTier=9")


def block_site(*lines, blocks=2):
    """Build a cluster of base blocks with three nodes of two CPUs each."""
    topology = "".join(f"BlockName=b{n} Nodes=n[{3 * n + 1}-{3 * n + 3}]\n" for n in range(blocks))
    return SchedulingSite("TopologyPlugin=topology/block", *lines, nodes=3 * blocks, topology=topology)


def whole(count, **options):
    """Return the options of a job that fills `count` nodes."""
    return {"cpus": 2 * count, "min_nodes": count, "max_nodes": count, **options}


def nodes_of(site, job_id):
    return fold(site.job(job_id).node_names)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (whole(4), "n[7,10-12]"),
        (whole(4, segment_size=2), "n[7-8,10-11]"),
        (whole(2, segment_size=3), "n[10-11]"),
        (whole(2, segment_size=1, bit_flags=SPREAD_SEGMENTS), "n[7,10]"),
        (whole(4, segment_size=2, required_nodes="n[1-2,8-9]"), "n[1-2,8-9]"),
        ({"cpus": 8}, "n[7,10-12]"),
        ({"cpus": 8, "segment_size": 2}, "n[7-8,10-11]"),
        ({"cpus": 4, "min_nodes": 2, "max_nodes": 4}, "n[10-11]"),
    ],
)
def test_nodes_on_idle_cluster(options, expected):
    site = block_site(blocks=4)
    assert nodes_of(site, site.run(**options)) == expected


@pytest.mark.parametrize(
    ("options", "refusal"),
    [
        (whole(3, segment_size=2), Refusal.REQUESTED_TOPO_CONFIG_UNAVAILABLE),
        (whole(4, segment_size=2, required_nodes="n1"), Refusal.REQUESTED_TOPO_CONFIG_UNAVAILABLE),
        (whole(6, segment_size=2), Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        (whole(2, required_nodes="n[3-4]"), Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
    ],
)
def test_job_that_never_fits_the_blocks_is_rejected(options, refusal):
    site = block_site()
    site.submit(**whole(options["min_nodes"]))  # The cached answer for this job must not be reused.
    assert site.submit(**options) is refusal


@pytest.mark.parametrize(
    ("options", "expected"),
    [({}, "g[3-4]"), ({"mem_per_tres": "gres:gpu:600"}, "g[1-4]"), ({"cpus_per_tres": "gres:gpu:3"}, "g[1-4]")],
)
def test_gpu_job_spans_the_blocks_that_its_cpus_and_memory_per_gpu_need(options, expected):
    lines = "TopologyPlugin=topology/block", "GresTypes=gpu", "NodeName=g[1-4] CPUs=4 RealMemory=1000 Gres=gpu:2"
    site = SchedulingSite(*lines, topology="BlockName=a Nodes=g[1-2]\nBlockName=b Nodes=g[3-4]\n")
    facts, devices = FACTS.with_(cpus=4, real_memory_mib=1000), (Device("gpu", 0), Device("gpu", 1))
    for name in ("g1", "g2", "g3", "g4"):
        site.execute(c.RegisterNode(name, facts, (), reported_gres=devices, now_s=site.now_s))
    assert nodes_of(site, site.run(num_tasks=None, tres_per_job="gres:gpu:4", **options)) == expected


def test_segments_avoid_nodes_that_are_too_full():
    site = block_site()
    site.run(required_nodes="n1")
    assert nodes_of(site, site.run(**whole(4, segment_size=2))) == "n[2-5]"


def test_segments_keep_to_one_alternative_of_a_constraint():
    site = block_site(blocks=4)
    features = {name: ("a",) if node.index // 3 % 2 else ("b",) for name, node in site.cluster.nodes.items()}
    nodes = {name: node.with_(features=features[name]) for name, node in site.cluster.nodes.items()}
    site.cluster = site.cluster.with_(nodes=site.cluster.nodes.update(nodes), shape_version=99)
    assert nodes_of(site, site.run(**whole(4, segment_size=2, features="[a|b]"))) == "n[4-5,10-11]"


def test_low_weight_is_preferred_to_a_tight_fit():
    topology = "BlockName=a Nodes=x[1-2]\nBlockName=b Nodes=n[1-3]\n"
    lines = "TopologyPlugin=topology/block", "NodeName=x[1-2] CPUs=2 RealMemory=1000 Weight=9"
    site = SchedulingSite(*lines, nodes=3, topology=topology)
    assert nodes_of(site, site.run(**whole(2))) == "n[1-2]"


def test_only_a_one_node_job_runs_outside_all_blocks():
    site = block_site("NodeName=x[1-2] CPUs=2 RealMemory=1000")
    assert nodes_of(site, site.run(required_nodes="x1")) == "x1"
    assert site.run(**whole(2, required_nodes="x[1-2]")) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE


def test_consolidated_segments_are_planned_for_when_one_larger_block_is_free():
    site = block_site(blocks=4)
    first, _ = site.run(**whole(2, required_nodes="n[1-2]")), site.run(**whole(2, required_nodes="n[7-8]", minutes=20))
    options = whole(4, segment_size=2, bit_flags=CONSOLIDATE_SEGMENTS)
    assert will_run(site.cluster, make_spec(**options), site.now_s).start_s == site.job(first).end_s
    job = site.run(**options)
    assert site.plan.verdicts[job].start_s == site.job(first).end_s
    assert "in segments of 2 nodes" in site.explain(job)


def test_preemption_frees_whole_segments():
    site = block_site(*URGENT, "PreemptMode=CANCEL")
    victim = site.run(**whole(2, required_nodes="n[1-2]"))
    job = site.run(**whole(4, segment_size=2, partition="urgent"))
    site.wait(5)
    assert (site.states(victim), nodes_of(site, job)) == ("PREEMPTED", "n[1-2,4-5]")


either_is_exclusive = pytest.mark.parametrize(("first", "second"), [(TOPO, {}), ({}, TOPO)])


@either_is_exclusive
def test_job_waits_for_the_other_job_in_its_block(first, second):
    site = block_site()
    running = site.run(required_nodes="n1", **first)
    end_s = site.job(running).end_s
    assert will_run(site.cluster, make_spec(required_nodes="n2", **second), site.now_s).start_s == end_s
    job = site.run(required_nodes="n2", **second)
    assert (site.states(job), site.plan.verdicts[job].start_s) == ("PENDING", end_s)
    assert ("other jobs hold exclusively" if first else "in blocks without other jobs") in site.explain(job)
    site.cancel(running)
    assert site.states(job) == "RUNNING"


@either_is_exclusive
def test_jobs_of_one_cycle_get_separate_blocks(first, second):
    site = block_site()
    jobs = site.submit(**first), site.run(**second)
    assert [nodes_of(site, job) for job in jobs] == ["n4", "n1"]


@either_is_exclusive
def test_components_get_separate_blocks(first, second):
    site = block_site()
    assert [nodes_of(site, job) for job in run_hetjob(site, make_spec(**first), make_spec(**second))] == ["n4", "n1"]


@either_is_exclusive
@pytest.mark.parametrize(("mode", "states"), [("CANCEL", "PREEMPTED RUNNING"), ("SUSPEND,GANG", "RUNNING PENDING")])
def test_preemption_empties_the_block_unless_it_only_suspends(first, second, mode, states):
    site = block_site(*URGENT, f"PreemptMode={mode}")
    bystander, victim = site.run(required_nodes="n4"), site.run(required_nodes="n1", **first)
    job = site.run(partition="urgent", excluded_nodes="n[1,4-6]", **second)
    site.wait(5)
    assert site.states(bystander, victim, job) == f"RUNNING {states}"


@either_is_exclusive
def test_outdated_plan_does_not_share_an_exclusive_block(first, second):
    site = block_site()
    site.run(required_nodes="n1", **first)
    job = site.submit(**second)
    allocation = Allocation((NodeShare(1, 1, Resources(1, 100)),), exclusive_in="default" if second else None)
    site.execute(c.ApplyPlan(starts=(c.StartDecision(job, allocation, "debug"),), now_s=site.now_s))
    assert site.states(job) == "PENDING"


def test_backfill_does_not_delay_a_job_that_waits_for_an_empty_block():
    site = block_site(blocks=1)
    site.run()
    assert site.states(site.run(**TOPO), site.run(minutes=60), site.run(minutes=5)) == "PENDING PENDING RUNNING"


def test_exclusive_job_is_not_backfilled_into_a_block_with_a_planned_node():
    site = block_site()
    site.run(**whole(3))
    site.run(**whole(4))
    assert site.states(site.run(minutes=60, **TOPO), site.run(minutes=5, **TOPO)) == "PENDING RUNNING"


def test_idle_nodes_of_a_held_block_are_shown_as_blocked():
    site, cache = block_site(), NodeInfoCache()

    def blocked():
        infos = cache.list_nodes(site.cluster, NEWEST, 0, lambda name: None)
        return [info.name for info in infos if info.node_state & NodeStateFlag.BLOCKED]

    job = site.run(**TOPO)
    assert blocked() == ["n5", "n6"]
    assert derived_node_flags(site.cluster) == dict.fromkeys(blocked(), NodeStateFlag.BLOCKED)
    site.cancel(job)
    assert blocked() == []


@pytest.mark.parametrize("key", ["ExclusiveTopo=YES", "Exclusive=TOPO"])
@pytest.mark.keys("PartitionName.Exclusive", "PartitionName.ExclusiveTopo")
def test_exclusive_partition_gives_whole_nodes_and_blocks(key):
    site = block_site(f"PartitionName=own Nodes=ALL {key}", blocks=1)
    assert site.job(site.run(partition="own")).allocation.held.cpus == 2
    assert site.states(site.run()) == "PENDING"


def test_partition_can_be_made_exclusive():
    site = block_site(blocks=1)
    update = wire.PartitionUpdate(name="debug", flags=PartitionFlag.EXCLUSIVE_TOPO)
    site.send_rpc(MessageType.REQUEST_UPDATE_PARTITION, update, 0)
    assert site.states(site.run(), site.run()) == "RUNNING PENDING"


def test_options_have_no_effect_in_a_tree():
    site = SchedulingSite("TopologyPlugin=topology/tree", topology="SwitchName=s Nodes=n[1-2]")
    assert site.states(site.run(segment_size=2, **TOPO), site.run()) == "RUNNING RUNNING"


@pytest.mark.parametrize(
    ("plugin", "unit", "parameter", "order"),
    [
        ("tree", "Switch", "SwitchAsNodeRank", "n2 n4 n1 n3"),
        ("block", "Block", "BlockAsNodeRank", "n2 n4 n1 n3"),
        ("tree", "Switch", "BlockAsNodeRank", "n1 n2 n3 n4"),
    ],
)
@pytest.mark.keys("TopologyParam.BlockAsNodeRank", "TopologyParam.SwitchAsNodeRank")
def test_nodes_are_ranked_by_topology(plugin, unit, parameter, order):
    topology = f"{unit}Name=a Nodes=n[2,4]\n{unit}Name=b Nodes=n[1,3]\n"
    site = SchedulingSite(f"TopologyPlugin=topology/{plugin}", f"TopologyParam={parameter}", nodes=4, topology=topology)
    assert site.cluster.node_order == tuple(order.split())


def test_other_exclusive_modes_of_a_partition():
    partitions = block_site(*(f"PartitionName={mode} Exclusive={mode}" for mode in ("node", "user"))).cluster.partitions
    assert partitions["node"].over_subscribe == "EXCLUSIVE" and partitions["user"].exclusive_user
    with pytest.raises(ConfigError, match="expected NO, NODE, USER or TOPO"):
        block_site("PartitionName=p Exclusive=rack")
