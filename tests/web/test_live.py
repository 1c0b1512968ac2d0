"""Streams: what changes is sent, and no browser holds anybody up."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from functools import partial
from types import SimpleNamespace

import anyio
import pytest

from flurm.web.pages import drawer, live
from flurm.web.viewer import STRANGER
from tests.application.controllers import until
from tests.web.stage import PATIENCE_S, Visitor, site_of, token_of, with_many_jobs


def part_with(events, part: str, text: str) -> dict:
    return next(parts for kind, parts in events if kind == "parts" and text in parts.get(part, ""))


def await_no_streams(stage) -> None:
    until(lambda: not stage.servers._servers[0].server.server_state.tasks, PATIENCE_S)


def test_a_new_job_comes_by_itself_and_what_is_the_same_does_not_come_again(own_stage):
    own_stage.show(site := site_of())
    with Visitor(own_stage.port).events("/?q=late") as events:
        assert "health" in part_with(events, "main", "No jobs match")
        site.submit(name="latecomer")
        own_stage.show(site)
        assert set(part_with(events, "main", "latecomer")) == {"title", "main"}
    await_no_streams(own_stage)


def test_the_page_of_a_job_that_is_forgotten_stays_as_it_was(own_stage):
    site = site_of()
    site.submit()
    own_stage.show(site)
    with Visitor(own_stage.port).events("/jobs/1") as events:
        part_with(events, "main", "pending")
        own_stage.show(site_of())
        assert [kind for kind, _ in events][-1] == "gone"


def test_a_stream_ends_with_its_login(own_stage):
    own_stage.show(site_of())
    visitor = Visitor(own_stage.port, token_of(own_stage.env, "nobody"))
    with visitor.events("/tree") as events:
        assert next(events) == ("user", "nobody")
        own_stage.env.clock = SimpleNamespace(time=lambda: time.time() + 86400, monotonic=time.monotonic)
        assert list(events)[-1] == ("user", "")


def test_streams_end_when_their_server_is_to(own_stage):
    own_stage.show(site_of())
    with Visitor(own_stage.port).events("/") as events:
        part_with(events, "main", "No jobs")
        own_stage.servers.retire()  # which waits for every answer's end
        assert {kind for kind, _ in events} <= {"parts"}


def test_one_too_many_is_sent_the_page_once(own_stage, monkeypatch):
    monkeypatch.setattr(live, "MOST_STREAMS", 1)
    own_stage.show(site_of())
    with Visitor(own_stage.port).events("/") as first:
        part_with(first, "main", "No jobs")
        with Visitor(own_stage.port).events("/") as second:
            assert [kind for kind, _ in second] == ["user", "parts"]


def test_user_gets_a_stream_when_anonymous_visitors_have_taken_all(own_stage, monkeypatch):
    monkeypatch.setattr(live, "MOST_STREAMS", 4)
    own_stage.show(site := site_of())
    with contextlib.ExitStack() as stack:
        for token in (*[None] * 4, token_of(own_stage.env, "nobody")):
            events = stack.enter_context(Visitor(own_stage.port, token).events("/?q=late"))
            part_with(events, "main", "No job")
        site.submit(name="latecomer")
        own_stage.show(site)
        assert part_with(events, "main", "latecomer")


def test_a_browser_that_does_not_read_is_dropped_and_holds_nobody_up(own_stage, monkeypatch):
    monkeypatch.setattr(live, "PATIENCE_S", 0.2)
    drawn = live.drawing.parts

    def with_a_large_tree(visit, name):
        return drawn(visit, name) | {"more": f"{time.time()}{' ' * (8 << 20)}" if name == "tree" else ""}

    monkeypatch.setattr(live.drawing, "parts", with_a_large_tree)
    own_stage.show(with_many_jobs(site_of("PartitionName=batch Nodes=ALL"), 3))
    with contextlib.closing(socket.create_connection(("127.0.0.1", own_stage.port), PATIENCE_S)) as slow:
        slow.sendall(b"GET /tree HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n")
        assert slow.recv(12) == b"HTTP/1.1 200"
        assert len(Visitor(own_stage.port).get("/").jobs) == 3
        await_no_streams(own_stage)


def test_a_user_waits_for_one_page_of_all_the_strangers_and_the_drawer_rests(monkeypatch):
    clock, made = SimpleNamespace(now_s=0.0, worked_s=0.0), []

    async def rest(seconds):
        clock.now_s += seconds

    def draw(uid):
        made.append(uid)
        clock.now_s, clock.worked_s = clock.now_s + 1, clock.worked_s + 1

    async def crowd():
        one = drawer.Drawer()
        await asyncio.gather(*(one.do(uid, partial(draw, uid)) for uid in [STRANGER] * 100 + [1001]))

    monkeypatch.setattr(
        drawer, "time", SimpleNamespace(monotonic=lambda: clock.now_s, thread_time=lambda: clock.worked_s)
    )
    monkeypatch.setattr(drawer, "anyio", SimpleNamespace(**vars(anyio) | {"sleep": rest}))
    asyncio.run(crowd())
    assert made.index(1001) == 1
    assert clock.now_s == pytest.approx((clock.worked_s - drawer.BURST_S) / drawer.SHARE, abs=5)
