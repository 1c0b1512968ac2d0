"""Jobs that leave the number of their nodes open, as Slurm's commands send them, and what slurmctld 24.11 gave them."""

import pytest

from flurm.bridge.nodes.credentials import task_count
from protocol import messages as wire
from protocol.constants import JobFlag
from protocol.constants import MessageType as M
from tests.bridge.sent import description
from tests.scheduling.site import Site


def submitted(site, **fields):
    job_id = site.ask(M.REQUEST_SUBMIT_BATCH_JOB, description(**fields)).job_id
    site.wait()
    return site.job(job_id)


def updated(site, job, **fields):
    site.ask(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job.id, **fields), 0)
    site.wait()
    return site.job(job.id)


@pytest.mark.parametrize(
    ("asked", "nodes", "tasks"),
    [
        ({"max_nodes": 4, "ntasks_per_node": 1}, 4, 4),
        ({"max_nodes": 3, "ntasks_per_node": 2}, 3, 6),
        ({"max_nodes": 3, "ntasks_per_node": 2, "num_tasks": 2, "bitflags": JobFlag.NTASKS_SET}, 3, 6),
        ({"max_nodes": 2, "ntasks_per_node": 2, "num_tasks": 2, "bitflags": JobFlag.NTASKS_SET}, 2, 2),
    ],
    ids=["one each", "two each", "from srun", "with -n2"],
)
def test_tasks_per_node_count_for_all_nodes_of_a_range(asked, nodes, tasks):
    job = submitted(Site(nodes=4), min_nodes=1, **asked)
    assert (len(job.node_names), task_count(job), job.allocation.held.cpus >= tasks) == (nodes, tasks, True)


def test_the_tasks_of_a_job_follow_an_update_of_those_per_node():
    site = Site(nodes=4)
    job = updated(site, submitted(site, min_nodes=2, max_nodes=2, priority=0), ntasks_per_node=2)
    assert (job.spec.num_tasks, job.spec.cpus) == (4, 4)
