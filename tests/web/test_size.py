"""A hundred thousand jobs on five thousand nodes. With `-s` this prints the rendering time of each page."""

from __future__ import annotations

import contextlib
import statistics
import time

import pytest

from flurm.core.records.tables import put
from flurm.web.pages import live
from tests.thorough import thorough_only
from tests.web.stage import Visitor, campus, with_many_jobs

pytestmark = thorough_only
PATHS = ("/", "/?user=u7", "/?q=4711", "/?sort=name", "/?page=500", "/jobs/90000", "/nodes", "/partitions", "/usage")
MOST_S = 2.0
"""Of processor time, for the slowest page on a slow machine."""


@pytest.fixture(scope="module")
def large():
    return with_many_jobs(campus(more_nodes=5000), 100_000)


def change(stage, site) -> None:
    """So that nothing that was worked out holds any more."""
    job = site.job(90_000)
    site.cluster = put(site.cluster, job.with_(priority=job.priority + 1))
    stage.show(site)


def test_every_page_is_quick_though_the_queue_has_just_changed(own_stage, large):
    visitor = Visitor(own_stage.port)
    for path in PATHS:
        taken_s = []
        for _ in range(3):
            change(own_stage, large)
            began_s = time.process_time()
            answer = visitor.get(path)
            taken_s.append(time.process_time() - began_s)
        print(f"{path:14}{1000 * statistics.median(taken_s):5.0f} ms {len(answer.html) >> 10:5} KiB")
        assert answer.status == 200 and statistics.median(taken_s) < MOST_S
    assert "200 of 100,061" in visitor.get("/").text


def test_open_pages_together_keep_to_their_share_of_a_processor(own_stage, large, monkeypatch):
    monkeypatch.undo()
    own_stage.show(large)
    with contextlib.ExitStack() as open_ones:
        streams = [open_ones.enter_context(Visitor(own_stage.port).events(f"/?user=u{n}")) for n in range(4)]

        def all_are_drawn_again() -> None:
            for events in streams:
                next(kind for kind, _ in events if kind == "parts")
                change(own_stage, large)

        all_are_drawn_again()
        began = time.process_time(), time.monotonic()
        for _ in range(3):
            all_are_drawn_again()
        share = (time.process_time() - began[0]) / (time.monotonic() - began[1])
    print(f"four streams {share:.0%}")
    assert share < 2.5 * live.SHARE
