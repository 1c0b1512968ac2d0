"""The reasons that the pages give for a wait or an end, and the buttons that they offer."""

import re

import pytest

from flurm.client.history.last_lines import group_by_line
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Reason
from flurm.sched.diagnostics.what_if import WhatIfSimulation
from flurm.slurm.reason_phrases import describe_reason
from flurm.web.pages import forecast
from tests.support.core.shared_lab import SharedLab
from tests.support.core.world import ALICE
from tests.support.waiting import wait_until
from tests.support.web.harness import WebClient, make_site, token_of

NOBODY = 65534


def read_schedule(web_ui, query=""):
    return wait_until(
        lambda: "Computing" not in (text := WebClient(web_ui.port).get(f"/timetable{query}").text) and text
    )


@pytest.mark.parametrize("reason", Reason)
def test_every_reason_has_words(reason):
    assert " " in describe_reason(reason)


def test_signal_is_described_without_its_code(web_ui):
    site = make_site()
    job = site.job(site.start())
    site.do(c.BatchEnded(job.id, job.batch_host, 9, now_s=site.now_s))
    web_ui.show(site)
    for path in (f"/jobs/{job.id}", "/?state=all"):
        page = WebClient(web_ui.port).get(path)
        assert "signal 9 (Killed)" in page.text and "RaisedSignal" not in page.html


def test_waiting_job_links_to_its_dependency_and_has_an_unknown_start(web_ui):
    site = make_site()
    first = site.start()
    second = site.submit(dependency=f"afterok:{first}")
    site.schedule()
    web_ui.show(site)
    page = WebClient(web_ui.port).get(f"/jobs/{second}")
    assert f'<a href="/jobs/{first}">job {first}</a> has succeeded' in page.html
    assert "Expected start unknown" in page.text


def test_owner_gets_no_button_to_release_an_administrators_hold(web_ui):
    site = make_site()
    job = site.submit(user=NOBODY)
    site.do(c.UpdateJob(0, Target(job), priority=0, now_s=site.now_s))
    web_ui.show(site)
    for name, expected in (("nobody", ["cancel"]), ("root", ["release", "cancel"]), ("daemon", [])):
        for path in ("/", f"/jobs/{job}"):
            html = WebClient(web_ui.port, token_of(web_ui.env, name)).get(path).html
            assert re.findall(r'name="action" value="(\w+)"', html) == expected


def test_search_of_the_queue_offers_the_history(web_ui):
    web_ui.show(make_site())
    assert 'href="/history?q=a%26b"' in WebClient(web_ui.port, token_of(web_ui.env, "nobody")).get("/?q=a%26b").html


def test_schedule_lists_a_job_that_cannot_start_and_is_complete(fresh_web_ui):
    site = make_site()
    site.submit(name="parked", hold=True)
    site.schedule()
    fresh_web_ui.show(site)
    read_schedule(fresh_web_ui)
    site.now_s += 10  # The page's week ends later than that of the forecast.
    text = read_schedule(fresh_web_ui, "?hours=168")
    assert re.search("no start in this period .* parked .* held by", text) and "incomplete" not in text


def test_forecast_of_a_week_with_a_blocked_job_takes_few_steps():
    lab, steps = SharedLab(), []
    for _ in range(12):
        lab.sbatch(ALICE, 4, time_limit=30 * 24 * 60)
    lab.cycle()
    simulation = WhatIfSimulation(lab.cluster, lab.now_s)
    assert simulation.run_until(lab.now_s + forecast.HORIZON_S, lambda: steps.append(1)) is None
    assert simulation.cluster.pending and 10 < len(steps) < 100


def test_last_lines_that_differ_only_in_numbers_form_a_group():
    lines = {1: "GPU 0: tried to allocate 2.5 GiB", 2: "KeyError: 'lr'", 3: "GPU 0: tried to allocate 4 GiB", 4: ""}
    assert group_by_line(lines) == {"GPU 0: tried to allocate ... GiB": [1, 3], "KeyError: 'lr'": [2]}


def test_last_lines_that_all_differ_form_no_groups():
    assert group_by_line(dict(enumerate("abcdefgh"))) == {}
