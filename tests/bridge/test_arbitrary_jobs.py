"""Jobs whose list of nodes names that of each task (--distribution=arbitrary, SLURM_HOSTFILE)."""

import pytest

from flurm.bridge.nodes.credentials import tasks_on_nodes
from flurm.core.records.enums import Refusal
from protocol.constants import MessageType, TaskDistribution
from tests.bridge.sent import description
from tests.scheduling.site import ALICE, Site


def submit(site, nodes="n3,n1,n3,n3", **more):
    asked = {"req_nodes": nodes, "num_tasks": len(nodes.split(",")), "task_dist": TaskDistribution.ARBITRARY} | more
    reply = site.ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, description(user_id=ALICE, group_id=ALICE, **asked))
    site.wait()
    return reply


@pytest.mark.parametrize(
    ("more", "cpus", "tasks"),
    [
        ({}, [1, 3], "1,3"),
        ({"cpus_per_task": 2}, [2, 6], "1,3"),
        ({"overcommit": 1}, [1, 1], "1,3"),
        ({"shared": 0}, [6, 6], "1,3"),
        ({"task_dist": TaskDistribution.BLOCK}, [3, 1], "3,1"),
    ],
)
def test_each_node_gives_the_cpus_of_the_tasks_that_are_listed_for_it(more, cpus, tasks):
    site = Site(nodes=3, cpus=6)
    job = site.job(submit(site, **more).job_id)
    assert [share.held.cpus for share in job.allocation.shares] == cpus
    assert tasks_on_nodes(job, site.cluster) == tasks


def test_it_waits_for_room_on_the_node_that_has_most_of_its_tasks():
    site = Site(nodes=3, cpus=4)
    other = site.run(2, required_nodes="n3")
    job_id = submit(site).job_id
    assert site.states(job_id) == "PENDING"
    site.cancel(other)
    assert site.states(job_id) == "RUNNING"


def test_more_tasks_than_a_node_has_cpus_for_are_refused():
    assert Site(nodes=3, cpus=2).submit(4, required_nodes="n3,n1,n3,n3") is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
