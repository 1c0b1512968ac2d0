"""For how long steps are shown to have run."""

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.jobs import Script
from flurm.core.records.steps import StepSpec
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from tests.scheduling.site import ALICE, Site, spec_of


def test_the_time_of_a_step_stands_still_while_its_job_is_suspended():
    site = Site()
    job = site.do(c.SubmitJob(spec_of(), Script(digest="x"), now_s=site.now_s)).job_id
    site.wait(10)
    site.do(c.CreateStep(ALICE, job, StepSpec(), now_s=site.now_s))
    request = wire.StepInfoRequest(step_id=wire.StepId(job_id=job, step_id=NO_VAL, step_het_comp=NO_VAL))
    shown = []
    for resumes in (False, True):
        site.do(c.SuspendJob(0, Target(job), resumes, now_s=site.now_s + 5))
        site.now_s += 100
        shown.append([each.run_time for each in site.ask(MessageType.REQUEST_JOB_STEP_INFO, request)[1].job_steps])
    assert shown == [[15, 5], [110, 100]]
