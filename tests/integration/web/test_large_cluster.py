"""Performance tests with 100,000 jobs on 5,000 nodes. With `-s`, they print each page's rendering time."""

import contextlib
import statistics
import time

import pytest

from flurm.core.records.tables import put_job
from flurm.web.pages import live
from tests.support.web.harness import WebClient, make_busy_site, with_many_jobs
from tests.thorough import thorough_only

pytestmark = thorough_only
PATHS = ("/", "/?user=u7", "/?q=4711", "/?sort=name", "/?page=500", "/jobs/90000", "/nodes", "/partitions", "/usage")
MAX_RENDER_S = 2.0
"""CPU time allowed for the slowest page on a slow machine."""


@pytest.fixture(scope="module")
def large_site():
    return with_many_jobs(make_busy_site(extra_nodes=5000), 100_000)


def invalidate_caches(web_ui, site) -> None:
    """Change one job and publish the cluster, so that no cached result stays valid."""
    job = site.job(90_000)
    site.cluster = put_job(site.cluster, job.with_(priority=job.priority + 1))
    web_ui.show(site)


def test_every_page_renders_quickly_after_queue_change(fresh_web_ui, large_site):
    client = WebClient(fresh_web_ui.port)
    for path in PATHS:
        durations_s = []
        for _ in range(3):
            invalidate_caches(fresh_web_ui, large_site)
            start_s = time.process_time()
            response = client.get(path)
            durations_s.append(time.process_time() - start_s)
        print(f"{path:14}{1000 * statistics.median(durations_s):5.0f} ms {len(response.html) >> 10:5} KiB")
        assert response.status == 200 and statistics.median(durations_s) < MAX_RENDER_S
    assert "200 of 100,061" in client.get("/").text


def test_open_streams_stay_within_cpu_share(fresh_web_ui, large_site, monkeypatch):
    monkeypatch.undo()
    fresh_web_ui.show(large_site)
    with contextlib.ExitStack() as stack:
        streams = [stack.enter_context(WebClient(fresh_web_ui.port).events(f"/?user=u{n}")) for n in range(4)]

        def await_all_updates() -> None:
            for events in streams:
                next(kind for kind, _ in events if kind == "parts")
                invalidate_caches(fresh_web_ui, large_site)

        await_all_updates()
        start = time.process_time(), time.monotonic()
        for _ in range(3):
            await_all_updates()
        share = (time.process_time() - start[0]) / (time.monotonic() - start[1])
    print(f"four streams {share:.0%}")
    assert share < 2.5 * live.MAX_CPU_SHARE
