"""Tests of the page of an array, and of failures and forecasts in the job list."""

import html
import re

import pytest

from flurm.core.records.enums import JobState
from flurm.core.records.tables import put_new_jobs
from tests.support.web.harness import MARKUP, WebClient, make_site, token_of

LINES = ("SelectType=select/cons_tres", "SelectTypeParameters=CR_CPU", "NodeName=wide CPUs=12", "MaxArraySize=100001")


def start_array(web_ui, *lines):
    """Publish array 1, whose tasks 0-2 have exit code 3, 3-5 have 4, 6-8 have completed, 9-11 run and 12-13 wait."""
    site = make_site(*LINES, "PartitionName=arrays Nodes=wide", *lines)
    site.submit(array="0-13", partition="arrays", name=MARKUP)
    for job_id, code in zip(site.schedule(), (3, 3, 3, 4, 4, 4, 0, 0, 0), strict=False):
        site.end(job_id, code << 8)
    web_ui.show(site)
    return site


def links(response, pattern):
    return [html.unescape(link) for link in re.findall(pattern, response.html)]


def tasks(*numbers):
    return [f"1_{number}" for number in numbers]


def test_each_count_links_to_exactly_its_tasks(web_ui):
    start_array(web_ui)
    page = (client := WebClient(web_ui.port)).get("/arrays/1")
    assert "All 14 Running 3 Pending 2 Completed 3 Failed 6" in page.text
    assert "3 tasks exited with code 3 (0-2) 3 tasks exited with code 4 (3-5)" in page.text
    causes = links(page, r'<dt><a href="([^"]+)')
    assert [client.get(link).jobs for link in causes] == [tasks(0, 1, 2), tasks(3, 4, 5), tasks(12, 13)]
    assert client.get("/arrays/1?state=failed&sort=-task").jobs == tasks(5, 4, 3, 2, 1, 0)
    assert "<img src=x" not in page.html


def test_folded_row_of_ended_tasks_opens_only_those(web_ui):
    start_array(web_ui)
    page = (client := WebClient(web_ui.port)).get("/?state=ended&sort=job")
    opened = [client.get(link).jobs for link in links(page, r'<td class="job"><a href="([^"]+)')]
    assert opened == [tasks(0, 1, 2), tasks(3, 4, 5), tasks(6, 7, 8)]


def test_failed_filter_shows_exit_codes(web_ui):
    start_array(web_ui)
    page = WebClient(web_ui.port).get("/?state=failed&sort=job")
    assert page.jobs == ["1_[0-2]", "1_[3-5]"]
    assert "Failed 6" in page.text and "exited with code 4 on wide" in page.text


def test_only_the_owner_may_retry_or_see_results(web_ui):
    start_array(web_ui)
    anonymous, other = WebClient(web_ui.port), WebClient(web_ui.port, token_of(web_ui.env, "daemon"))
    assert [client.post("/arrays/1/retry", {}).status for client in (anonymous, other)] == [401, 403]
    text = other.get("/arrays/1").text
    assert "Only the array's owner" in text and "Retry" not in text and "Cancel the rest" not in text


def test_private_array_looks_like_a_missing_one(web_ui):
    start_array(web_ui, "PrivateData=jobs")
    other = WebClient(web_ui.port, token_of(web_ui.env, "daemon"))
    hidden, missing = other.get("/arrays/1"), other.get("/arrays/99")
    assert (hidden.status, hidden.text) == (404, missing.text)
    assert other.post("/arrays/1/retry", {}).status == 404


@pytest.mark.parametrize("name", ["2", "1_2", "x", "9" * 50, "%D9%A1"])
def test_other_ids_are_not_arrays(web_ui, name):
    start_array(web_ui)
    assert WebClient(web_ui.port).get(f"/arrays/{name}").status == 404


def test_page_of_100_000_tasks_is_short(web_ui):
    site = make_site(*LINES, "PartitionName=arrays Nodes=wide", "MaxJobCount=200000")
    meta = site.job(site.submit(array="0-99999", partition="arrays"))
    ended = [
        meta.with_(id=2 + n, state=JobState.FAILED, exit_status=256, array=meta.array.with_(task_id=n, waiting=0))
        for n in range(0, 4000, 2)
    ]
    waiting = meta.array.waiting & ~sum(1 << job.array.task_id for job in ended)
    site.cluster = put_new_jobs(site.cluster, ended)
    site.cluster = site.cluster.with_(
        jobs=site.cluster.jobs.set(1, meta.with_(array=meta.array.with_(waiting=waiting)))
    )
    web_ui.show(site)
    page = WebClient(web_ui.port).get("/arrays/1?page=1000")
    assert "Pending 98,000 Failed 2,000" in page.text and len(page.html) < 50_000
    assert page.jobs == tasks(*range(99_900, 100_000))


def test_start_behind_a_job_without_a_time_limit_is_unknown(web_ui):
    site = make_site(*LINES, "PartitionName=arrays Nodes=wide")
    site.start(partition="arrays", min_cpus=12, num_tasks=12)
    waiting = site.submit(partition="arrays")
    site.schedule()
    web_ui.show(site)
    assert "start unknown" in WebClient(web_ui.port).get("/").text
    assert "Expected start unknown" in WebClient(web_ui.port).get(f"/jobs/{waiting}").text
