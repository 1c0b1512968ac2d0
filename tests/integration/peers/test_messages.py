"""Tests of Raft messages between controllers: ordering, channels, reconnection and queue bounds."""

import socket
import threading
import time

import msgspec
import pytest

from flurm.controller.peers import PeerUnreachableError, wire
from flurm.controller.peers.connection import KeepaliveSettings
from flurm.controller.peers.frames import Lane
from flurm.raft.messages import InstallSnapshot, RequestVote
from tests.support.peers.network import PeerNetwork, UnresponsivePeer, make_heartbeat, make_snapshot_chunk, wait_until


@pytest.fixture
def network(tmp_path):
    with PeerNetwork(tmp_path) as peer_network:
        yield peer_network


def test_messages_arrive_once_and_in_order(network):
    a, b = network.connected_pair()
    for number in range(2000):
        a.peers.send("b", make_heartbeat("a", number))
    wait_until(lambda: len(b.received) >= 2000, "all came")
    assert b.heartbeat_rounds() == list(range(2000))
    assert set(b.senders) == {"a"}


def test_messages_arrive_unchanged(network):
    a, b = network.connected_pair()
    sent = [RequestVote("a", 7, 12, 6, pre=True), make_snapshot_chunk("a", 5, size=300_000), make_heartbeat("a", 1)]
    for message in sent:
        a.peers.send("b", message)
    wait_until(lambda: len(b.received) == 3, "all came")
    assert sorted(b.received, key=repr) == sorted(sent, key=repr)


def test_snapshot_transfer_does_not_delay_heartbeats(network):
    a, b = network.connected_pair()
    heartbeat_received = threading.Event()
    in_time = []

    def deliver(sender, message):
        if isinstance(message, InstallSnapshot):
            in_time.append(heartbeat_received.wait(10.0))
        else:
            heartbeat_received.set()

    b.deliver = deliver
    for number in range(24):
        a.peers.send("b", make_snapshot_chunk("a", number))
    a.peers.send("b", make_heartbeat("a"))
    wait_until(lambda: len(in_time) == 24, "the snapshot came")
    assert all(in_time)


def test_heartbeats_arrive_while_other_threads_compute(network):
    a, b = network.connected_pair()
    received_s: dict[int, float] = {}
    b.deliver = lambda sender, message: received_s.setdefault(message.round, time.monotonic())
    stop = threading.Event()
    busy = [threading.Thread(target=_burn_cpu, args=(stop,)) for _ in range(2)]
    for thread in busy:
        thread.start()
    sent_s = []
    for number in range(20):
        sent_s.append(time.monotonic())
        a.peers.send("b", make_heartbeat("a", number))
        wait_until(lambda number=number: number in received_s, "it came")
    stop.set()
    for thread in busy:
        thread.join()
    delays_s = sorted(received_s[number] - sent_s[number] for number in range(20))
    assert delays_s[10] < 0.3, "half of the heartbeats took longer than the longest election timeout"


def _burn_cpu(stop: threading.Event) -> None:
    while not stop.is_set():
        sum(range(1000))


def test_restarted_member_is_reconnected(network):
    a, b = network.connected_pair()
    b.peers.close()
    wait_until(lambda: not a.is_connected_to("b"), "it is missed")
    wait_until(lambda: a.peers.is_down("b"), "its closed port is noticed")
    restarted = network.add_member("b", port=b.address[1])
    network.start_members(restarted, extra_addresses={"a": "{}:{}".format(*a.address)})

    def try_send_heartbeat():
        a.peers.send("b", make_heartbeat("a"))
        return restarted.received

    wait_until(try_send_heartbeat, "it hears again")
    wait_until(lambda: a.is_connected_to("b"), "all lanes are open again")
    assert not a.peers.is_down("b")
    assert a.peers.status()["b"].lanes["raft"].connects == 2


def test_sending_to_unreachable_member_drops_messages_without_error(network):
    a = network.add_member("a")
    network.start_members(a, extra_addresses={"b": "127.0.0.2:1"})
    for number in range(1000):
        a.peers.send("b", make_heartbeat("a", number))
    lane = a.peers.status()["b"].lanes["raft"]
    assert (lane.connected, lane.waiting <= 16, lane.dropped >= 900) == (False, True, True)
    a.peers.send("nobody", make_heartbeat("a"))


def test_member_that_does_not_read_has_bounded_queue(network):
    unresponsive, a, c = UnresponsivePeer(network, "b"), network.add_member("a"), network.add_member("c")
    network.start_members(a, c, extra_addresses={"b": unresponsive.address})
    wait_until(lambda: Lane.BULK in unresponsive.accepted_channels and a.is_connected_to("c"), "they are connected")
    for number in range(100):
        a.peers.send("b", make_snapshot_chunk("a", number))
    lane = a.peers.status()["b"].lanes["bulk"]
    assert lane.waiting <= 32
    assert lane.dropped >= 50
    a.peers.send("c", make_heartbeat("a"))
    wait_until(lambda: c.received, "another member hears all the same")


def test_silent_connection_times_out_and_reconnects(network, monkeypatch):
    short_limits = msgspec.structs.replace(wire.LIMITS[Lane.RAFT], keepalive=KeepaliveSettings(0.1, 0.4))
    monkeypatch.setitem(wire.LIMITS, Lane.RAFT, short_limits)
    unresponsive, a = UnresponsivePeer(network, "b"), network.add_member("a")
    network.start_members(a, extra_addresses={"b": unresponsive.address})
    wait_until(lambda: unresponsive.accepted_channels.count(Lane.RAFT) >= 2, "the Raft channel reconnects")
    assert a.peers.status()["b"].heard_s_ago is None


def test_removed_member_is_disconnected(network):
    a, b = network.connected_pair()
    b.peers.set_members({})
    wait_until(lambda: not a.is_connected_to("b"), "it is hung up on")
    for number in range(10):
        a.peers.send("b", make_heartbeat("a", number))
    assert b.received == []
    b.peers.set_members({"a": "{}:{}".format(*a.address)})

    def try_send_heartbeat():
        a.peers.send("b", make_heartbeat("a"))
        return b.received

    wait_until(try_send_heartbeat, "a member again, it is heard")


def test_removing_member_does_not_wait_for_handshake(network, monkeypatch):
    monkeypatch.setattr(wire, "HANDSHAKE_TIMEOUT_S", 60.0)
    silent = network.exit_stack.enter_context(socket.create_server(("127.0.0.2", 0)))
    a = network.add_member("a")
    network.start_members(a, extra_addresses={"b": "{}:{}".format(*silent.getsockname())})
    network.exit_stack.enter_context(silent.accept()[0])
    began_s = time.monotonic()
    a.peers.set_members({})
    assert time.monotonic() - began_s < 30
    with pytest.raises(PeerUnreachableError):
        a.peers.call("b", "x", b"", 60)


def test_member_is_reached_at_its_new_address(network):
    a, b = network.connected_pair()
    b.peers.close()
    moved = network.add_member("b")
    network.start_members(moved, extra_addresses={"a": "{}:{}".format(*a.address)})
    a.peers.set_members({"b": "{}:{}".format(*moved.address)})
    wait_until(lambda: a.is_connected_to("b"), "it is found")
    a.peers.send("b", make_heartbeat("a", 3))
    wait_until(lambda: moved.heartbeat_rounds() == [3], "it hears")


def test_delivery_exception_keeps_connection_open(network):
    a, b = network.connected_pair()
    original = b.deliver

    def fail_once(sender, message):
        b.deliver = original
        raise RuntimeError("nobody is there")

    b.deliver = fail_once
    a.peers.send("b", make_heartbeat("a", 1))
    a.peers.send("b", make_heartbeat("a", 2))
    wait_until(lambda: b.heartbeat_rounds() == [2], "the next one comes")
    assert a.peers.status()["b"].lanes["raft"].connects == 1


def test_status_reports_traffic_and_certificate_expiry(network):
    a, b = network.connected_pair()
    a.peers.send("b", make_heartbeat("a"))
    wait_until(lambda: b.received, "it came")
    outbound, inbound = a.peers.status()["b"], b.peers.status()["a"]
    assert outbound.lanes["raft"].sent >= 1
    assert outbound.lanes["raft"].bytes_sent > 20
    assert inbound.lanes["raft"].received == 1
    assert inbound.heard_s_ago is not None
    assert inbound.certificate_until_s > time.time()
    assert a.peers.certificate_until_s > time.time()
