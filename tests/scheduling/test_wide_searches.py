"""A search for a wide job's place takes work in proportion to the nodes: all other jobs wait for it."""

import pytest

from flurm.core.jobs.targets import parse_array
from flurm.core.places.growing import first_enough
from tests.core.test_many_jobs import calls_of
from tests.scheduling.site import Site

URGENT = "PartitionName=urgent Nodes=ALL PriorityTier=2"


@pytest.mark.parametrize("offers", [0, 1, 8, 9, 16, 17, 100])
def test_the_first_offer_that_is_enough_is_found_in_few_tries(offers):
    for needed in range(offers + 2):
        tried = []

        def attempt(offer, needed=needed, tried=tried):
            tried.append(offer)
            return offer if offer >= needed else None

        assert first_enough(iter(range(offers)), attempt) == (needed if needed < offers else None)
        assert len(tried) == len(set(tried)) <= 18


def test_neighbours_of_a_node_far_down_the_row():
    def calls(nodes):
        site = Site(nodes=nodes)
        job = site.submit(2, min_nodes=2, max_nodes=2, contiguous=True, required_nodes=f"n{nodes}")
        count = calls_of(site.wait)
        assert site.job(job).node_names == (f"n{nodes - 1}", f"n{nodes}")
        return count

    assert calls(80) < 2.2 * calls(40)


def test_many_victims_whose_cores_alone_do_not_tell_how_many_must_go():
    def calls(nodes):
        site = Site("PreemptType=preempt/partition_prio", "PreemptMode=CANCEL", URGENT, nodes=nodes, cpus=8)
        site.run(array=parse_array(f"1-{nodes}"), memory_per_node_mib=1000)
        job = site.submit(nodes - 3, partition="urgent", memory_per_cpu_mib=600)
        count = calls_of(site.wait)
        assert site.states(job) == "RUNNING" and len(site.cluster.active) == 3 + 1
        return count

    assert calls(128) < 2.4 * calls(64)


def test_many_leaf_switches():
    def calls(nodes):
        leaves = "".join(f"SwitchName=s{n} Nodes=n[{2 * n + 1}-{2 * n + 2}]\n" for n in range(nodes // 2))
        top = f"SwitchName=top Switches=s[0-{nodes // 2 - 1}]\n"
        site = Site("TopologyPlugin=topology/tree", nodes=nodes, topology=leaves + top)
        job = site.submit(nodes - 3, memory_per_cpu_mib=600)
        count = calls_of(site.wait)
        assert len(site.job(job).node_names) == nodes - 3
        return count

    assert calls(256) < 2.4 * calls(128)
