"""TLS on a daemon's Slurm port, between real listeners and clients on loopback."""

import contextlib
import os
import socket
import ssl
import threading
import time

import msgspec
import pytest

from flurm import tls
from flurm.config import ControllerAddress, TlsFiles
from flurm.config.managed.cache import CACHE_FILE, ClusterConfig
from flurm.controller.join import client, tokens
from flurm.controller.peers.identity import TlsIdentity, UntrustedPeerError
from flurm.net import rpc, transport
from flurm.net.gateway_client import trust_only
from flurm.net.memory_identity import server_context_from_pem
from flurm.net.server import partial_requests
from flurm.net.server.listener import Listener
from flurm.net.server.sockets import send_all
from flurm.net.server.tls_connections import ServerIdentity, callback_pin
from flurm.tls.issuing import issue_for_host
from flurm.tls.pinned import derive_identity
from flurm.util import tls_socket
from protocol.auth import NoneSigner
from protocol.constants import MessageType
from protocol.exchange import make_request
from protocol.gateway import SERVER_NAME
from protocol.messages import ForwardData
from protocol.tls_streams import PROVISIONAL, split_pin, with_pin
from protocol.versions import NEWEST
from tests.support.waiting import wait_until


def message(data=b"secret"):
    record = ForwardData("address", len(data), data)
    return make_request(MessageType.REQUEST_FORWARD_DATA, record, NEWEST, NoneSigner(0, 0, "host"), time.time())


def new_authority():
    return tls.CertificateAuthority.from_issued(tls.new_authority("lab", now_s=time.time(), days=1))


def identity_of(authority, role, name="host"):
    return issue_for_host(authority, role, name, now_s=time.time(), days=1)


def echo(request):
    send_all(request.connection, (len(request.data).to_bytes(4), request.data), 30)


class Site:
    """A daemon that echoes requests, and the state directory of a client on a cluster that has switched to TLS."""

    def __init__(self, directory):
        self.directory, self.authority, self.handle, self.requests = directory, new_authority(), echo, []
        (directory / "tls").mkdir()
        self.write("tls/ca.pem", self.authority.pem)
        self.write("host.pem", identity_of(self.authority, "node"))
        self.configure()
        self.listener = Listener("127.0.0.1", 0, max_message=1 << 26)
        self.listener.identity = ServerIdentity(directory / "host.pem", directory / "host.pem")
        self.listener.open()
        self.address, self.transport = self.listener.address, transport.ClusterTransport(directory)
        self.is_running = True
        self.thread = threading.Thread(target=self.serve)
        self.thread.start()

    def write(self, name, content):
        (self.directory / "new").write_bytes(content)
        (self.directory / "new").rename(self.directory / name)

    def configure(self, **fields):
        self.write(CACHE_FILE, msgspec.json.encode(ClusterConfig(**{"uses_tls": True} | fields)))

    def serve(self):
        while self.is_running:
            if request := self.listener.next(0.05):
                self.requests.append(request)
                with request.connection, contextlib.suppress(OSError):
                    self.handle(request)
                self.listener.release(request)

    def ask(self, data=b"secret"):
        return rpc.send(self.address, message(data), transport=self.transport, timeout_s=30).body.data

    @property
    def was_encrypted(self):
        return isinstance(self.requests[-1].connection, tls_socket.TlsSocket)


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(partial_requests, "SWEEP_INTERVAL_S", 0.05)
    monkeypatch.setattr(transport, "stays_on_host", lambda connection: False)
    monkeypatch.setattr(rpc, "REUSE_TIMEOUT_S", 5)
    yield (site := Site(tmp_path))
    site.is_running = False
    site.thread.join()
    site.listener.close()
    while connection := site.transport.take_idle(site.address):
        connection.close()


def test_requests_of_any_size_share_one_connection(site):
    for size in (1, 16384, 100_000, 8 << 20, 1):
        assert site.ask(data := os.urandom(size)) == data
    assert site.was_encrypted and site.listener.counters.accepted == 1


def test_plain_client_is_served_on_the_same_port(site):
    assert rpc.send(site.address, message(), transport=transport.PLAIN).body.data == b"secret"
    assert not site.was_encrypted


def test_only_the_configuration_allows_plain_text(site):
    site.configure(uses_tls=False)
    assert site.ask() and not site.was_encrypted
    site.configure(plain_nodes=(site.address,))
    assert site.ask() and not site.was_encrypted
    site.configure()
    assert site.ask() and site.was_encrypted


@pytest.mark.parametrize("fault", ["no TLS", "no certificate", "other CA", "login host", "self-signed", "bad CA file"])
def test_failed_handshake_sends_nothing(site, fault):
    match fault:
        case "no TLS":  # A ClientHello looks like a frame that exceeds the limit.
            site.listener.identity = None
        case "no certificate":
            (site.directory / "host.pem").unlink()
        case "other CA":
            site.write("host.pem", identity_of(new_authority(), "node"))
        case "login host":
            site.write("host.pem", identity_of(site.authority, "login"))
        case "self-signed":
            site.write("host.pem", derive_identity(b"secret").encode())
        case "bad CA file":
            site.write("tls/ca.pem", b"")
    with pytest.raises(rpc.NotConnectedError):
        site.ask()
    assert site.requests == [] and site.listener.counters.accepted <= 1


def test_node_certificate_does_not_pass_on_the_port_of_a_controller(site):
    site.configure(controllers=(ControllerAddress(*site.address),))
    with pytest.raises(rpc.NotConnectedError, match="not that of a controller"):
        site.ask()


def test_node_certificate_does_not_pass_as_a_gateway_or_join_server(site):
    site.write("host.pem", identity_of(site.authority, "node", SERVER_NAME))
    with socket.create_connection(site.address) as plain, pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        trust_only(site.authority.pem.decode()).wrap_socket(plain, server_hostname=SERVER_NAME)
    authorities = tokens.load_ca_certificates(str(site.directory / "tls/ca.pem"))
    claims = tokens.JoinClaims("lab", "", 0, authorities, ("{}:{}".format(*site.address),), ())
    with pytest.raises(client.JoinError, match="does not belong to a controller"):
        client.fetch_key(claims, "token", "node", timeout_s=0)


def test_node_certificate_does_not_pass_as_a_raft_peer(site):
    issued = tls.issue(site.authority, "host", now_s=time.time(), days=1)
    files = tls.write_bundle(site.directory / "ctl", tls.CertificateBundle.for_controller(site.authority, issued))
    controller = TlsIdentity(TlsFiles(*map(str, files)), "lab", "host")
    with (
        controller.contexts().client.wrap_socket(socket.create_connection(site.address)) as connection,
        pytest.raises(UntrustedPeerError, match="not a controller certificate"),
    ):
        controller.identify_peer(connection)
    context = tls_socket.client_context(None)
    context.load_cert_chain(site.directory / "host.pem")
    node, server = tls_socket.Session(context, lambda _: None), tls_socket.Session(controller.contexts().server)
    with pytest.raises(PermissionError, match="purpose"):
        server.shake_hands(node.shake_hands(server.shake_hands(node.shake_hands(b""))))


def test_replaced_ca_ends_the_trust_in_idle_connections_after_the_rotation(site):
    site.ask()
    site.write("tls/rotation.pem", site.authority.pem)
    os.utime(site.directory / "tls/rotation.pem", (0, time.time() + 600))
    site.write("tls/ca.pem", new_authority().pem)
    site.ask()
    os.utime(site.directory / "tls/rotation.pem", (0, time.time() - 1))
    with pytest.raises(rpc.NotConnectedError, match="not trusted"):
        site.ask()


def test_idle_connection_that_the_daemon_has_closed_loses_no_request(site):
    site.ask()
    wait_until(lambda: site.listener._watcher.partials, 30)
    site.listener._watcher.drop_oldest()
    assert site.ask() and len(site.requests) == 2
    assert sum(site.listener.counters.dropped.values()) == 0


def test_data_that_is_no_greeting_closes_the_connection(site):
    session = site.transport.client().start_session(is_controller=False)
    with tls_socket.TlsSocket(socket.create_connection(site.address, 30), session) as connection:
        connection.handshake().sendall(message()[:10])
        assert connection.recv(1) == b"" and site.requests == []


def test_daemon_that_refuses_clients_refuses_idle_connections_too(site):
    site.ask()
    site.listener.refuse()
    with pytest.raises(rpc.PortClosedError):
        site.ask()


@pytest.mark.parametrize("reply", [b"", message()[:-1]])
def test_request_without_a_complete_reply_closes_the_connection(site, reply):
    site.handle = lambda request: request.connection.sendall(reply)
    with pytest.raises(rpc.NoResponseError):
        site.ask()


@pytest.mark.parametrize(("final", "expected"), [(message(b"final"), b"final"), (b"", b"provisional")])
def test_provisional_reply_counts_only_without_a_final_one(site, final, expected):
    def reply(request):
        request.connection.queue(PROVISIONAL + message(b"provisional"))
        request.connection.sendall(final)

    site.handle = reply
    assert site.ask() == expected


def test_each_request_names_the_pin_of_its_sender(site):
    for site.transport.pin in ("ab" * 32, ""):
        site.ask()
        assert callback_pin(site.requests[-1].connection) == site.transport.pin
    assert split_pin(with_pin("a#b", "ab" * 32)) == ("a#b", "ab" * 32) and split_pin("a#b") == ("a#b", "")


def test_command_is_recognized_only_by_its_own_pin():
    def shake_hands(identity, pin):
        command = tls_socket.Session(server_context_from_pem(identity))
        daemon = tls_socket.pinned_session(pin)
        daemon.shake_hands(command.shake_hands(daemon.shake_hands(b"")))
        return daemon.is_established

    pin = tls_socket.pin_of(derive_identity(b"one"))
    assert shake_hands(derive_identity(b"one"), pin)
    with pytest.raises(PermissionError):
        shake_hands(derive_identity(b"other"), pin)
