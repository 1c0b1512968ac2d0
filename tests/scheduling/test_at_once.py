"""Something else is committed between the making of a command and its turn."""

import pytest

from flurm.bridge.calls import Call
from flurm.bridge.jobs import control, submission
from flurm.core import commands as c
from flurm.core.effects import Done, Rejected, Submitted
from flurm.core.jobs import acceptance, deadlines
from flurm.core.jobs.targets import parse_array
from flurm.core.records import bulk
from flurm.core.records.enums import Refusal
from protocol.messages import JobDescription
from tests.bridge.sent import description
from tests.core.world import ALICE, BOB, code, meant
from tests.scheduling.site import Site, spec_of


def update(site, job, **fields):
    """The command of alice's scontrol update."""
    call = control.update(JobDescription(job_id_str=str(job), **fields), site.context(ALICE))
    assert isinstance(call, Call), call
    return c.decode(c.encode(call.command))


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


def test_two_jobs_are_not_made_to_wait_for_each_other_at_once():
    site = Site()
    one, other = site.submit(), site.submit()
    twins = update(site, one, dependency=f"afterok:{other}"), update(site, other, dependency=f"afterok:{one}")
    assert [site.do(each) for each in twins] == [Done(), Rejected(Refusal.CIRCULAR_DEPENDENCY)]


@pytest.mark.parametrize("is_new", [True, False])
def test_a_job_does_not_start_after_a_failure_that_is_forgotten_meanwhile(is_new):
    site = Site()
    failed = site.submit()
    site.cancel(failed)
    if is_new:
        late = submission.command_of(description(dependency=f"afterok:{failed}"), site.context(ALICE))
        assert acceptance.check(site.cluster, late) is None
    else:
        late = update(site, site.submit(), dependency=f"afterok:{failed}")
    site.do(c.PurgeJobs((failed,), now_s=site.now_s))
    assert code(site.do(late)) is Refusal.DEPENDENCY


def test_twin_arrays_do_not_pass_the_most_jobs_together():
    site = Site("MaxJobCount=10")
    twin = c.SubmitJob(spec_of(), array=parse_array("1-6"), now_s=site.now_s)
    assert acceptance.check(site.cluster, twin) is None
    assert isinstance(site.do(twin), Submitted)
    assert code(site.do(twin)) is Refusal.MAX_JOBS


def test_twins_with_long_texts_do_not_pass_the_room_for_them_together(monkeypatch):
    monkeypatch.setattr(bulk, "MOST", 3 * bulk.SMALL)
    site = Site()
    twin = c.SubmitJob(spec_of(admin_comment="x" * 2 * bulk.SMALL), now_s=site.now_s)
    assert isinstance(site.do(twin), Submitted)
    assert code(site.do(twin)) is Refusal.MAX_JOBS


def test_who_gets_the_right_to_a_job_meanwhile_does_not_pass_the_plugins_by():
    site = Site("JobSubmitPlugins=logging")
    unseen_by_plugins = JobDescription(job_id=site.submit(), comment="x")
    assert control.update(unseen_by_plugins, site.context(BOB)) == Rejected(Refusal.USER_ID_MISSING)
