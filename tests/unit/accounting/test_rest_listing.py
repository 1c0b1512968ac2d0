"""The quicker conversion of REST listings gives the same JSON as converting each record by itself."""

import pytest

from flurm.rest import versions
from flurm.rest.request_context import RequestContext
from flurm.rest.tables.history import ACCOUNTING_JOB
from protocol import messages as wire
from protocol.constants import NO_VAL, DbdMessageType

TRES = [wire.DbTresNoalloc(0, 0, 1, None, "cpu"), wire.DbTresNoalloc(0, 0, 2, None, "mem")]


def make_job(job_id, steps):
    return wire.DbJob(jobid=job_id, start=10, steps=steps and [make_step(job_id, number) for number in range(steps)])


def make_step(job_id, number):
    usage = f"1={job_id},2={number}"
    stats = wire.DbStepStats(tres_usage_in_max=usage, tres_usage_in_tot=usage)
    step_id = wire.StepId(0, job_id, number, NO_VAL)
    return wire.DbStep(step_id=step_id, nodes=f"n{number}", exitcode=job_id % 2, std_out="%J.out", stats=stats)


@pytest.mark.parametrize("version", [versions.OLDEST, versions.NEWEST])
def test_steps_in_a_listing_equal_those_of_single_jobs(version):
    context = RequestContext(version, lambda kind, _: TRES if kind == DbdMessageType.DBD_GET_TRES else [])
    jobs = [make_job(job_id, steps) for job_id, steps in enumerate((2, 1, None, 3, 1, 1), 1)]
    listing = list(map(ACCOUNTING_JOB.listing_writer(context), jobs))
    assert [len(job["steps"]) for job in listing] == [2, 1, 0, 3, 1, 1]
    assert repr(listing) == repr([ACCOUNTING_JOB.write(job, context) for job in jobs])
