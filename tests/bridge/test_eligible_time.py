"""From when a job could have started: its wait in the queue is counted from there."""

from flurm.bridge.shown.jobs import is_blocked
from protocol import messages as wire
from protocol.constants import MessageType
from tests.scheduling.site import Site


def update(site, job, **fields):
    site.ask(MessageType.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job), **fields), 0)


def behind_another(site, **more):
    first, second = site.run(minutes=600), site.submit(**more)
    update(site, second, dependency=f"afterany:{first}")
    return first, second


def test_a_job_is_eligible_from_the_end_of_the_one_that_it_waited_for():
    site = Site()
    first, second = behind_another(site)
    site.wait(3600)
    site.cancel(first)
    assert site.job(second).eligible_s == site.now_s


def test_a_job_is_eligible_from_when_its_dependency_is_taken_away():
    site = Site()
    _, second = behind_another(site)
    site.wait(3600)
    update(site, second, dependency="")
    assert site.job(second).eligible_s == site.now_s


def test_a_begin_time_outlasts_a_dependency():
    site = Site()
    begin_s = site.now_s + 7200
    first, second = behind_another(site, begin_s=begin_s)
    site.cancel(first)
    assert site.job(second).eligible_s == begin_s


def test_a_dependency_that_holds_nothing_up_costs_no_age():
    site = Site()
    first, second = site.run(minutes=600), site.submit()
    site.cancel(first)
    since_s = site.job(second).eligible_s
    site.now_s += 60
    update(site, second, dependency=f"afterany:{first}")
    assert site.job(second).eligible_s == since_s


def test_a_job_that_waits_for_another_tells_its_begin_time():
    site = Site()
    _, second = behind_another(site, begin_s=site.now_s + 7200)
    assert not is_blocked(site.job(second))


def test_a_held_job_is_not_eligible_from_a_begin_time_before_its_submission():
    site = Site()
    job = site.submit(begin_s=site.now_s - 7200)
    update(site, job, priority=0)
    assert is_blocked(site.job(job))
