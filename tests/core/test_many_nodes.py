"""What is done for each of many nodes does not cost a look at all the others."""

from flurm.accounting.chronicle import nodes as chronicle
from flurm.core import commands as c
from flurm.core.records.gres import Device
from flurm.core.records.nodes import Node, NodeFacts
from flurm.core.watching import watched
from protocol.constants import DbdMessageType as Dbd
from tests.core.site import Site
from tests.core.test_many_jobs import calls_of
from tests.core.world import ROOT, World


def test_a_job_that_has_no_nodes_costs_next_to_nothing_when_a_node_is_deleted():
    def calls(jobs):
        world = World(nodes=30)
        waiting = [world.job(world.submit()) for _ in range(jobs)]
        count = calls_of(lambda: world.do(c.DeleteNodes(ROOT, "n1", now_s=world.now_s)))
        assert len(world.cluster.nodes) == 29 and all(world.job(job.id) is job for job in waiting)
        return count

    assert calls(20) < calls(0) + 20


def test_a_node_that_registers_with_the_cards_that_were_configured_is_no_news_for_the_history():
    def reported(cards, nodes):
        site = Site("GresTypes=gpu", "AccountingStorageTRES=gres/gpu", f"NodeName=g[1-{nodes}] Gres=gpu:2")
        found, told = tuple(Device("gpu", index) for index in range(cards)), []
        change = watched(site.cluster, c.RegisterNode("g1", NodeFacts(cpus=1, real_memory_mib=1), found=found, now_s=1))
        assert change.outcome.cluster.shape_version > site.cluster.shape_version
        return calls_of(lambda: told.extend(chronicle.of(change))), told

    (few, _), (many, told) = reported(2, 2), reported(2, 200)
    assert (told, many < few + 200) == ([], True)


def test_a_node_that_joins_is_news_for_the_history():
    joins = Node("d1", 0, cpus=4)
    command = c.RegisterNode("d1", NodeFacts(cpus=4, real_memory_mib=1), joins=joins, now_s=1)
    (kind, told), *_ = chronicle.of(watched(Site("MaxNodeCount=3").cluster, command))
    assert (kind, told.cluster_nodes, told.tres_str.partition(",")[0]) == (Dbd.DBD_CLUSTER_TRES, "n[1-2],d1", "1=8")


def test_a_configuration_finds_each_nodes_place_without_a_look_at_those_before_it():
    compared = []

    class Name(str):
        __hash__ = str.__hash__

        def __eq__(self, other):
            compared.append(other)
            return str.__eq__(self, other)

    nodes = tuple(Node(Name(f"n{number}"), 0) for number in range(200))
    world = World()
    world.do(c.Configure(now_s=world.now_s, settings=world.cluster.settings, nodes=nodes, partitions=()))
    assert len(compared) < 10 * len(nodes)
    assert [world.cluster.nodes[node.name].index for node in nodes] == list(range(200))
