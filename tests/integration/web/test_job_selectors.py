"""Tests of the web UI with job IDs in squeue's format, and while the controller is still starting."""

from types import SimpleNamespace

import pytest

from flurm.core import commands as c
from flurm.core.jobs.arrays import format_job_id
from flurm.web.pages import actions, purged_jobs
from protocol.constants import NO_VAL, JobState
from protocol.messages import DbJob
from tests.support.scheduling.site import make_spec
from tests.support.web.harness import WebClient, make_site


@pytest.fixture
def site(fresh_web_ui):
    """Publish a cluster in which jobs 1 and 2 form a heterogeneous job and job 3 is an array."""
    site = make_site()
    component = c.SubmitJob(make_spec(), now_s=site.now_s)
    site.do(component.with_(other_components=(component,)))
    site.submit(array="0-9%2", hold=True)
    fresh_web_ui.show(site)
    return site


@pytest.mark.parametrize(
    ("text", "expected"), [("3_[0-9%252]", ["3_[0-9%2]"]), ("3_[10-11]", []), ("1%2B1", ["1+1"]), ("1", ["1+0", "1+1"])]
)
def test_search_accepts_squeue_job_ids(site, fresh_web_ui, text, expected):
    assert WebClient(fresh_web_ui.port).get(f"/?q={text}&sort=job").jobs == expected


def test_job_page_accepts_squeue_job_ids(site, fresh_web_ui):
    names = ("1+0", "1+1", "3_[4-5]", "1+2", "3+0", "3_[10-11]")
    assert [WebClient(fresh_web_ui.port).get(f"/jobs/{name}").status for name in names] == [200] * 3 + [404] * 3


def test_components_selected_with_hetjob_leader_are_deduplicated(site):
    assert actions._omit_implied_components(site.cluster, ["2", "1", "3_0-9"]) == ["1", "3_0-9"]
    assert actions._omit_implied_components(site.cluster, ["2"]) == ["2"]


def test_tasks_cancelled_together_appear_as_array_in_history(site):
    record = DbJob(jobid=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="0xF", state=JobState.CANCELLED)
    assert format_job_id(purged_jobs._to_job(record, site.cluster)) == "7_[0-3]"


def test_starting_controller_does_not_report_job_as_gone(fresh_web_ui):
    fresh_web_ui.show(make_site())
    fresh_web_ui.env.listener = SimpleNamespace(is_open=False)
    assert WebClient(fresh_web_ui.port).get("/jobs/1").status == 503
    with WebClient(fresh_web_ui.port).events("/jobs/1") as events:
        assert [kind for kind, _ in events] == ["user", "parts"]
