"""Tests of live update streams: only changes are sent, and no browser can block the others."""

import asyncio
import contextlib
import socket
import time
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import anyio
import pytest

from flurm.web.pages import live, usage
from flurm.web.pages import render_queue as page_render_queue
from flurm.web.pages.request import PageError
from flurm.web.viewer import ANONYMOUS_UID
from tests.support.waiting import wait_until
from tests.support.web.harness import TIMEOUT_S, WebClient, make_site, token_of, with_many_jobs
from tests.thorough import thorough_only


def await_update(events, part: str, text: str) -> dict:
    """Return the next update in which the page section `part` contains `text`."""
    return next(parts for kind, parts in events if kind == "parts" and text in parts.get(part, ""))


def await_no_streams(web_ui) -> None:
    wait_until(lambda: not web_ui.servers._servers[0].server.server_state.tasks, TIMEOUT_S)


def test_new_job_is_pushed_and_unchanged_sections_are_not_resent(fresh_web_ui):
    fresh_web_ui.show(site := make_site())
    with WebClient(fresh_web_ui.port).events("/?q=late") as events:
        assert "health" in await_update(events, "main", "No jobs match")
        site.submit(name="latecomer")
        fresh_web_ui.show(site)
        assert set(await_update(events, "main", "latecomer")) == {"title", "main"}
    await_no_streams(fresh_web_ui)


def test_stream_of_purged_job_ends_with_gone_event(fresh_web_ui):
    site = make_site()
    site.submit()
    fresh_web_ui.show(site)
    with WebClient(fresh_web_ui.port).events("/jobs/1") as events:
        await_update(events, "main", "pending")
        fresh_web_ui.show(make_site())
        assert [kind for kind, _ in events][-1] == "gone"


def test_stream_ends_when_login_expires(fresh_web_ui):
    fresh_web_ui.show(make_site())
    client = WebClient(fresh_web_ui.port, token_of(fresh_web_ui.env, "nobody"))
    with client.events("/tree") as events:
        assert next(events) == ("user", "nobody")
        fresh_web_ui.env.clock = SimpleNamespace(time=lambda: time.time() + 86400, monotonic=time.monotonic)
        assert list(events)[-1] == ("user", "")


def test_streams_end_when_server_retires(fresh_web_ui):
    fresh_web_ui.show(make_site())
    with WebClient(fresh_web_ui.port).events("/") as events:
        await_update(events, "main", "No jobs")
        fresh_web_ui.servers.drain()  # This waits for every response to end.
        assert {kind for kind, _ in events} <= {"parts"}


def test_client_over_stream_limit_gets_page_once(fresh_web_ui, monkeypatch):
    monkeypatch.setattr(live, "MAX_STREAMS", 1)
    fresh_web_ui.show(make_site())
    with WebClient(fresh_web_ui.port).events("/") as first:
        await_update(first, "main", "No jobs")
        with WebClient(fresh_web_ui.port).events("/") as second:
            assert [kind for kind, _ in second] == ["user", "parts"]


def test_user_gets_a_stream_when_anonymous_visitors_have_taken_all(fresh_web_ui, monkeypatch):
    monkeypatch.setattr(live, "MAX_STREAMS", 4)
    fresh_web_ui.show(site := make_site())
    with contextlib.ExitStack() as stack:
        for token in (*[None] * 4, token_of(fresh_web_ui.env, "nobody")):
            events = stack.enter_context(WebClient(fresh_web_ui.port, token).events("/?q=late"))
            await_update(events, "main", "No job")
        site.submit(name="latecomer")
        fresh_web_ui.show(site)
        assert await_update(events, "main", "latecomer")


def test_browser_that_does_not_read_is_dropped_without_blocking_others(fresh_web_ui, monkeypatch):
    monkeypatch.setattr(live, "SEND_TIMEOUT_S", 0.2)
    real_render = live.render.render_blocks

    def render_with_large_tree(request, name):
        return real_render(request, name) | {"more": f"{time.time()}{' ' * (8 << 20)}" if name == "tree" else ""}

    monkeypatch.setattr(live.render, "render_blocks", render_with_large_tree)
    fresh_web_ui.show(with_many_jobs(make_site("PartitionName=batch Nodes=ALL"), 3))
    with contextlib.closing(socket.create_connection(("127.0.0.1", fresh_web_ui.port), TIMEOUT_S)) as slow:
        slow.sendall(b"GET /tree HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n")
        assert slow.recv(12) == b"HTTP/1.1 200"
        assert len(WebClient(fresh_web_ui.port).get("/").jobs) == 3
        await_no_streams(fresh_web_ui)


def test_render_queue_is_fair_to_users_and_limits_cpu_share(monkeypatch):
    clock, rendered = SimpleNamespace(now_s=0.0, worked_s=0.0), []

    async def fake_sleep(seconds):
        clock.now_s += seconds

    def render(uid):
        rendered.append(uid)
        clock.now_s, clock.worked_s = clock.now_s + 1, clock.worked_s + 1

    async def request_pages():
        render_queue = page_render_queue.RenderQueue()
        await asyncio.gather(*(render_queue.run(uid, partial(render, uid)) for uid in [ANONYMOUS_UID] * 100 + [1001]))

    monkeypatch.setattr(page_render_queue, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(page_render_queue, "work_time_s", lambda: clock.worked_s)
    monkeypatch.setattr(page_render_queue, "anyio", Mock(wraps=anyio, sleep=fake_sleep))
    asyncio.run(request_pages())
    assert rendered.index(1001) == 1
    assert clock.now_s == pytest.approx(
        (clock.worked_s - page_render_queue.BURST_S) / page_render_queue.MAX_CPU_SHARE, abs=5
    )


@thorough_only
def test_heartbeats_stop_confirming_a_page_without_a_majority(fresh_web_ui):
    fresh_web_ui.show(make_site())
    with WebClient(fresh_web_ui.port).events("/nodes", heartbeats=True) as events:
        assert next(data for kind, data in events if kind == "heartbeat") is True
        fresh_web_ui.env.published.is_alone = True
        await_update(events, "outage", "The majority of the controllers is lost")
        assert next(events) == ("heartbeat", False)


def test_heartbeats_do_not_confirm_a_page_that_waits_for_its_data(fresh_web_ui, monkeypatch):
    monkeypatch.setattr(live, "HEARTBEAT_S", 0.05)
    monkeypatch.setattr(live.render, "gather", lambda *_: anyio.sleep_forever())
    fresh_web_ui.show(make_site())
    with WebClient(fresh_web_ui.port).events("/", heartbeats=True) as events:
        assert [next(events) for _ in range(3)] == [("user", ""), ("heartbeat", False), ("heartbeat", False)]


@thorough_only
def test_open_usage_page_asks_accounting_again(fresh_web_ui, monkeypatch):
    errors = iter(("first outage", "second outage"))

    async def fail(*_):
        raise PageError(503, next(errors, "later outage"))

    monkeypatch.setattr(usage, "_fetch_report", fail)
    monkeypatch.setattr(usage, "MIN_PAUSE_S", 0)
    monkeypatch.setattr(live, "IDLE_REFRESH_S", 0)
    fresh_web_ui.show(make_site())
    with WebClient(fresh_web_ui.port, token_of(fresh_web_ui.env, "nobody")).events("/usage") as events:
        updates = (parts["main"] for kind, parts in events if kind == "parts")
        assert "first outage" in next(updates) and "second outage" in next(updates)
