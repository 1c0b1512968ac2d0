"""Under random reconfiguration, node counters stay correct, the state is encodable and every job finishes."""

from functools import reduce
from operator import or_

import pytest

from flurm.bridge.info.jobs import job_info
from flurm.bridge.info.nodes import nodes_response
from flurm.bridge.nodes import control_messages
from flurm.core import snapshot
from protocol import messages as wire
from protocol.codec import encode_body
from protocol.constants import MessageType, ShowFlag
from protocol.versions import NEWEST
from tests.support.scheduling.random_reconfiguration import ReconfiguringWorkload
from tests.thorough import THOROUGH


def assert_node_counters(cluster):
    for node in cluster.nodes.values():
        allocations = [cluster.jobs[job_id].allocation.on_node(node.index).in_use for job_id in node.jobs]
        shared = reduce(
            or_, (allocation.shares[0].cores for allocation in allocations if allocation.shared_in is not None), 0
        )
        unshared_cpus = sum(allocation.held.cpus for allocation in allocations if allocation.shared_in is None)
        assert node.used_cores == reduce(or_, (allocation.shares[0].cores for allocation in allocations), 0)
        assert (node.shared_cores, node.used.cpus) == (shared, unshared_cpus + shared.bit_count() * node.cpus_per_core)
        assert node.used.memory_mib == sum(allocation.held.memory_mib for allocation in allocations)


def iter_messages(cluster, now_s):
    """Yield the job and node info responses, and a termination request for each job on each node."""
    jobs = [job_info(cluster, job, NEWEST, ShowFlag.DETAIL, str) for job in cluster.jobs.values()]
    yield MessageType.RESPONSE_JOB_INFO, wire.JobInfoResponse(record_count=len(jobs), jobs=jobs)
    yield MessageType.RESPONSE_NODE_INFO, nodes_response(cluster, NEWEST, ShowFlag.DETAIL, now_s, lambda _: None)
    for node in cluster.nodes.values():
        for job in map(cluster.jobs.__getitem__, node.jobs):
            yield control_messages.build_termination(job.id, job, node, version=NEWEST, now_s=now_s, cluster=cluster)


@pytest.mark.parametrize("seed", range(100 if THOROUGH else 2))
def test_reconfiguration_leaks_no_cpus_and_strands_no_jobs(seed):
    workload = ReconfiguringWorkload(seed)
    site = workload.site
    for _ in range(25):
        for _ in range(10):
            workload.apply_random_event()
            assert_node_counters(site.cluster)
        assert snapshot.load(snapshot.dump(site.cluster)) == site.cluster
        assert all(encode_body(*message, NEWEST) for message in iter_messages(site.cluster, site.now_s))
    workload.restore_and_drain()
    assert_node_counters(site.cluster)
    assert not (site.cluster.pending or site.cluster.active or site.cluster.submitted)
