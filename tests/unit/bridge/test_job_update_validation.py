"""Tests of how `scontrol update job` handles mistaken or contradictory values."""

import pytest

from flurm.bridge.info.jobs import job_info
from flurm.core.commands import KillJob
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import MessageType, SuspendOp
from protocol.versions import NEWEST
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import ALICE, SchedulingSite


def update(site, job, uid=0, **fields):
    return site.send_rpc(MessageType.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job), **fields), uid)


def test_end_time_in_past_is_rejected():
    site = SchedulingSite()
    job = site.run(minutes=600)
    site.wait(120)
    assert update(site, job, end_time=site.now_s - 1).code is Refusal.INVALID_TIME_VALUE
    site.wait(1)
    assert site.states(job) == "RUNNING"


def test_end_time_update_is_exact_after_suspension():
    site = SchedulingSite()
    job = site.run(minutes=600)
    for op, seconds in ((SuspendOp.SUSPEND, 3600), (SuspendOp.RESUME, 0)):
        site.send_rpc(MessageType.REQUEST_SUSPEND, wire.SuspendJob(op=op, job_id_str=str(job)), 0)
        site.wait(seconds)
    update(site, job, end_time=site.now_s + 600)
    assert site.job(job).end_s == site.now_s + 600


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"min_nodes": 0}, Refusal.INVALID_NODE_COUNT),
        ({"cpus_per_task": 0}, Refusal.INVALID_CPU_COUNT),
        ({"partition": ","}, Refusal.INVALID_PARTITION_NAME),
        ({"array_inx": "2"}, Refusal.NOT_SUPPORTED),
    ],
    ids=str,
)
def test_update_that_would_have_no_effect_is_rejected(fields, code):
    site = SchedulingSite()
    assert update(site, site.submit(), **fields).code is code


@pytest.mark.parametrize(
    ("job_fields", "change", "is_rejected"),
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
def test_gpu_update_that_contradicts_node_count_is_rejected(job_fields, change, is_rejected):
    site = GpuSite()
    reply = update(site, site.submit(**job_fields), **change)
    assert getattr(reply, "code", None) is (Refusal.INVALID_GRES if is_rejected else None)


def test_running_job_reports_no_max_cpus():
    site = SchedulingSite()
    job = site.submit()
    update(site, job, min_cpus=1, max_cpus=2)
    site.wait()
    assert job_info(site.cluster, site.job(job), NEWEST, 0, str).max_cpus == 0


def test_throttle_update_must_cover_all_pending_tasks():
    site = SchedulingSite()
    job = site.run(array=parse_array("1-6%2"))
    assert [update(site, f"{job}_{task}", array_inx="3").code for task in (1, 5)] == [Refusal.NOT_SUPPORTED] * 2
    assert update(site, f"{job}_[3-6]", array_inx="3") == update(site, job, array_inx="1000000000") == Done()
    assert site.job(job).array.max_running == 1_000_000_000


def test_one_update_can_change_partition_and_add_nodes():
    site = SchedulingSite("PartitionName=small Nodes=n1")
    job = site.submit(partition="small")
    assert update(site, job, min_nodes=2).code is Refusal.REQUESTED_PART_CONFIG_UNAVAILABLE
    assert update(site, job, min_nodes=2, partition="debug") == Done()


def test_fewer_tasks_than_nodes_are_rejected():
    site = SchedulingSite()
    job = site.submit(4, min_nodes=2)
    assert update(site, job, num_tasks=1).code is Refusal.BAD_TASK_COUNT
    assert update(site, job, num_tasks=2) == update(site, job, num_tasks=1, min_nodes=1) == Done()


LIMITED_PARTITIONS = (
    "PartitionName=short Nodes=ALL MaxTime=20", "PartitionName=small Nodes=n1",
    "PartitionName=one Nodes=ALL MaxNodes=1 MaxMemPerNode=500",
)  # fmt: skip


@pytest.mark.parametrize(
    ("job_fields", "partition", "code"),
    [
        ({"minutes": 25}, "short", Refusal.INVALID_TIME_LIMIT),
        ({"cpus": 2, "min_nodes": 2}, "one", Refusal.INVALID_NODE_COUNT),
        ({"cpus": 2, "min_nodes": 2}, "small", Refusal.INVALID_NODE_COUNT),
        ({"memory_per_node_mib": 800}, "one", Refusal.INVALID_TASK_MEMORY),
        ({"required_nodes": "n2"}, "small", Refusal.REQUESTED_NODES_NOT_IN_PARTITION),
    ],
    ids=str,
)
def test_enforce_part_limits_rejects_move_to_unsuitable_partition(job_fields, partition, code):
    def try_move(enforced, destination, uid=ALICE):
        """Move a new job to `destination` and return the rejection code, or None on success."""
        site = SchedulingSite(f"EnforcePartLimits={enforced}", *LIMITED_PARTITIONS)
        reply = update(site, site.submit(**job_fields), uid, partition=destination)
        return None if reply == Done() else reply.code

    assert try_move("ANY", partition) is try_move("ALL", f"debug,{partition}") is code
    assert (
        try_move("ANY", f"{partition},debug") is try_move("NO", partition) is try_move("ALL", partition, uid=0) is None
    )


def test_limits_of_down_partition_are_ignored_if_another_fits():
    site = SchedulingSite("EnforcePartLimits=ALL", "PartitionName=off Nodes=ALL MaxTime=5 State=DOWN")
    job = site.submit(minutes=25)
    assert update(site, job, ALICE, partition="off").code is Refusal.INVALID_TIME_LIMIT
    assert update(site, job, ALICE, partition="off,debug") == Done()


def test_partition_move_is_validated_with_other_changes():
    site = SchedulingSite("EnforcePartLimits=ALL", *LIMITED_PARTITIONS)
    job = site.submit(minutes=25)
    assert update(site, job, ALICE, partition="nowhere").code is Refusal.INVALID_PARTITION_NAME
    assert update(site, job, ALICE, partition="short", time_limit=20) == Done()
    assert update(site, site.submit(minutes=None), ALICE, partition="short") == Done()


def test_naming_current_partition_is_not_a_move():
    site = SchedulingSite("EnforcePartLimits=ALL", *LIMITED_PARTITIONS)
    assert update(site, site.submit(partition="one"), ALICE, partition="one", min_nodes=2, num_tasks=2) == Done()


def test_end_time_cannot_change_during_preemption_grace_time():
    tiers = "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL"
    site = SchedulingSite(*tiers, "PartitionName=low Nodes=ALL PriorityTier=0 GraceTime=300")
    job = site.run(4, 60, partition="low")
    site.run(4)
    replies = update(site, job, time_limit=80), update(site, job, end_time=site.now_s + 3600)
    assert [getattr(reply, "code", None) for reply in replies] == [Refusal.JOB_FINISHED] * 2
    assert update(site, job, comment="going") == Done()


def test_end_time_has_second_precision():
    site = SchedulingSite()
    job = site.run(minutes=600)
    update(site, job, end_time=site.now_s + 617)
    assert (site.job(job).end_s, site.job(job).time_limit_min) == (site.now_s + 617, 11)


def test_user_can_advance_but_not_extend_end_time():
    site = SchedulingSite()
    job = site.run(minutes=600)
    assert update(site, job, ALICE, end_time=site.now_s + 617) == Done()
    assert update(site, job, ALICE, end_time=site.now_s + 618).code is Refusal.ACCESS_DENIED


def test_array_tasks_with_different_start_times_get_same_end_time():
    site = SchedulingSite()
    job = site.run(minutes=600, array=parse_array("0-1%1"))
    site.wait(300)
    update(site, job, array_inx="2")
    site.wait(1)
    update(site, job, end_time=site.now_s + 600)
    assert [site.job(job_id).end_s for job_id in (job, job + 1)] == [site.now_s + 600] * 2


def test_end_time_for_unknown_job_returns_invalid_job_id():
    site = SchedulingSite()
    assert update(site, 999, end_time=site.now_s + 600).code is Refusal.INVALID_JOB_ID


def test_end_time_of_running_job_may_undercut_time_min():
    site = SchedulingSite()
    job = site.run(minutes=60, time_min_min=30)
    assert update(site, job, ALICE, end_time=site.now_s + 300) == Done()
    assert site.job(job).end_s == site.now_s + 300


@pytest.mark.parametrize("task", [0, 1, 2])
def test_array_time_limit_cannot_undercut_any_tasks_time_min(task):
    site = SchedulingSite()
    job = site.submit(1, 50, array=parse_array("0-2"))
    update(site, f"{job}_{task}", time_min=30)
    reply = update(site, job, time_limit=20)
    assert (reply.code, f"{job}_" in reply.text) == (Refusal.INVALID_TIME_MIN_LIMIT, True)


def test_time_min_of_finished_task_is_ignored():
    site = SchedulingSite()
    job = site.run(minutes=50, time_min_min=30, array=parse_array("0-1"))
    site.execute(KillJob(ALICE, Target(job, 0b01), now_s=site.now_s))
    update(site, f"{job}_1", time_min=1)
    update(site, job, time_limit=8)
    assert site.job(job).time_limit_min == 8


def test_user_can_clear_contiguous_for_remaining_array_tasks():
    site = SchedulingSite()
    job = site.submit(array=parse_array("0-1"), contiguous=True)
    update(site, f"{job}_0", ALICE, contiguous=0)
    assert update(site, job, ALICE, contiguous=0) == Done()
    assert not any(task.spec.contiguous for task in site.cluster.jobs.values())
