"""Node selection for a wide job takes time linear in the node count, since all other jobs wait for it."""

import pytest

from flurm.core.jobs.targets import parse_array
from flurm.core.select.exponential_search import first_sufficient
from tests.support.call_count import count_calls
from tests.support.scheduling.site import SchedulingSite

URGENT_PARTITION = "PartitionName=urgent Nodes=ALL PriorityTier=2"


@pytest.mark.parametrize("offers", [0, 1, 8, 9, 16, 17, 100])
def test_first_sufficient_candidate_is_found_in_few_attempts(offers):
    for needed in range(offers + 2):
        tried = []

        def attempt(offer, needed=needed, tried=tried):
            tried.append(offer)
            return offer if offer >= needed else None

        assert first_sufficient(iter(range(offers)), attempt) == (needed if needed < offers else None)
        assert len(tried) == len(set(tried)) <= 18


def test_contiguous_search_is_linear():
    def measure_calls(nodes):
        site = SchedulingSite(nodes=nodes)
        job = site.submit(2, min_nodes=2, max_nodes=2, contiguous=True, required_nodes=f"n{nodes}")
        count = count_calls(site.wait)
        assert site.job(job).node_names == (f"n{nodes - 1}", f"n{nodes}")
        return count

    assert measure_calls(80) < 2.2 * measure_calls(40)


def test_victim_search_for_memory_is_linear():
    def measure_calls(nodes):
        site = SchedulingSite(
            "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL", URGENT_PARTITION, nodes=nodes, cpus=8
        )
        site.run(array=parse_array(f"1-{nodes}"), memory_per_node_mib=1000)
        job = site.submit(nodes - 3, partition="urgent", memory_per_cpu_mib=600)
        count = count_calls(site.wait)
        assert site.states(job) == "RUNNING" and len(site.cluster.active) == 3 + 1
        return count

    assert measure_calls(128) < 2.4 * measure_calls(64)


def test_leaf_switch_search_is_linear():
    def measure_calls(nodes):
        leaves = "".join(f"SwitchName=s{n} Nodes=n[{2 * n + 1}-{2 * n + 2}]\n" for n in range(nodes // 2))
        top = f"SwitchName=top Switches=s[0-{nodes // 2 - 1}]\n"
        site = SchedulingSite("TopologyPlugin=topology/tree", nodes=nodes, topology=leaves + top)
        job = site.submit(nodes - 3, memory_per_cpu_mib=600)
        count = count_calls(site.wait)
        assert len(site.job(job).node_names) == nodes - 3
        return count

    assert measure_calls(256) < 2.4 * measure_calls(128)
