"""The page with a job as squeue prints it, and while the controller cannot know of it."""

from types import SimpleNamespace

import pytest

from flurm.core import commands as c
from flurm.core.jobs.arrays import label
from flurm.web.pages import actions, past
from protocol.constants import NO_VAL, JobState
from protocol.messages import DbJob
from tests.scheduling.site import spec_of
from tests.web.stage import Visitor, site_of


@pytest.fixture
def site(own_stage):
    """Jobs 1 and 2 are the parts of one, 3 is an array."""
    site = site_of()
    part = c.SubmitJob(spec_of(), now_s=site.now_s)
    site.do(part.with_(followers=(part,)))
    site.submit(array="0-9%2", hold=True)
    own_stage.show(site)
    return site


@pytest.mark.parametrize(
    ("text", "found"), [("3_[0-9%252]", ["3_[0-9%2]"]), ("3_[10-11]", []), ("1%2B1", ["1+1"]), ("1", ["1+0", "1+1"])]
)
def test_what_squeue_prints_is_found(site, own_stage, text, found):
    assert Visitor(own_stage.port).get(f"/?q={text}&sort=job").jobs == found


def test_what_squeue_prints_has_a_page(site, own_stage):
    names = ("1+0", "1+1", "3_[4-5]", "1+2", "3+0", "3_[10-11]")
    assert [Visitor(own_stage.port).get(f"/jobs/{name}").status for name in names] == [200] * 3 + [404] * 3


def test_parts_that_are_ticked_with_the_first_go_with_it(site):
    assert actions._without_parts(site.cluster, ["2", "1", "3_0-9"]) == ["1", "3_0-9"]
    assert actions._without_parts(site.cluster, ["2"]) == ["2"]


def test_tasks_that_were_cancelled_together_are_an_array_in_the_history(site):
    told = DbJob(jobid=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="0xF", state=JobState.CANCELLED)
    assert label(past._as_job(told, site.cluster)) == "7_[0-3]"


def test_a_controller_that_is_starting_does_not_say_that_a_job_is_gone(own_stage):
    own_stage.show(site_of())
    own_stage.env.listener = SimpleNamespace(is_open=False)
    assert Visitor(own_stage.port).get("/jobs/1").status == 503
    with Visitor(own_stage.port).events("/jobs/1") as events:
        assert [kind for kind, _ in events] == ["user"]
