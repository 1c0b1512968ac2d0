"""Graceful shutdown transfers leadership first, so no election timeout passes and clients see no errors."""

import array
import errno
import socket
import struct
import threading

import pytest

from flurm.net.server.listener import Listener
from flurm.raft import election
from tests.support.controller.in_process import is_connection_refused
from tests.support.controller.three_controllers import NAMES, Submitters, ThreeControllers
from tests.support.fd_polling import wait_writable
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

ELECTION_MS = [2500, 5000]
"""Long enough that any wait for an election timeout is noticeable."""


REQUEST = b"\0\0\0\4abcd"
SO_ATTACH_FILTER = 26


@pytest.fixture
def cluster(tmp_path):
    with ThreeControllers(tmp_path, raft_election_timeout=ELECTION_MS) as three:
        yield three


@pytest.fixture
def listener():
    listener = Listener("127.0.0.1", 0, max_message=1000)
    listener.open()
    yield listener
    listener.close()


@thorough_only
def test_rolling_restart_causes_no_client_error_or_election_timeout(cluster, monkeypatch):
    pre_voters, transfers = [], 0
    real_pre_vote = election.start_pre_vote
    monkeypatch.setattr(
        election, "start_pre_vote", lambda server: (pre_voters.append(server.member), real_pre_vote(server))
    )
    term = cluster.term("c1")
    with Submitters(cluster, NAMES) as clients:
        for name in NAMES:
            transfers += cluster.leader(name) == name
            cluster.restart(name)
            acknowledged = len(clients.acknowledged)
            wait_until(lambda acknowledged=acknowledged: len(clients.acknowledged) > acknowledged + 50)
    print(f"{len(clients.acknowledged)} jobs, longest gap {clients.longest_gap_ms():.0f} ms")
    assert clients.failed == []
    assert {cluster.term(name) for name in NAMES} == {term + transfers}, "each term began with a transfer"
    assert pre_voters == []
    assert clients.longest_gap_ms() < ELECTION_MS[0]
    ids = [job_id for _, job_id in clients.acknowledged]
    assert len(ids) == len(set(ids))
    wait_until(lambda: set(ids) == cluster.client("c2").jobs().keys())  # a follower may lag briefly


def may_filter_tcp_sockets():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        accept_all = array.array("B", struct.pack("HBBI", 0x06, 0, 0, 0xFFFF))
        try:
            probe.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, accept_all.buffer_info()[0]))
        except PermissionError:
            return False
    return True


def test_connection_after_last_accept_is_refused_not_reset(listener, monkeypatch):
    if not may_filter_tcp_sockets():
        pytest.skip("this kernel lets only root attach a filter to a TCP socket")
    clients, real_accept = [], listener._accept_backlog

    def accept_then_connect(listening):
        real_accept(listening)
        clients.append(socket.socket())
        clients[-1].setblocking(False)
        clients[-1].connect_ex(listener.address)
        wait_writable(clients[-1:], 10 if len(clients) == 1 else 0)

    monkeypatch.setattr(listener, "_accept_backlog", accept_then_connect)
    listener.drain(0.0)
    with clients[0] as accepted, clients[1] as too_late:
        wait_writable([too_late], 20)
        errors = [client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) for client in (accepted, too_late)]
        assert (errors, listener.partial_count()) == ([0, errno.ECONNREFUSED], 1)


def test_shutdown_serves_open_connections_and_refuses_new_ones(listener):
    client = socket.create_connection(listener.address, timeout=5)
    client.sendall(REQUEST[:5])
    wait_until(lambda: listener.partial_count() or listener.next(0.0))
    results = []
    shutdown = threading.Thread(target=lambda: results.append(listener.drain(20.0)))
    shutdown.start()
    wait_until(lambda: is_connection_refused(listener.address))
    client.sendall(REQUEST[5:])
    arrival = wait_until(lambda: listener.next(0.1))
    assert (arrival.data, results) == (REQUEST[4:], []), "the request must stay pending until it is answered"
    listener.release(arrival)
    shutdown.join(20)
    assert results == [True]


def test_shutdown_ignores_idle_client_and_times_out_on_partial_request(listener):
    silent, endless = (socket.create_connection(listener.address, timeout=5) for _ in range(2))
    with silent, endless:
        wait_until(lambda: listener.partial_count() == 2 or listener.next(0.0))
        endless.sendall(REQUEST[:5])
        wait_until(lambda: listener.memory.used_bytes)
        assert not listener.drain(0.3)
        endless.close()
        assert listener.drain(20.0)
        assert listener.partial_count() == 1


def free_port_range(count):
    """Return the first of `count` consecutive free ports."""
    while True:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            first = probe.getsockname()[1]
        try:
            Listener("127.0.0.1", first, ports=count, max_message=1000).close()
        except OSError, OverflowError:
            continue
        return first


def test_all_ports_of_range_open_and_close_together():
    first = free_port_range(3)
    listener = Listener("127.0.0.1", first, ports=3, max_message=1000, waits=False)
    addresses = [("127.0.0.1", first + n) for n in range(3)]
    try:
        assert [is_connection_refused(address) for address in addresses] == [True] * 3
        listener.open()
        for address in addresses:
            with socket.create_connection(address, timeout=5) as client:
                client.sendall(REQUEST)
                arrival = wait_until(lambda: listener.next(0.1))
                assert arrival.data == REQUEST[4:]
                listener.release(arrival)
        listener.refuse()
        assert [is_connection_refused(address) for address in addresses] == [True] * 3
        listener.open()
        assert listener.drain(5.0)
        assert [is_connection_refused(address) for address in addresses] == [True] * 3
    finally:
        listener.close()


def test_starting_ha_controller_refuses_connections():
    listener = Listener("127.0.0.1", 0, max_message=1000, waits=False)
    try:
        assert is_connection_refused(listener.address)
        listener.open()
        assert not is_connection_refused(listener.address)
    finally:
        listener.close()
