"""An operation on one node does not scan all other nodes."""

from flurm.accounting.events.nodes import node_events
from flurm.core import commands as c
from flurm.core.change_set import apply_tracked
from flurm.core.records.gres import Device
from flurm.core.records.nodes import Node, NodeFacts
from protocol.constants import DbdMessageType as Dbd
from tests.support.call_count import count_calls
from tests.support.core.configured_site import ConfiguredSite
from tests.support.core.world import ROOT, World


def test_node_deletion_cost_is_independent_of_pending_jobs():
    def measure_calls(jobs):
        world = World(nodes=30)
        pending = [world.job(world.submit()) for _ in range(jobs)]
        count = count_calls(lambda: world.do(c.DeleteNodes(ROOT, "n1", now_s=world.now_s)))
        assert len(world.cluster.nodes) == 29 and all(world.job(job.id) is job for job in pending)
        return count

    assert measure_calls(20) < measure_calls(0) + 20


def test_registration_with_configured_gpus_emits_no_accounting_event():
    def register_and_measure(gpu_count, nodes):
        """Register a GPU node and return (cost of generating its accounting events, the events)."""
        site = ConfiguredSite("GresTypes=gpu", "AccountingStorageTRES=gres/gpu", f"NodeName=g[1-{nodes}] Gres=gpu:2")
        devices, events = tuple(Device("gpu", index) for index in range(gpu_count)), []
        change = apply_tracked(
            site.cluster, c.RegisterNode("g1", NodeFacts(cpus=1, real_memory_mib=1), reported_gres=devices, now_s=1)
        )
        assert change.outcome.cluster.shape_version > site.cluster.shape_version
        return count_calls(lambda: events.extend(node_events(change))), events

    (few, _), (many, events) = register_and_measure(2, 2), register_and_measure(2, 200)
    assert (events, many < few + 200) == ([], True)


def test_dynamic_node_join_emits_cluster_tres_event():
    node = Node("d1", 0, cpus=4)
    command = c.RegisterNode("d1", NodeFacts(cpus=4, real_memory_mib=1), dynamic_node=node, now_s=1)
    (kind, event), *_ = node_events(apply_tracked(ConfiguredSite("MaxNodeCount=3").cluster, command))
    assert (kind, event.cluster_nodes, event.tres_str.partition(",")[0]) == (Dbd.DBD_CLUSTER_TRES, "n[1-2],d1", "1=8")


def test_configure_indexes_nodes_in_linear_time():
    compared = []

    class ComparisonCountingName(str):
        __hash__ = str.__hash__

        def __eq__(self, other):
            compared.append(other)
            return str.__eq__(self, other)

    nodes = tuple(Node(ComparisonCountingName(f"n{number}"), 0) for number in range(200))
    world = World()
    world.do(c.Configure(now_s=world.now_s, settings=world.cluster.settings, nodes=nodes, partitions=()))
    assert len(compared) < 10 * len(nodes)
    assert [world.cluster.nodes[node.name].index for node in nodes] == list(range(200))
