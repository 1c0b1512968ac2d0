"""A slurmctld gives priority 0 for many reasons: each job goes on as one of FLURM's would in its place."""

import pytest

from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import JobFlag, JobState, Reason
from protocol.constants import JobReason
from tests.bridge.importing import NOW_S, running, taken, waiting


@pytest.mark.parametrize("state", [JobState.RUNNING, JobState.SUSPENDED])
def test_a_job_that_the_administrator_has_held_while_it_ran_is_his_to_release_after_a_requeue(state):
    cluster = taken([running(70000, job_state=state, priority=0, state_reason=JobReason.HELD)]).cluster
    job = apply(cluster, c.RequeueJob(0, Target(70000), now_s=NOW_S)).cluster.jobs[70000]
    assert (job.priority, job.hold) == (0, "admin")


def test_a_job_that_no_node_fits_is_held_by_nobody():
    misfit = waiting(70001, priority=0, state_reason=JobReason.FAIL_BAD_CONSTRAINTS)
    found = taken([waiting(70000, priority=4_294_901_000), misfit])
    job = found.cluster.jobs[70001]
    assert (job.hold, job.priority, job.reason) == (None, 4_294_900_999, Reason.BAD_CONSTRAINTS)
    assert [note.about for note in found.differs] == ["job 70001"]


def test_unless_the_import_has_a_reason_of_its_own():
    misfit = waiting(70000, priority=0, state_reason=JobReason.FAIL_BAD_CONSTRAINTS, resv_name="gone")
    assert taken([misfit]).cluster.jobs[70000].hold == "admin"


def test_a_job_whose_reservation_was_deleted_keeps_its_state():
    job = waiting(70000, job_state=int(JobFlag.RESV_DEL_HOLD), priority=0, state_reason=JobReason.RESV_DELETED)
    assert taken([job]).cluster.jobs[70000].flags == JobFlag.RESV_DEL_HOLD


def test_a_job_still_says_why_it_was_requeued_and_held():
    text = "user env retrieval failed requeued held"
    job = waiting(70000, priority=0, state_reason=JobReason.HELD_USER, state_desc=text)
    assert taken([job]).cluster.jobs[70000].reason_text == text
