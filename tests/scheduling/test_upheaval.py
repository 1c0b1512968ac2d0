"""Whatever is changed under jobs, nodes count what jobs hold, all can be shown, and every job gets its turn."""

from functools import reduce
from operator import or_

import pytest

from flurm.bridge.nodes import orders
from flurm.bridge.shown.jobs import job_info
from flurm.bridge.shown.nodes import nodes_response
from flurm.core import snapshot
from protocol import messages as wire
from protocol.codec import encode_body
from protocol.constants import MessageType, ShowFlag
from protocol.versions import NEWEST
from tests.scheduling.upheaval import Upheaval
from tests.thorough import THOROUGH


def check_counts(cluster):
    for node in cluster.nodes.values():
        held = [cluster.jobs[job_id].allocation.on(node.index).in_use for job_id in node.jobs]
        shared = reduce(or_, (each.shares[0].cores for each in held if each.shared_in is not None), 0)
        own_cpus = sum(each.held.cpus for each in held if each.shared_in is None)
        assert node.used_cores == reduce(or_, (each.shares[0].cores for each in held), 0)
        assert (node.shared_cores, node.used.cpus) == (shared, own_cpus + shared.bit_count() * node.cpus_per_core)
        assert node.used.memory_mib == sum(each.held.memory_mib for each in held)


def messages(cluster, now_s):
    """What clients would be shown, and what would end the jobs."""
    jobs = [job_info(cluster, job, NEWEST, ShowFlag.DETAIL, str) for job in cluster.jobs.values()]
    yield MessageType.RESPONSE_JOB_INFO, wire.JobInfoResponse(record_count=len(jobs), jobs=jobs)
    yield MessageType.RESPONSE_NODE_INFO, nodes_response(cluster, NEWEST, ShowFlag.DETAIL, now_s, lambda _: None)
    for node in cluster.nodes.values():
        for job in map(cluster.jobs.__getitem__, node.jobs):
            yield orders.termination(job.id, job, node, version=NEWEST, now_s=now_s, cluster=cluster)


@pytest.mark.parametrize("seed", range(100 if THOROUGH else 2))
def test_no_change_loses_a_cpu_or_leaves_a_job_behind(seed):
    story = Upheaval(seed)
    site = story.site
    for _ in range(25):
        for _ in range(10):
            story.happen()
            check_counts(site.cluster)
        assert snapshot.load(snapshot.dump(site.cluster)) == site.cluster
        assert all(encode_body(*message, NEWEST) for message in messages(site.cluster, site.now_s))
    story.calm_down()
    check_counts(site.cluster)
    assert not (site.cluster.pending or site.cluster.active or site.cluster.submitted)
