"""Tests of a job's eligible time, from which its queue wait is counted."""

from flurm.bridge.info.jobs import has_unknown_eligible_time
from protocol import messages as wire
from protocol.constants import MessageType
from tests.support.scheduling.site import SchedulingSite


def update(site, job, **fields):
    site.send_rpc(MessageType.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job), **fields), 0)


def submit_dependent_job(site, **fields):
    """Start one job, submit a second that depends on it, and return both IDs."""
    first, second = site.run(minutes=600), site.submit(**fields)
    update(site, second, dependency=f"afterany:{first}")
    return first, second


def test_job_becomes_eligible_when_dependency_ends():
    site = SchedulingSite()
    first, second = submit_dependent_job(site)
    site.wait(3600)
    site.cancel(first)
    assert site.job(second).eligible_s == site.now_s


def test_job_becomes_eligible_when_dependency_is_removed():
    site = SchedulingSite()
    _, second = submit_dependent_job(site)
    site.wait(3600)
    update(site, second, dependency="")
    assert site.job(second).eligible_s == site.now_s


def test_begin_time_still_applies_after_dependency_ends():
    site = SchedulingSite()
    begin_s = site.now_s + 7200
    first, second = submit_dependent_job(site, begin_s=begin_s)
    site.cancel(first)
    assert site.job(second).eligible_s == begin_s


def test_satisfied_dependency_does_not_reset_eligible_time():
    site = SchedulingSite()
    first, second = site.run(minutes=600), site.submit()
    site.cancel(first)
    since_s = site.job(second).eligible_s
    site.now_s += 60
    update(site, second, dependency=f"afterany:{first}")
    assert site.job(second).eligible_s == since_s


def test_dependent_job_reports_its_begin_time():
    site = SchedulingSite()
    _, second = submit_dependent_job(site, begin_s=site.now_s + 7200)
    assert not has_unknown_eligible_time(site.job(second))


def test_a_held_job_is_not_eligible_from_a_begin_time_before_its_submission():
    site = SchedulingSite()
    job = site.submit(begin_s=site.now_s - 7200)
    update(site, job, priority=0)
    assert has_unknown_eligible_time(site.job(job))
