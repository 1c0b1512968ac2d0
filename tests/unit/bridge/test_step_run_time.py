"""Tests of the reported run time of steps."""

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.jobs import Script
from flurm.core.records.steps import StepSpec
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from tests.support.scheduling.site import ALICE, SchedulingSite, make_spec


def test_step_run_time_excludes_suspension():
    site = SchedulingSite()
    job = site.execute(c.SubmitJob(make_spec(), Script(digest="x"), now_s=site.now_s)).job_id
    site.wait(10)
    site.execute(c.CreateStep(ALICE, job, StepSpec(), now_s=site.now_s))
    request = wire.StepInfoRequest(step_id=wire.StepId(job_id=job, step_id=NO_VAL, step_het_comp=NO_VAL))
    run_times = []
    for resumes in (False, True):
        site.execute(c.SuspendJob(0, Target(job), resumes, now_s=site.now_s + 5))
        site.now_s += 100
        run_times.append(
            [step.run_time for step in site.send_rpc(MessageType.REQUEST_JOB_STEP_INFO, request)[1].job_steps]
        )
    assert run_times == [[15, 5], [110, 100]]
