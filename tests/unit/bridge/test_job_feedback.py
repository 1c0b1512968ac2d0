"""Tests of how time limits, licenses and node failures are reported to a job or its owner."""

import pytest

from flurm.bridge.info.steps import build_allocation_record
from flurm.bridge.nodes import control_messages
from flurm.core import commands as c
from flurm.core.jobs import validation
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.node.launch.from_wire import launch_spec
from protocol import messages as wire
from protocol.constants import JobStateFlag
from protocol.constants import MessageType as M
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import (
    dispatch_request,
    make_job_description,
    make_request_context,
    recorded_message,
)
from tests.support.core.world import ROOT, World
from tests.support.scheduling.site import SchedulingSite


def test_time_min_update_cannot_exceed_partition_default_time():
    site = SchedulingSite("PartitionName=brief Nodes=ALL DefaultTime=10")
    job_id = site.send_rpc(M.REQUEST_SUBMIT_BATCH_JOB, make_job_description(partition="brief", priority=0)).job_id
    reply = site.send_rpc(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job_id, time_min=11))
    assert reply.code is Refusal.INVALID_TIME_MIN_LIMIT


@pytest.mark.parametrize(
    ("names", "time_min", "is_rejected"),
    [("ten", 10, False), ("ten", 11, True), ("ten,hour", 11, True), ("hour,ten", 11, False), ("hour", 61, True)],
)
def test_time_min_above_implicit_time_limit_is_rejected(names, time_min, is_rejected):
    site = SchedulingSite("PartitionName=ten Nodes=ALL DefaultTime=10", "PartitionName=hour Nodes=ALL MaxTime=60")
    record, request_context = (
        make_job_description(partition=names, time_min=time_min),
        make_request_context(state=site.cluster),
    )
    submitted = validation.validate_submission(
        site.cluster, dispatch_request(M.REQUEST_SUBMIT_BATCH_JOB, record, request_context).command
    )
    for reply in (submitted, site.send_rpc(M.REQUEST_JOB_WILL_RUN, record)):
        assert getattr(reply, "code", None) is (Refusal.INVALID_TIME_MIN_LIMIT if is_rejected else None)


def test_termination_of_requeued_job_reports_node_fail():
    world = World()
    job = world.start(min_nodes=2)
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n2", state="down", reason="dead"))
    _, record = control_messages.build_termination(
        job, world.job(job), world.node("n1"), version=NEWEST, now_s=world.now_s
    )
    assert record.job_state == JobState.NODE_FAIL | JobStateFlag.COMPLETING
    world.finish_epilogs(job)
    assert (world.state(job), world.job(job).reason) == (JobState.PENDING, Reason.NONE)


def test_batch_environment_has_job_licenses():
    message = recorded_message("24.11", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH")
    message.cred.credential.job_licenses = "matlab:2"
    assert "SLURM_JOB_LICENSES=matlab:2" in launch_spec(message).environment


def test_allocation_environment_has_selected_license():
    site = SchedulingSite("Licenses=a:1,b:1")
    _, second = site.run(licenses="a"), site.run(licenses="a|b")
    assert (
        "SLURM_JOB_LICENSES=b"
        in build_allocation_record(site.cluster, site.job(second), site.context(ROOT).names).environment
    )
