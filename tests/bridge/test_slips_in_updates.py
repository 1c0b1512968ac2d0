"""Values in `scontrol update job` that nobody can have meant."""

import pytest

from flurm.bridge.shown.jobs import job_info
from flurm.core.commands import KillJob
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import MessageType, SuspendOp
from protocol.versions import NEWEST
from tests.resources.gpu_site import GpuSite
from tests.scheduling.site import ALICE, Site


def update(site, job, uid=0, **fields):
    return site.ask(MessageType.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job), **fields), uid)


def test_an_end_in_the_past_ends_no_job():
    site = Site()
    job = site.run(minutes=600)
    site.wait(120)
    assert update(site, job, end_time=site.now_s - 1).code is Refusal.INVALID_TIME_VALUE
    site.wait(1)
    assert site.states(job) == "RUNNING"


def test_a_job_that_was_suspended_ends_when_it_is_told_to():
    site = Site()
    job = site.run(minutes=600)
    for op, seconds in ((SuspendOp.SUSPEND, 3600), (SuspendOp.RESUME, 0)):
        site.ask(MessageType.REQUEST_SUSPEND, wire.SuspendJob(op=op, job_id_str=str(job)), 0)
        site.wait(seconds)
    update(site, job, end_time=site.now_s + 600)
    assert site.job(job).end_s == site.now_s + 600


@pytest.mark.parametrize(
    ("slip", "code"),
    [
        ({"min_nodes": 0}, Refusal.INVALID_NODE_COUNT),
        ({"cpus_per_task": 0}, Refusal.INVALID_CPU_COUNT),
        ({"partition": ","}, Refusal.INVALID_PARTITION_NAME),
        ({"array_inx": "2"}, Refusal.NOT_SUPPORTED),
    ],
    ids=str,
)
def test_what_would_change_nothing_is_refused(slip, code):
    site = Site()
    assert update(site, site.submit(), **slip).code is code


@pytest.mark.parametrize(
    ("asked", "change", "is_refused"),
    [
        ({"tres_per_job": "gres/gpu:2"}, {"tres_per_node": "gres/gpu:1"}, True),
        ({"tres_per_node": "gres/gpu:1"}, {"tres_per_job": "gres/gpu:2"}, True),
        ({"tres_per_job": "gres/gpu:2", "min_nodes": 2, "cpus": 2}, {"tres_per_job": "gres/gpu:1"}, True),
        ({"tres_per_job": "gres/gpu:2", "min_nodes": 2, "cpus": 2}, {"tres_per_node": "gres/gpu:2"}, True),
        ({"tres_per_job": "gres/gpu:2"}, {"tres_per_job": "gres/gpu:1"}, False),
        ({"tres_per_job": "gres/gpu:2"}, {"tres_per_job": "gres/gpu:0", "tres_per_node": "gres/gpu:1"}, False),
        ({"tres_per_job": "gres/gpu:2", "cpus": 4}, {"tres_per_node": "gres/gpu:1"}, False),
        ({"tres_per_job": "gres/gpu:2", "num_tasks": None, "max_nodes": 4}, {"tres_per_node": "gres/gpu:1"}, False),
    ],
    ids=str,
)
def test_cards_that_contradict_the_jobs_number_of_nodes_are_refused(asked, change, is_refused):
    site = GpuSite()
    reply = update(site, site.submit(**asked), **change)
    assert getattr(reply, "code", None) is (Refusal.INVALID_GRES if is_refused else None)


def test_a_job_that_runs_is_shown_with_the_cpus_that_it_has_and_no_range():
    site = Site()
    job = site.submit()
    update(site, job, min_cpus=1, max_cpus=2)
    site.wait()
    assert job_info(site.cluster, site.job(job), NEWEST, 0, str).max_cpus == 0


def test_a_throttle_is_for_all_tasks_that_wait():
    site = Site()
    job = site.run(array=parse_array("1-6%2"))
    assert [update(site, f"{job}_{task}", array_inx="3").code for task in (1, 5)] == [Refusal.NOT_SUPPORTED] * 2
    assert update(site, f"{job}_[3-6]", array_inx="3") == update(site, job, array_inx="1000000000") == Done()
    assert site.job(job).array.max_running == 1_000_000_000


def test_a_job_moves_to_a_larger_partition_and_grows_in_one_go():
    site = Site("PartitionName=small Nodes=n1")
    job = site.submit(partition="small")
    assert update(site, job, min_nodes=2).code is Refusal.REQUESTED_PART_CONFIG_UNAVAILABLE
    assert update(site, job, min_nodes=2, partition="debug") == Done()


def test_a_job_is_given_no_fewer_tasks_than_nodes():
    site = Site()
    job = site.submit(4, min_nodes=2)
    assert update(site, job, num_tasks=1).code is Refusal.BAD_TASK_COUNT
    assert update(site, job, num_tasks=2) == update(site, job, num_tasks=1, min_nodes=1) == Done()


NARROW = (
    "PartitionName=short Nodes=ALL MaxTime=20", "PartitionName=small Nodes=n1",
    "PartitionName=one Nodes=ALL MaxNodes=1 MaxMemPerNode=500",
)  # fmt: skip


@pytest.mark.parametrize(
    ("asked", "partition", "code"),
    [
        ({"minutes": 25}, "short", Refusal.INVALID_TIME_LIMIT),
        ({"cpus": 2, "min_nodes": 2}, "one", Refusal.INVALID_NODE_COUNT),
        ({"cpus": 2, "min_nodes": 2}, "small", Refusal.INVALID_NODE_COUNT),
        ({"memory_per_node_mib": 800}, "one", Refusal.INVALID_TASK_MEMORY),
        ({"required_nodes": "n2"}, "small", Refusal.REQUESTED_NODES_NOT_IN_PARTITION),
    ],
    ids=str,
)
def test_enforced_limits_keep_a_user_from_moving_a_job_to_where_it_would_never_start(asked, partition, code):
    def moved(enforced, to, uid=ALICE):
        site = Site(f"EnforcePartLimits={enforced}", *NARROW)
        reply = update(site, site.submit(**asked), uid, partition=to)
        return None if reply == Done() else reply.code

    assert moved("ANY", partition) is moved("ALL", f"debug,{partition}") is code
    assert moved("ANY", f"{partition},debug") is moved("NO", partition) is moved("ALL", partition, uid=0) is None


def test_a_job_may_be_moved_to_a_partition_that_is_down_and_too_short_beside_one_that_fits():
    site = Site("EnforcePartLimits=ALL", "PartitionName=off Nodes=ALL MaxTime=5 State=DOWN")
    job = site.submit(minutes=25)
    assert update(site, job, ALICE, partition="off").code is Refusal.INVALID_TIME_LIMIT
    assert update(site, job, ALICE, partition="off,debug") == Done()


def test_a_move_is_judged_with_all_else_that_changes():
    site = Site("EnforcePartLimits=ALL", *NARROW)
    job = site.submit(minutes=25)
    assert update(site, job, ALICE, partition="nowhere").code is Refusal.INVALID_PARTITION_NAME
    assert update(site, job, ALICE, partition="short", time_limit=20) == Done()
    assert update(site, site.submit(minutes=None), ALICE, partition="short") == Done()


def test_to_name_the_partition_that_a_job_is_in_is_no_move():
    site = Site("EnforcePartLimits=ALL", *NARROW)
    assert update(site, site.submit(partition="one"), ALICE, partition="one", min_nodes=2, num_tasks=2) == Done()


def test_a_job_in_its_grace_time_is_not_promised_another_end():
    tiers = "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL"
    site = Site(*tiers, "PartitionName=low Nodes=ALL PriorityTier=0 GraceTime=300")
    job = site.run(4, 60, partition="low")
    site.run(4)
    replies = update(site, job, time_limit=80), update(site, job, end_time=site.now_s + 3600)
    assert [getattr(each, "code", None) for each in replies] == [Refusal.JOB_FINISHED] * 2
    assert update(site, job, comment="going") == Done()


def test_an_end_is_kept_to_the_second():
    site = Site()
    job = site.run(minutes=600)
    update(site, job, end_time=site.now_s + 617)
    assert (site.job(job).end_s, site.job(job).time_limit_min) == (site.now_s + 617, 11)


def test_a_user_may_bring_an_end_forward_and_not_put_it_off():
    site = Site()
    job = site.run(minutes=600)
    assert update(site, job, ALICE, end_time=site.now_s + 617) == Done()
    assert update(site, job, ALICE, end_time=site.now_s + 618).code is Refusal.ACCESS_DENIED


def test_tasks_that_began_at_different_times_get_the_same_end():
    site = Site()
    job = site.run(minutes=600, array=parse_array("0-1%1"))
    site.wait(300)
    update(site, job, array_inx="2")
    site.wait(1)
    update(site, job, end_time=site.now_s + 600)
    assert [site.job(each).end_s for each in (job, job + 1)] == [site.now_s + 600] * 2


def test_an_end_for_an_unknown_job_is_refused_for_that():
    site = Site()
    assert update(site, 999, end_time=site.now_s + 600).code is Refusal.INVALID_JOB_ID


def test_an_end_may_come_before_the_least_time_that_a_job_has_started_for():
    site = Site()
    job = site.run(minutes=60, time_min_min=30)
    assert update(site, job, ALICE, end_time=site.now_s + 300) == Done()
    assert site.job(job).end_s == site.now_s + 300


@pytest.mark.parametrize("task", [0, 1, 2])
def test_no_task_of_an_array_gets_less_than_its_own_least_time(task):
    site = Site()
    job = site.submit(1, 50, array=parse_array("0-2"))
    update(site, f"{job}_{task}", time_min=30)
    reply = update(site, job, time_limit=20)
    assert (reply.code, f"{job}_" in reply.text) == (Refusal.INVALID_TIME_MIN_LIMIT, True)


def test_the_least_time_of_a_task_that_has_ended_binds_no_other():
    site = Site()
    job = site.run(minutes=50, time_min_min=30, array=parse_array("0-1"))
    site.do(KillJob(ALICE, Target(job, 0b01), now_s=site.now_s))
    update(site, f"{job}_1", time_min=1)
    update(site, job, time_limit=8)
    assert site.job(job).time_limit_min == 8


def test_a_user_gives_up_contiguous_nodes_for_the_tasks_that_still_want_them():
    site = Site()
    job = site.submit(array=parse_array("0-1"), contiguous=True)
    update(site, f"{job}_0", ALICE, contiguous=0)
    assert update(site, job, ALICE, contiguous=0) == Done()
    assert not any(each.spec.contiguous for each in site.cluster.jobs.values())
