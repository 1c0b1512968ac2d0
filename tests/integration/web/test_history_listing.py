"""The history page's filter and paging, on a real accounting database."""

import re
import time
from contextlib import closing

import pytest

from flurm.accounting.history import recent_jobs
from flurm.accounting.history.database import Database
from flurm.web.pages import history, purged_jobs
from protocol.constants import JobState
from tests.support.accounting.job_rows import ANN, NOW_S, connect, job_row, write_mixed_history, write_rows
from tests.support.core.shared_lab import SharedLab
from tests.support.web.harness import WebClient, token_of


@pytest.fixture
def database(tmp_path):
    with closing(Database(f"sqlite:///{tmp_path}/db")) as database:
        yield database


@pytest.fixture
def get(web_ui, database, monkeypatch):
    """Return a function that fetches the page with ann's jobs as of `NOW_S`."""

    def get(query, **options):
        def query_accounting(user, msg_type, build_filter):
            cond = build_filter("cluster")
            if cond.userid_list:
                cond.userid_list = [str(ANN)]
                cond.usage_start = NOW_S - round((time.time() - cond.usage_start) / 86400) * 86400
            return accounting.fetch_items(msg_type, cond)

        accounting = connect(database, **options)
        monkeypatch.setattr(purged_jobs, "query_accounting", query_accounting)
        return WebClient(web_ui.port, token_of(web_ui.env, "nobody")).get(f"/history?{query}")

    web_ui.show(SharedLab())
    monkeypatch.setattr(history, "PAGE_SIZE", 4)
    monkeypatch.setattr(history, "accounting_backend", lambda config: "controllers")
    return get


def labels(page):
    return re.findall(r"data-line>([^<]*)", page.html)


def test_failed_filter_lists_only_failed_jobs_and_tasks(database, get):
    assert "None of your jobs failed" in get("state=failed").text
    states = JobState.COMPLETE, JobState.FAILED, JobState.CANCELLED, JobState.TIMEOUT, JobState.RUNNING
    rows = [job_row(1 + n, state) for n, state in enumerate(states)]
    rows += [job_row(6 + n, state, array_job_id=6, array_task_id=n) for n, state in enumerate(states[:2])]
    rows += [job_row(8, JobState.NODE_FAIL, submit=NOW_S - 970), job_row(8, restart_cnt=1)]
    write_rows(database, rows)
    assert labels(page := get("state=failed")) == ["6_1", "4", "2"] and "3 of 3" in page.text


def test_page_says_that_there_are_more_jobs_and_leads_to_them(database, get):
    write_rows(database, [job_row(job_id, run_s=job_id) for job_id in range(1, 11)])
    first, last = get(""), get("page=999999999")
    assert labels(first) == ["10", "9", "8", "7"] and "4 of more than 4" in first.text and 'rel="next"' in first.html
    assert labels(last) == ["2", "1"] and "10 of 10" in last.text and 'rel="next"' not in last.html


def test_pages_equal_those_from_all_records(database, get, monkeypatch):
    def content(page):
        return re.sub(r'data-now="[^"]*"', "", page.html.partition("<main")[2])

    write_mixed_history(database, 1, 30)
    monkeypatch.setattr(recent_jobs, "FEW_ROWS", 2)
    array_id = re.search(r"/arrays/(\d+)", get("days=30").html)[1]
    for query in ("days=30", "days=30&page=3", "days=30&state=failed&page=2", f"days=30&array={array_id}"):
        assert labels(page := get(query)) and content(page) == content(get(query, ignores_selection=True))
