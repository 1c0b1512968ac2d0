"""Tests of jobs that list one node per task (--distribution=arbitrary, SLURM_HOSTFILE)."""

import pytest

from flurm.bridge.nodes.credentials import format_tasks_per_node
from flurm.core.records.enums import Refusal
from protocol.constants import MessageType, TaskDistribution
from tests.support.bridge.request_helpers import make_job_description
from tests.support.scheduling.site import ALICE, SchedulingSite


def submit(site, nodes="n3,n1,n3,n3", **overrides):
    fields = {
        "req_nodes": nodes,
        "num_tasks": len(nodes.split(",")),
        "task_dist": TaskDistribution.ARBITRARY,
    } | overrides
    reply = site.send_rpc(
        MessageType.REQUEST_SUBMIT_BATCH_JOB, make_job_description(user_id=ALICE, group_id=ALICE, **fields)
    )
    site.wait()
    return reply


@pytest.mark.parametrize(
    ("overrides", "cpus", "tasks"),
    [
        ({}, [1, 3], "1,3"),
        ({"cpus_per_task": 2}, [2, 6], "1,3"),
        ({"overcommit": 1}, [1, 1], "1,3"),
        ({"shared": 0}, [6, 6], "1,3"),
        ({"task_dist": TaskDistribution.BLOCK}, [3, 1], "3,1"),
    ],
)
def test_each_node_allocates_cpus_for_its_listed_tasks(overrides, cpus, tasks):
    site = SchedulingSite(nodes=3, cpus=6)
    job = site.job(submit(site, **overrides).job_id)
    assert [share.held.cpus for share in job.allocation.shares] == cpus
    assert format_tasks_per_node(job, site.cluster) == tasks


def test_job_waits_for_cpus_on_node_with_most_tasks():
    site = SchedulingSite(nodes=3, cpus=4)
    other = site.run(2, required_nodes="n3")
    job_id = submit(site).job_id
    assert site.states(job_id) == "PENDING"
    site.cancel(other)
    assert site.states(job_id) == "RUNNING"


def test_more_tasks_than_node_cpus_are_rejected():
    assert (
        SchedulingSite(nodes=3, cpus=2).submit(4, required_nodes="n3,n1,n3,n3")
        is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    )
