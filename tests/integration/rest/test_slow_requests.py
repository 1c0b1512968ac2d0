"""Tests that requests blocked on the name service or the controller do not block other users' reads."""

import pwd
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import anyio

from flurm.slurm import name_service
from flurm.web import limits
from flurm.web.auth import MAX_CONCURRENT_PER_USER, HttpUser
from flurm.web.rest_api.routes import THREADS
from protocol.constants import MessageType
from tests.support.rest.server import OTHER, SLURM, USER
from tests.support.waiting import wait_until


def assert_reads_not_blocked(served, blocked, release, *requests):
    """Start `requests`, wait until all are blocked, and assert that another read still succeeds."""
    with ThreadPoolExecutor(len(requests) + 1) as threads:
        try:
            futures = [threads.submit(item) for item in requests]
            wait_until(lambda: len(blocked) == len(requests))
            assert threads.submit(served.client().request, "GET", f"{SLURM}/nodes").result(5).status == 200
        finally:
            release.set()
    assert all(item.result() for item in futures)


def test_slow_name_lookup_does_not_block_other_users(server, monkeypatch):
    blocked, release, look_up = [], threading.Event(), pwd.getpwnam

    def slow_getpwnam(name):
        if name == USER:
            blocked.append(name)
            release.wait(30)
        return look_up(name)

    monkeypatch.setattr(pwd, "getpwnam", slow_getpwnam)
    name_service.clear_cache()
    assert_reads_not_blocked(
        server, blocked, release, *[lambda: server.client(USER).request("GET", f"{SLURM}/nodes")] * THREADS
    )


def test_blocked_submissions_do_not_block_listings(server, monkeypatch):
    blocked, release, real_request = [], threading.Event(), HttpUser.ask

    def slow_request(caller, msg_type, *rest, **options):
        if msg_type == MessageType.REQUEST_SUBMIT_BATCH_JOB:
            blocked.append(caller)
            release.wait(30)
        return real_request(caller, msg_type, *rest, **options)

    monkeypatch.setattr(HttpUser, "ask", slow_request)
    assert_reads_not_blocked(
        server, blocked, release, *[lambda: server.submit(USER), lambda: server.submit(OTHER)] * MAX_CONCURRENT_PER_USER
    )


def test_user_who_has_used_the_cpu_share_delays_only_own_requests(server, monkeypatch):
    waiting, release = [], threading.Event()

    async def sleep(seconds):
        waiting.append(seconds)
        await anyio.to_thread.run_sync(release.wait, 30)

    with monkeypatch.context() as patch:  # One request appears to take a little more than the whole burst.
        used_s = iter((0.0, limits.BURST_S + 2))
        patch.setattr(limits, "work_time_s", lambda: next(used_s))
        assert server.client(USER).request("GET", f"{SLURM}/nodes").status == 200
    monkeypatch.setattr(limits, "anyio", Mock(wraps=anyio, sleep=sleep))
    assert_reads_not_blocked(server, waiting, release, lambda: server.client(USER).request("GET", f"{SLURM}/nodes"))
