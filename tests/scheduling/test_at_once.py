"""Something else is committed between the making of a command and its turn."""


from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs import deadlines
from flurm.core.jobs.targets import parse_array
from tests.core.world import ALICE, meant
from tests.scheduling.site import Site


def change(site, job, **fields):
    assert site.do(c.UpdateJob(0, meant(job), fields, now_s=site.now_s)) == Done()


def due_in(site, seconds):
    site.now_s += seconds
    (command,) = deadlines.due(site.cluster, site.now_s).commands(site.now_s)
    return c.decode(c.encode(command))


def test_a_job_that_is_given_more_time_in_its_last_moment_goes_on():
    site = Site()
    saved, other = site.run(), site.run()
    late = due_in(site, 600)
    change(site, saved, time_limit_min=20)
    site.do(late)
    assert site.states(saved, other) == "RUNNING TIMEOUT"


def test_a_job_whose_deadline_is_put_off_in_its_last_moment_stays():
    site = Site()
    saved, other = (site.submit(deadline_s=site.now_s + 700) for _ in range(2))
    late = due_in(site, 101)
    change(site, saved, deadline_s=site.now_s + 7000)
    site.do(late)
    assert site.states(saved, other) == "PENDING DEADLINE"


def test_an_array_of_which_a_task_is_requeued_in_its_last_moment_is_not_forgotten():
    site = Site()
    array = site.run(array=parse_array("0-1"))
    site.cancel(array)
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(min_job_age_s=300))
    late = due_in(site, 300)
    assert site.do(c.RequeueJob(ALICE, meant(f"{array}_0"), now_s=site.now_s)) == Done()
    site.do(late)
    assert len(site.cluster.jobs) == 2
