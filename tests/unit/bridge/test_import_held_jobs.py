"""slurmctld sets priority 0 for many reasons; an import maps each to the equivalent FLURM state."""

import pytest

from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import JobFlag, JobState, Reason
from protocol.constants import JobReason
from tests.support.bridge.import_builders import NOW_S, pending_job_info, run_import, running_job_info


@pytest.mark.parametrize("state", [JobState.RUNNING, JobState.SUSPENDED])
def test_admin_hold_of_running_job_applies_after_requeue(state):
    cluster = run_import([running_job_info(70000, job_state=state, priority=0, state_reason=JobReason.HELD)]).cluster
    job = apply(cluster, c.RequeueJob(0, Target(70000), now_s=NOW_S)).cluster.jobs[70000]
    assert (job.priority, job.hold) == (0, "admin")


def test_job_with_bad_constraints_is_not_held():
    unsatisfiable = pending_job_info(70001, priority=0, state_reason=JobReason.FAIL_BAD_CONSTRAINTS)
    imported = run_import([pending_job_info(70000, priority=4_294_901_000), unsatisfiable])
    job = imported.cluster.jobs[70001]
    assert (job.hold, job.priority, job.reason) == (None, 4_294_900_999, Reason.BAD_CONSTRAINTS)
    assert [note.about for note in imported.differences] == ["job 70001"]


def test_job_with_bad_constraints_and_missing_reservation_is_held():
    unsatisfiable = pending_job_info(70000, priority=0, state_reason=JobReason.FAIL_BAD_CONSTRAINTS, resv_name="gone")
    assert run_import([unsatisfiable]).cluster.jobs[70000].hold == "admin"


def test_a_job_whose_reservation_was_deleted_keeps_its_state():
    job = pending_job_info(70000, job_state=int(JobFlag.RESV_DEL_HOLD), priority=0, state_reason=JobReason.RESV_DELETED)
    assert run_import([job]).cluster.jobs[70000].flags == JobFlag.RESV_DEL_HOLD


def test_requeue_hold_keeps_reason_text():
    text = "user env retrieval failed requeued held"
    job = pending_job_info(70000, priority=0, state_reason=JobReason.HELD_USER, state_desc=text)
    assert run_import([job]).cluster.jobs[70000].reason_text == text
