"""Tests of calls between controllers and of their failure modes."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from flurm.controller.peers import FrameError, PeerRemoteError, PeerTimeoutError, PeerUnreachableError, link, wire
from tests.support.peers.network import PeerNetwork, wait_until


@pytest.fixture
def network(tmp_path):
    with PeerNetwork(tmp_path) as peer_network:
        yield peer_network


def test_call_returns_response(network):
    a, b = network.connected_pair()
    requests = []
    b.serve = lambda sender, kind, payload, respond: (requests.append((sender, kind, payload)), respond(b"yes"))
    assert a.peers.call("b", "submit", b"job", 10) == b"yes"
    assert requests == [("a", "submit", b"job")]


def test_responses_may_arrive_in_any_order_from_any_thread(network):
    a, b = network.connected_pair()
    pending = []
    b.serve = lambda sender, kind, payload, respond: pending.append((payload, respond))
    with ThreadPoolExecutor(5) as pool:
        futures = [pool.submit(a.peers.call, "b", "echo", bytes([number]), 10) for number in range(5)]
        wait_until(lambda: len(pending) == 5, "all have asked")
        for payload, respond in reversed(pending):
            respond(payload * 2)
        assert [future.result(10) for future in futures] == [bytes([number] * 2) for number in range(5)]


def test_many_threads_call_over_one_connection(network):
    a, _ = network.connected_pair()

    def call_and_verify(number: int) -> bool:
        payload = f"word {number}".encode()
        return a.peers.call("b", "turn", payload, 20) == payload[::-1]

    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(call_and_verify, range(400)))
    assert a.peers.status()["b"].lanes["call"].connects == 1


def test_large_payloads_are_delivered_up_to_limit(network):
    a, _ = network.connected_pair()
    payload = bytes(range(256)) * 40_000
    assert a.peers.call("b", "turn", payload, 20) == payload[::-1]
    with pytest.raises(FrameError):
        a.peers.call("b", "turn", b"x" * (21 << 20), 20)


def test_oversized_response_becomes_failure(network):
    a, b = network.connected_pair()
    b.serve = lambda sender, kind, payload, respond: respond(b"x" * (21 << 20))
    with pytest.raises(PeerRemoteError, match="too large"):
        a.peers.call("b", "list", b"", 20)


def test_failure_carries_its_reason(network):
    a, b = network.connected_pair()
    b.serve = lambda sender, kind, payload, respond: respond.fail("not the leader")
    with pytest.raises(PeerRemoteError, match="b: not the leader"):
        a.peers.call("b", "submit", b"", 10)


def test_handler_exception_fails_call_but_keeps_connection(network):
    a, b = network.connected_pair()

    def crash(sender, kind, payload, respond):
        raise RuntimeError("a bug")

    b.serve, original = crash, b.serve
    with pytest.raises(PeerRemoteError, match="a bug"):
        a.peers.call("b", "submit", b"", 10)
    b.serve = original
    assert a.peers.call("b", "turn", b"ab", 10) == b"ba"


def test_second_response_is_ignored(network):
    a, b = network.connected_pair()

    def respond_twice(sender, kind, payload, respond):
        respond(b"first")
        respond(b"second")

    b.serve = respond_twice
    assert [a.peers.call("b", "x", b"", 10) for _ in range(3)] == [b"first"] * 3


def test_timeout_reports_that_request_was_sent(network):
    a, b = network.connected_pair()
    pending = []
    b.serve = lambda sender, kind, payload, respond: pending.append(respond)
    with pytest.raises(PeerTimeoutError) as caught:
        a.peers.call("b", "x", b"", 0.2)
    assert caught.value.sent
    wait_until(lambda: pending, "it came")
    pending[0](b"too late")
    b.serve = lambda sender, kind, payload, respond: respond(b"next")
    assert a.peers.call("b", "x", b"", 10) == b"next"


def test_caller_can_extend_timeout(network):
    a, b = network.connected_pair()
    pending = []
    b.serve = lambda sender, kind, payload, respond: pending.append(respond)

    def extend_timeout_s():
        wait_until(lambda: pending, "it came")
        pending[0](b"late")
        return 10

    assert a.peers.call("b", "x", b"", 0.01, extend_timeout_s) == b"late"
    with pytest.raises(PeerTimeoutError, match=r"in 0\.06 s"):
        a.peers.call("b", "x", b"", 0.01, iter([0.02, 0.03, 0]).__next__)


def test_disconnect_during_call_reports_that_request_was_sent(network):
    a, b = network.connected_pair()
    pending = []
    b.serve = lambda sender, kind, payload, respond: pending.append(respond)
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(a.peers.call, "b", "submit", b"", 20)
        wait_until(lambda: pending, "it came")
        b.peers.close()
        with pytest.raises(PeerUnreachableError) as caught:
            future.result(20)
    assert caught.value.sent


def test_unreachable_member_reports_that_request_was_not_sent(network):
    a = network.add_member("a")
    network.start_members(a, extra_addresses={"b": "127.0.0.2:1"})
    for name in ("b", "b", "nobody"):
        with pytest.raises(PeerUnreachableError) as caught:
            a.peers.call(name, "submit", b"", 20)
        assert not caught.value.sent


def test_removing_member_fails_pending_call(network):
    a, b = network.connected_pair()
    received = threading.Event()
    b.serve = lambda sender, kind, payload, respond: received.set()
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(a.peers.call, "b", "submit", b"", 20)
        assert received.wait(20)
        a.peers.set_members({})
        with pytest.raises(PeerUnreachableError):
            future.result(20)


def test_slow_dns_lookup_does_not_count_against_handshake_timeout(network, monkeypatch):
    thread_state, getaddrinfo = threading.local(), socket.getaddrinfo

    def slow_getaddrinfo(*args, **kwargs):
        thread_state.waited_s = getattr(thread_state, "waited_s", 0) + 5
        return getaddrinfo(*args, **kwargs)

    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + getattr(thread_state, "waited_s", 0), time=time.time)
    monkeypatch.setattr(socket, "getaddrinfo", slow_getaddrinfo)
    for module in (link, wire):
        monkeypatch.setattr(module, "time", clock)
    a, b = network.connected_pair()
    assert a.is_connected_to("b") and b.is_connected_to("a")
