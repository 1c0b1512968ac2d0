"""What reaches a job or its user of limits, licenses and lost nodes."""

import pytest

from flurm.bridge.nodes import orders
from flurm.bridge.shown.steps import allocation
from flurm.core import commands as c
from flurm.core.jobs import acceptance
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.node.from_wire import launch_spec
from protocol import messages as wire
from protocol.constants import JobStateFlag
from protocol.constants import MessageType as M
from protocol.versions import NEWEST
from tests.bridge.sent import ask, context, description, sent
from tests.core.world import ROOT, World
from tests.scheduling.site import Site


def test_no_update_puts_the_least_time_beyond_the_partitions_default():
    site = Site("PartitionName=brief Nodes=ALL DefaultTime=10")
    job_id = site.ask(M.REQUEST_SUBMIT_BATCH_JOB, description(partition="brief", priority=0)).job_id
    reply = site.ask(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job_id, time_min=11))
    assert reply.code is Refusal.INVALID_TIME_MIN_LIMIT


@pytest.mark.parametrize(
    ("names", "least_min", "is_refused"),
    [("ten", 10, False), ("ten", 11, True), ("ten,hour", 11, True), ("hour,ten", 11, False), ("hour", 61, True)],
)
def test_a_job_that_names_no_limit_is_not_taken_for_less_than_its_least_time(names, least_min, is_refused):
    site = Site("PartitionName=ten Nodes=ALL DefaultTime=10", "PartitionName=hour Nodes=ALL MaxTime=60")
    record, asked = description(partition=names, time_min=least_min), context(state=site.cluster)
    submitted = acceptance.check(site.cluster, ask(M.REQUEST_SUBMIT_BATCH_JOB, record, asked).command)
    for reply in (submitted, site.ask(M.REQUEST_JOB_WILL_RUN, record)):
        assert getattr(reply, "code", None) is (Refusal.INVALID_TIME_MIN_LIMIT if is_refused else None)


def test_the_nodes_of_a_requeued_job_hear_that_one_of_them_has_failed():
    world = World()
    job = world.start(min_nodes=2)
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n2", state="down", reason="dead"))
    _, record = orders.termination(job, world.job(job), world.node("n1"), version=NEWEST, now_s=world.now_s)
    assert record.job_state == JobState.NODE_FAIL | JobStateFlag.COMPLETING
    world.clean(job)
    assert (world.state(job), world.job(job).reason) == (JobState.PENDING, Reason.NONE)


def test_a_script_finds_its_licenses_in_its_environment():
    message = sent("24.11", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH")
    message.cred.credential.job_licenses = "matlab:2"
    assert "SLURM_JOB_LICENSES=matlab:2" in launch_spec(message).environment


def test_so_do_salloc_and_srun_the_one_that_was_chosen():
    site = Site("Licenses=a:1,b:1")
    _, second = site.run(licenses="a"), site.run(licenses="a|b")
    assert "SLURM_JOB_LICENSES=b" in allocation(site.cluster, site.job(second), site.context(ROOT).names).environment
