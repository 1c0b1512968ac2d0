"""A client that is not a controller of this cluster is disconnected without data and delays no member."""

import os
import socket
import time
from pathlib import Path

import pytest
import structlog

from flurm import tls
from flurm.controller.peers import frames, wire
from flurm.controller.peers.frames import Hello, Lane
from flurm.controller.peers.listener import MAX_UNAUTHENTICATED
from flurm.controller.peers.rate_limited_log import RateLimitedLog
from flurm.tls import CertificateError, issuing
from tests.support.peers.network import PeerNetwork, is_closed_without_data, make_heartbeat, send_hello, wait_until
from tests.thorough import thorough_only


@pytest.fixture
def network(tmp_path):
    with PeerNetwork(tmp_path) as peer_network:
        yield peer_network


@pytest.fixture
def was_logged(monkeypatch):
    """Return a function that checks whether any logged failure reason contains a given string."""
    reasons = []
    monkeypatch.setattr(RateLimitedLog, "warn", lambda self, event, *key, **fields: reasons.append((event, fields)))
    return lambda fragment: any(fragment in str(fields.get("reason")) for _, fields in reasons)


def make_hello(**changes):
    values = {"oldest": 2, "newest": 2, "cluster": "test", "sender": "a", "receiver": "b", "lane": Lane.RAFT}
    return Hello(**(values | changes))


def start_lone_member(network, name="b"):
    """Start a controller whose only configured peer, `a`, is not running."""
    member = network.add_member(name)
    network.start_members(member, extra_addresses={"a": "127.0.0.1:1"})
    return member


def test_a_certificate_of_another_authority_is_refused_on_both_sides(network, was_logged, tmp_path):
    b = network.add_member("b")
    with PeerNetwork(tmp_path / "other") as other:
        a = other.add_member("a")
        addresses = {member.name: "{}:{}".format(*member.address) for member in (a, b)}
        for member in (a, b):
            member.peers.set_members(addresses)
            member.peers.start()
        wait_until(lambda: was_logged("CERTIFICATE_VERIFY_FAILED") and was_logged("ALERT"), "both have told")
    assert (a.received, b.received) == ([], [])


@thorough_only
@pytest.mark.parametrize(
    ("fault", "expected_reason"),
    [
        ("its authority", "CERTIFICATE_VERIFY_FAILED"),
        ("our authority", "ALERT_UNKNOWN_CA"),
        ("its name", "certificate is for controller 'c'"),
    ],
)
def test_certificate_error_is_distinguished_from_unreachable_peer(network, tmp_path, fault, expected_reason):
    with PeerNetwork(tmp_path / "other") as other:
        files = (other if fault == "our authority" else network).issue_certificate("a")
        if fault == "our authority":
            Path(files.ca).write_text(Path(files.ca).read_text() + Path(network.issue_certificate("b").ca).read_text())
        a = network.add_member("a", files)
        b = (other if fault == "its authority" else network).add_member("c" if fault == "its name" else "b")
        network.start_members(b)
        network.start_members(a, extra_addresses={"b": "{}:{}".format(*b.address)})
        wait_until(lambda: expected_reason in a.peers.certificate_errors().get("b", ""), "the certificate is blamed")
        b.peers.close()
        wait_until(lambda: not a.peers.certificate_errors(), "it is no longer")


def test_an_expired_certificate_is_refused(network, was_logged):
    b = start_lone_member(network)
    old = network.issue_certificate("a", now_s=time.time() - 10 * issuing.DAY_S, days=5)
    assert is_closed_without_data(network.connect_tls(b.address, old))
    wait_until(lambda: was_logged("certificate has expired"), "it was told")


def test_no_certificate_is_refused(network, was_logged):
    b = start_lone_member(network)
    assert is_closed_without_data(network.connect_tls(b.address, None))
    wait_until(lambda: was_logged("peer did not return a certificate"), "it was told")


def test_other_clusters_certificate_is_rejected_even_from_same_ca(network, was_logged, monkeypatch):
    b = start_lone_member(network)
    monkeypatch.setattr(issuing, "controller_uri", lambda cluster, name: f"flurm://other/controller/{name}")
    connection = network.connect_tls(b.address, network.issue_certificate("a"))
    assert is_closed_without_data(connection)
    wait_until(lambda: was_logged("for cluster 'other', expected 'test'"), "it was told")


def test_cluster_name_in_certificate_is_case_insensitive(network, monkeypatch):
    monkeypatch.setattr(issuing, "controller_uri", lambda cluster, name: f"flurm://Test/controller/{name}")
    b = start_lone_member(network)
    connection = network.connect_tls(b.address, network.issue_certificate("a"))
    send_hello(connection, make_hello())
    assert wire.read_frame(connection, time.monotonic() + 5)


def test_non_controller_certificate_is_rejected(network, was_logged, monkeypatch):
    b = start_lone_member(network)
    monkeypatch.setattr(issuing, "controller_uri", lambda cluster, name: f"flurm://test/node/{name}")
    assert is_closed_without_data(network.connect_tls(b.address, network.issue_certificate("a")))
    wait_until(lambda: was_logged("not a controller certificate"), "it was told")


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        (make_hello(cluster="other"), "belongs to cluster 'other'"),
        (make_hello(sender="c"), "identifies itself as 'c', but its certificate is for 'a'"),
        (make_hello(receiver="c"), "tried to reach controller 'c', but this is 'b'"),
        (make_hello(oldest=7, newest=9), "versions 7 to 9 and this controller supports 2 to 2"),
        (
            make_hello(oldest=1, newest=1),
            "versions 1 to 1 and this controller supports 2 to 2: the two releases cannot run in one cluster",
        ),
        (frames.Keepalive(), "expected Hello"),
        (frames.CallRequest(1, "x", b"x" * 5000), "the limit is 4096"),
    ],
)
def test_invalid_hello_gets_no_response(network, was_logged, frame, reason):
    b = start_lone_member(network)
    connection = network.connect_tls(b.address, network.issue_certificate("a"))
    send_hello(connection, frame)
    assert is_closed_without_data(connection)
    wait_until(lambda: was_logged(reason), "it was told")


def test_non_member_controller_is_rejected(network, was_logged):
    b = start_lone_member(network)
    connection = network.connect_tls(b.address, network.issue_certificate("c"))
    send_hello(connection, make_hello(sender="c"))
    assert is_closed_without_data(connection)
    wait_until(lambda: was_logged("'c' is not a member"), "it was told")


def test_controller_still_loading_log_does_not_report_non_members(network, was_logged):
    a, b = network.add_member("a"), network.add_member("b")
    b.peers.knows_members = lambda: False
    network.start_members(b)
    network.start_members(a, extra_addresses={"b": "{}:{}".format(*b.address)})
    wait_until(lambda: was_logged(""), "the caller has said that nobody is there")
    assert not was_logged("is not a member") and not a.is_connected_to("b")
    b.peers.set_members({"a": "{}:{}".format(*a.address)})
    b.peers.knows_members = lambda: True
    wait_until(lambda: a.is_connected_to("b"), "it is let in")


def test_peer_with_unexpected_name_is_rejected(network, was_logged):
    a, c = network.add_member("a"), network.add_member("c")
    network.start_members(a, c, extra_addresses={"b": "{}:{}".format(*c.address)})
    wait_until(lambda: was_logged("certificate is for controller 'c', expected 'b'"), "it was told")
    assert not a.is_connected_to("b")


def test_message_with_forged_sender_closes_connection(network, was_logged):
    a, b = network.connected_pair()
    a.peers.send("b", make_heartbeat("c", 1))
    wait_until(lambda: was_logged("'a' sent a message that claims to be from 'c'"), "it was told")

    def try_send_heartbeat():
        a.peers.send("b", make_heartbeat("a", 2))
        return b.received

    wait_until(try_send_heartbeat, "it is heard again")
    assert set(b.heartbeat_rounds()) == {2}


@pytest.mark.parametrize("data", [b"GET / HTTP/1.0\r\n\r\n", os.urandom(5000), b"\x16\x03\x01\xff\xff" + bytes(70000)])
def test_garbage_closes_connection(network, data):
    b = start_lone_member(network)
    connection = network.exit_stack.enter_context(socket.create_connection(b.address))
    try:
        connection.sendall(data)
    except OSError:
        pass  # The server closed the connection before reading everything.
    connection.settimeout(20)
    response = b""
    try:
        while chunk := connection.recv(100):
            response += chunk
    except ConnectionError:
        pass
    assert len(response) < 10  # At most a TLS alert.


def test_garbage_after_the_handshake_ends_the_connection(network, was_logged):
    b = start_lone_member(network)
    connection = network.connect_tls(b.address, network.issue_certificate("a"))
    send_hello(connection, make_hello())
    assert wire.read_frame(connection, time.monotonic() + 20) == frames.Welcome(2, "b")
    connection.sendall(b"\xff" * 100)
    wait_until(lambda: was_logged("a frame of 4294967295 bytes"), "it was told")
    assert b.received == []


def test_idle_unauthenticated_connections_do_not_block_members(network):
    b = network.add_member("b")
    a = network.add_member("a")
    b.peers.set_members({"a": "{}:{}".format(*a.address)})
    b.peers.start()
    for _ in range(3 * MAX_UNAUTHENTICATED):
        network.exit_stack.enter_context(socket.create_connection(b.address))
    a.peers.set_members({"b": "{}:{}".format(*b.address)})
    a.peers.start()
    wait_until(lambda: a.is_connected_to("b"), "it was let in")


def test_idle_unauthenticated_connection_times_out(network, was_logged, monkeypatch):
    monkeypatch.setattr(wire, "HANDSHAKE_TIMEOUT_S", 0.2)
    b = start_lone_member(network)
    connection = network.exit_stack.enter_context(socket.create_connection(b.address))
    assert is_closed_without_data(connection)
    wait_until(lambda: was_logged("timed out"), "it was told")


def test_renewed_certificate_is_used_for_next_connection(network):
    a, b = network.connected_pair()
    before_s = a.peers.status()["b"].certificate_until_s
    network.issue_certificate("b", days=95)
    b.peers.set_members({})
    b.peers.set_members({"a": "{}:{}".format(*a.address)})
    wait_until(lambda: a.peers.status()["b"].certificate_until_s > before_s, "the new one was shown")


def test_renewal_with_mismatched_key_is_ignored(network):
    a, b = network.connected_pair()
    old = (network.directory / "b" / "key.pem").read_bytes()
    network.issue_certificate("b")
    (network.directory / "b" / "key.pem").write_bytes(old)
    b.peers.set_members({})
    b.peers.set_members({"a": "{}:{}".format(*a.address)})
    wait_until(lambda: a.is_connected_to("b"), "it is let in with the one from before")


def test_ca_can_be_rotated_without_downtime(network, tmp_path):
    a, b = network.add_member("a"), network.add_member("b")
    network.start_members(a, b)
    with PeerNetwork(tmp_path / "new") as new:
        both = tls.CertificateBundle({"ca.pem": new.authority.pem + network.authority.pem})
        for name in ("a", "b"):
            tls.write_bundle(network.directory / name, both, force=True)
        network.issue_certificate("a", authority=new.authority)
        tls.write_bundle(network.directory / "a", both, force=True)
    for member in (a, b):
        member.peers.set_members({})
    addresses = {member.name: "{}:{}".format(*member.address) for member in (a, b)}
    for member in (a, b):
        member.peers.set_members(addresses)
    wait_until(
        lambda: a.is_connected_to("b") and b.is_connected_to("a"), "both are let in, each with its own authority"
    )


def test_wrong_own_certificate_is_rejected_at_startup(network, tmp_path):
    with pytest.raises(CertificateError, match="is the certificate of controller a of cluster test, expected controll"):
        network.add_member("b", network.issue_certificate("a"))
    with PeerNetwork(tmp_path / "other") as other:
        (network.directory / "b").mkdir()
        files = network.issue_certificate("b")
        tls.write_bundle(network.directory / "b", tls.CertificateBundle({"ca.pem": other.authority.pem}), force=True)
        with pytest.raises(CertificateError, match=r"was not issued by .*ca\.pem"):
            network.add_member("b", files)


def test_repeated_failure_is_logged_once_per_minute():
    now_s = [0.0]
    limiter = RateLimitedLog(lambda: now_s[0])
    with structlog.testing.capture_logs() as lines:
        for _ in range(5):
            limiter.warn("peer refused", "10.0.0.9", reason="no certificate")
        limiter.warn("peer refused", "10.0.0.8", reason="no certificate")
        now_s[0] = 61.0
        limiter.warn("peer refused", "10.0.0.9", reason="no certificate")
    assert [line.get("repeated", 0) for line in lines] == [0, 0, 4]
