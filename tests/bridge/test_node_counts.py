"""Jobs that leave the number of their nodes open, as Slurm's commands send them, and what slurmctld 24.11 gave them."""

import pytest

from flurm.bridge.nodes.credentials import task_count
from flurm.bridge.shown.jobs import job_info
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import JobFlag
from protocol.constants import MessageType as M
from protocol.versions import NEWEST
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


@pytest.mark.parametrize(
    ("text", "most", "more", "nodes"),
    [
        ("1,3-4", 4, {}, 4),
        ("1,3,5", 5, {}, 3),
        ("1,5", 5, {}, 1),
        ("1,3", 3, {"exc_nodes": "n[1-2]"}, 1),
        ("1,4", 4, {"num_tasks": 4, "bitflags": JobFlag.USE_MIN_NODES}, 4),
        ("1,4", 3, {"num_tasks": 3}, 3),
    ],
)
def test_a_job_runs_on_one_of_the_numbers_of_nodes_that_it_lists(text, most, more, nodes):
    assert len(submitted(Site(nodes=4), min_nodes=1, max_nodes=most, job_size_str=text, **more).node_names) == nodes


@pytest.mark.parametrize("text", ["x", "1,4000000000", "1,3-9999"])
def test_a_list_that_is_none_or_endless_is_refused(text):
    reply = Site().ask(M.REQUEST_SUBMIT_BATCH_JOB, description(min_nodes=1, max_nodes=9999, job_size_str=text))
    assert reply.code is Refusal.INVALID_NODE_COUNT


def test_the_list_is_shown_and_goes_with_an_update_of_the_number():
    site = Site(nodes=4)
    job = submitted(site, min_nodes=1, max_nodes=3, job_size_str="1,3", priority=0)
    assert job_info(site.cluster, job, NEWEST, 0, str).job_size_str.mask == 0b1010
    assert updated(site, job, min_nodes=2, max_nodes=4, job_size_str="2,4").spec.node_counts == (2, 4)
    assert updated(site, job, min_nodes=3, max_nodes=3).spec.node_counts == ()


@pytest.mark.parametrize(("least", "most", "wanted"), [(2, 2, 3), (1, 2, 3), (4, 4, 1)])
def test_a_job_runs_on_the_nodes_of_an_update_that_names_only_the_least(least, most, wanted):
    site = Site(nodes=4)
    job = submitted(site, min_nodes=least, max_nodes=most, min_cpus=least, priority=0)
    job = updated(site, updated(site, job, min_nodes=wanted), priority=0xFFFFFFFF)
    assert (len(job.node_names), job.allocation.held.cpus) == (wanted, wanted)


def test_a_range_of_nodes_may_begin_at_0():
    assert len(submitted(Site(nodes=4), min_nodes=0, max_nodes=2).node_names) == 2


def test_tasks_decide_the_nodes_where_an_empty_list_has_counted_none():
    """`sbatch -w "" -n3`, as 26.05 takes it."""
    job = submitted(Site(nodes=4), min_nodes=0, max_nodes=0, req_nodes="", num_tasks=3, min_cpus=3)
    assert job.allocation.held.cpus == 3


@pytest.mark.parametrize("more", [{}, {"ntasks_per_node": 2}, {"ntasks_per_node": 2, "num_tasks": 0}])
def test_no_node_at_all_is_refused(more):
    answer = Site(nodes=4).ask(M.REQUEST_SUBMIT_BATCH_JOB, description(min_nodes=0, **more))
    assert answer.code is Refusal.INVALID_NODE_COUNT
