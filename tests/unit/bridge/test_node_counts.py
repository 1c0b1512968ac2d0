"""Tests of jobs with a range or list of node counts, based on observed behaviour of slurmctld 24.11."""

import pytest

from flurm.bridge.info.jobs import job_info
from flurm.bridge.nodes.credentials import task_count
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import JobFlag
from protocol.constants import MessageType as M
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import make_job_description
from tests.support.scheduling.site import SchedulingSite


def submit(site, **fields):
    job_id = site.send_rpc(M.REQUEST_SUBMIT_BATCH_JOB, make_job_description(**fields)).job_id
    site.wait()
    return site.job(job_id)


def update_job(site, job, **fields):
    site.send_rpc(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job.id, **fields), 0)
    site.wait()
    return site.job(job.id)


@pytest.mark.parametrize(
    ("fields", "nodes", "tasks"),
    [
        ({"max_nodes": 4, "ntasks_per_node": 1}, 4, 4),
        ({"max_nodes": 3, "ntasks_per_node": 2}, 3, 6),
        ({"max_nodes": 3, "ntasks_per_node": 2, "num_tasks": 2, "bitflags": JobFlag.NTASKS_SET}, 3, 6),
        ({"max_nodes": 2, "ntasks_per_node": 2, "num_tasks": 2, "bitflags": JobFlag.NTASKS_SET}, 2, 2),
    ],
    ids=["one each", "two each", "from srun", "with -n2"],
)
def test_tasks_per_node_count_for_all_nodes_of_a_range(fields, nodes, tasks):
    job = submit(SchedulingSite(nodes=4), min_nodes=1, **fields)
    assert (len(job.node_names), task_count(job), job.allocation.held.cpus >= tasks) == (nodes, tasks, True)


def test_updating_ntasks_per_node_updates_task_count():
    site = SchedulingSite(nodes=4)
    job = update_job(site, submit(site, min_nodes=2, max_nodes=2, priority=0), ntasks_per_node=2)
    assert (job.spec.num_tasks, job.spec.cpus) == (4, 4)


@pytest.mark.parametrize(
    ("text", "max_nodes", "fields", "nodes"),
    [
        ("1,3-4", 4, {}, 4),
        ("1,3,5", 5, {}, 3),
        ("1,5", 5, {}, 1),
        ("1,3", 3, {"exc_nodes": "n[1-2]"}, 1),
        ("1,4", 4, {"num_tasks": 4, "bitflags": JobFlag.USE_MIN_NODES}, 4),
        ("1,4", 3, {"num_tasks": 3}, 3),
    ],
)
def test_job_runs_on_a_listed_node_count(text, max_nodes, fields, nodes):
    assert (
        len(submit(SchedulingSite(nodes=4), min_nodes=1, max_nodes=max_nodes, job_size_str=text, **fields).node_names)
        == nodes
    )


@pytest.mark.parametrize("text", ["x", "1,4000000000", "1,3-9999"])
def test_invalid_or_huge_node_count_list_is_rejected(text):
    reply = SchedulingSite().send_rpc(
        M.REQUEST_SUBMIT_BATCH_JOB, make_job_description(min_nodes=1, max_nodes=9999, job_size_str=text)
    )
    assert reply.code is Refusal.INVALID_NODE_COUNT


def test_node_count_list_is_reported_and_replaced_by_update():
    site = SchedulingSite(nodes=4)
    job = submit(site, min_nodes=1, max_nodes=3, job_size_str="1,3", priority=0)
    assert job_info(site.cluster, job, NEWEST, 0, str).job_size_str.mask == 0b1010
    assert update_job(site, job, min_nodes=2, max_nodes=4, job_size_str="2,4").spec.node_counts == (2, 4)
    assert update_job(site, job, min_nodes=3, max_nodes=3).spec.node_counts == ()


@pytest.mark.parametrize(("min_nodes", "max_nodes", "new_min_nodes"), [(2, 2, 3), (1, 2, 3), (4, 4, 1)])
def test_updating_only_min_nodes_sets_node_count(min_nodes, max_nodes, new_min_nodes):
    site = SchedulingSite(nodes=4)
    job = submit(site, min_nodes=min_nodes, max_nodes=max_nodes, min_cpus=min_nodes, priority=0)
    job = update_job(site, update_job(site, job, min_nodes=new_min_nodes), priority=0xFFFFFFFF)
    assert (len(job.node_names), job.allocation.held.cpus) == (new_min_nodes, new_min_nodes)


def test_a_range_of_nodes_may_begin_at_0():
    assert len(submit(SchedulingSite(nodes=4), min_nodes=0, max_nodes=2).node_names) == 2


def test_task_count_decides_nodes_with_empty_nodelist():
    """Slurm 26.05 accepts `sbatch -w "" -n3` in this way."""
    job = submit(SchedulingSite(nodes=4), min_nodes=0, max_nodes=0, req_nodes="", num_tasks=3, min_cpus=3)
    assert job.allocation.held.cpus == 3


@pytest.mark.parametrize("fields", [{}, {"ntasks_per_node": 2}, {"ntasks_per_node": 2, "num_tasks": 0}])
def test_zero_nodes_are_rejected(fields):
    reply = SchedulingSite(nodes=4).send_rpc(M.REQUEST_SUBMIT_BATCH_JOB, make_job_description(min_nodes=0, **fields))
    assert reply.code is Refusal.INVALID_NODE_COUNT
