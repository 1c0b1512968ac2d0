"""Joining with a token: which nodes receive the cluster's MUNGE key, and which are rejected."""

import contextlib
import os
import secrets
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from pathlib import Path
from unittest import mock

import msgspec
import pytest

from flurm import tls
from flurm.app import startup
from flurm.app.application import Application, StartupError
from flurm.cli.cluster.hosts.token_input import ensure_key
from flurm.cli.flurmd import _make_config_loader
from flurm.config import load, munge_key_path
from flurm.console.join_tokens import JoinTokens
from flurm.console.refused import CallRefusedError
from flurm.controller.ha.membership import Membership
from flurm.controller.join import messages, server, tokens
from flurm.controller.join.client import JoinError, fetch_key
from flurm.controller.join.server import MAX_CONNECTIONS
from flurm.controller.join.tokens import decode_unverified
from flurm.tls.files import CA, CERTIFICATE, KEY
from protocol.auth.tokens import TokenKey
from tests.support.controller.in_process import free_ports, running_controller, write_config
from tests.support.controller.three_controllers import KEY as SHARED_KEY
from tests.support.controller.three_controllers import NAMES, ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    (port,) = free_ports(1)
    with running_controller(tmp_path_factory.mktemp("controller"), join_port=port) as application:
        yield application


@contextlib.contextmanager
def run_flurmd(directory, token, name, *, in_file=True):
    """Run a node daemon that has nothing from the cluster except a join token."""
    directory.mkdir(exist_ok=True)
    (directory / "token").write_text(token + "\n")
    (directory / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{directory}/state"\nlog_dir = "{directory}/log"\n')
    token_arg = directory / "token" if in_file else token
    args = f"--config {directory}/flurm.toml --foreground --token {token_arg} --node-name {name} --bind 127.0.0.1"
    args += f" --port {free_ports(1)[0]} --spool-dir {directory}/spool --cpus 2 --memory 500"
    command = [sys.executable, "-m", "flurm.cli.flurmd", *args.split()]
    with (directory / "out").open("w") as out:
        daemon = subprocess.Popen(command, stdout=out, stderr=out)
    try:
        yield daemon
    finally:
        daemon.send_signal(signal.SIGTERM)
        daemon.wait(30)


def is_up(controller, name):
    node = controller.system.env.published.cluster.nodes.get(name)
    return node is not None and node.is_schedulable


def test_node_joins_with_token_and_does_not_need_it_again(controller, tmp_path):
    join_tokens = JoinTokens(controller.system)
    token = join_tokens.create(ttl_s=600, uses=1)
    with run_flurmd(tmp_path / "a", token, "guest1"):
        wait_until(lambda: is_up(controller, "guest1"), 30)
        key = tmp_path / "a" / "state" / "munge.key"
        assert key.read_bytes() == Path(munge_key_path(controller.config)).read_bytes()
        assert key.stat().st_mode & 0o777 == 0o600
    (row,) = [entry for entry in join_tokens.list() if entry["token"] == decode_unverified(token).id]
    assert (row["uses_left"], row["joined"]) == (0, "guest1")
    with run_flurmd(tmp_path / "b", token, "guest2") as second:
        assert second.wait(30) == 1
    assert "this join token has no uses left; it was used by guest1" in (tmp_path / "b" / "out").read_text()
    join_tokens.revoke(decode_unverified(token).id)
    with run_flurmd(tmp_path / "a", token, "guest1") as restarted:
        wait_until(lambda: "registered" in (tmp_path / "a" / "out").read_text(), 30)
        assert restarted.poll() is None


def test_unwritable_key_path_does_not_consume_token(controller, tmp_path):
    token = JoinTokens(controller.system).create(uses=1)
    (tmp_path / "no directory").touch()
    with pytest.raises(OSError, match="directory"):
        ensure_key(decode_unverified(token), token, tmp_path / "no directory" / "key", "guest")
    assert ensure_key(decode_unverified(token), token, tmp_path / "key", "guest")
    assert (tmp_path / "key").read_bytes() == Path(munge_key_path(controller.config)).read_bytes()


def test_configured_controllers_override_those_in_token(controller, tmp_path):
    join_tokens = JoinTokens(controller.system)
    token = join_tokens.create()
    claims = msgspec.structs.replace(decode_unverified(token), controllers=("127.0.0.1:1",))
    stale_token = tokens.sign_token(controller.join_server.key, claims, time.time())
    with run_flurmd(tmp_path, stale_token, "guest3") as node:
        wait_until(lambda: "node registration failed; will retry" in (tmp_path / "out").read_text(), 30)
        with (tmp_path / "flurm.toml").open("a") as file:
            file.write('[flurm.slurmd]\ncontrollers = ["{}:{}"]\n'.format(*controller.listener.address))
        node.send_signal(signal.SIGHUP)
        wait_until(lambda: is_up(controller, "guest3"), 30)


@pytest.mark.parametrize(("configured", "expected"), [("root", "6817"), ("slurm", "slurm")])
def test_slurm_user_defaults_to_controller_uid_from_token(controller, tmp_path, configured, expected):
    claims = decode_unverified(JoinTokens(controller.system).create())
    assert claims.controller_uid == os.geteuid()
    service_claims = msgspec.structs.replace(claims, controller_uid=6817)
    token = tokens.sign_token(controller.system.env.join_server.key, service_claims, time.time())
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{tmp_path}"\nslurm_user = "{configured}"\n')
    assert _make_config_loader(tmp_path / "flurm.toml", {}, token)().slurm_user == expected


@thorough_only
def test_token_creation_fails_while_ca_file_is_incomplete(controller):
    path = Path(controller.system.env.join_server.files.ca)
    original = path.read_bytes()
    path.write_bytes(b"")
    try:
        with pytest.raises(CallRefusedError, match=f"{path} does not contain a PEM certificate"):
            JoinTokens(controller.system).create()
    finally:
        path.write_bytes(original)


def test_invalid_join_requests_are_rejected_with_reason(controller):
    join_tokens = JoinTokens(controller.system)
    token = join_tokens.create()
    claims = decode_unverified(token)
    foreign = tokens.sign_token(TokenKey(secrets.token_bytes(32)), claims, time.time())
    with pytest.raises(JoinError, match="not made with this cluster's key"):
        fetch_key(claims, foreign, "n")
    expired = tokens.sign_token(controller.join_server.key, msgspec.structs.replace(claims, expires_s=1), time.time())
    with pytest.raises(JoinError, match="token expired"):
        fetch_key(claims, expired, "n")
    unknown = tokens.sign_token(controller.join_server.key, msgspec.structs.replace(claims, id="no such"), time.time())
    with pytest.raises(JoinError, match="this token was revoked, or has expired"):
        fetch_key(claims, unknown, "n")
    with pytest.raises(JoinError, match="expected a node name"):
        fetch_key(claims, token, "../n")
    join_tokens.revoke(claims.id)
    with pytest.raises(JoinError, match="this token was revoked"):
        fetch_key(claims, token, "n")


class Impostor:
    """A fake controller with its own certificate authority that records the data it receives."""

    def __init__(self, directory, cluster):
        authority = tls.CertificateAuthority.from_issued(tls.new_authority(cluster, now_s=time.time(), days=9))
        issued = tls.issue(authority, "c1", now_s=time.time(), days=9)
        tls.write_bundle(directory, tls.CertificateBundle.for_controller(authority, issued))
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(directory / CERTIFICATE, directory / KEY)
        self.authorities = tokens.load_ca_certificates(str(directory / CA))
        self.received = []
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.socket.getsockname()[1]}"
        self.thread = threading.Thread(target=self._serve)
        self.thread.start()

    def _serve(self):
        with contextlib.suppress(OSError):
            plain, _ = self.socket.accept()
            with plain, self.context.wrap_socket(plain, server_side=True) as connection:
                self.received.append(connection.recv(1000))

    def close(self):
        self.thread.join(20)
        self.socket.close()


def test_token_uses_controller_name_when_listening_on_all_addresses(controller, monkeypatch):
    config = msgspec.structs.replace(
        controller.config, slurmctld_host="0.0.0.0", controller_name="head", controllers=()
    )
    tokens, env = JoinTokens(controller.system), controller.system.env
    monkeypatch.setattr(tokens, "_system", mock.Mock(env=mock.Mock(wraps=env, config=config)))
    monkeypatch.setattr(tokens, "_join_listener", JoinTokens(controller.system)._join_listener)
    monkeypatch.setattr(tokens, "_commit", lambda _: None)
    claims = decode_unverified(tokens.create())
    assert (claims.join_addresses, claims.controllers) == (
        (f"head:{config.join_port}",),
        (f"head:{config.slurmctld_port}",),
    )


def test_node_reports_once_why_it_is_waiting_for_key(controller, monkeypatch):
    monkeypatch.setattr("flurm.controller.join.client.RETRY_DELAY_S", 0.01)
    token, notices = JoinTokens(controller.system).create(), []
    claims = msgspec.structs.replace(decode_unverified(token), join_addresses=(f"127.0.0.1:{free_ports(1)[0]}",))
    with pytest.raises(JoinError):
        fetch_key(claims, token, "n", timeout_s=0.2, on_wait=notices.append)
    assert len(notices) == 1 and claims.join_addresses[0] in notices[0] and "refused" in notices[0]


@pytest.mark.parametrize("trusted", [False, True], ids=["another authority", "another cluster of that authority"])
def test_token_is_sent_only_to_controller_of_this_cluster(controller, tmp_path, trusted):
    token = JoinTokens(controller.system).create()
    impostor = Impostor(tmp_path / "impostor", "another")
    claims = msgspec.structs.replace(decode_unverified(token), join_addresses=(impostor.address,))
    if trusted:
        claims = msgspec.structs.replace(claims, authorities=impostor.authorities)
    with pytest.raises(JoinError, match="certificate"):
        fetch_key(claims, token, "n", timeout_s=0)
    impostor.close()
    assert impostor.received in ([], [b""])


@thorough_only
def test_token_survives_leader_change_and_its_uses_are_counted(tmp_path):
    (port,) = free_ports(1)
    with ThreeControllers(tmp_path, join_port=port) as cluster:
        token = JoinTokens(cluster.controllers["c2"].system).create(uses=2)  # c2 is a follower.
        claims = decode_unverified(token)
        assert len(claims.join_addresses) == 3 and fetch_key(claims, token, "n1") == SHARED_KEY
        states = [cluster.controllers[name].system.env.published for name in NAMES]
        wait_until(lambda: len({state.cluster_index for state in states}) == 1)  # a lagging member cannot be elected
        Membership(cluster.controllers["c3"].system).take_over()
        wait_until(lambda: {cluster.leader(name) for name in NAMES} == {"c3"})
        assert fetch_key(claims, token, "n2") == SHARED_KEY, "c1 and c2 must pass the request on"
        with pytest.raises(JoinError, match="no uses left; it was used by n1, n2"):
            fetch_key(claims, token, "n3")


def install_certificates(directory, cluster, name):
    """Write a controller's TLS files from a new CA into its state directory, and return their directory."""
    authority = tls.CertificateAuthority.from_issued(tls.new_authority(cluster, now_s=time.time(), days=99))
    issued = tls.issue(authority, name, now_s=time.time(), days=99)
    tls.write_bundle(directory / "state" / "tls", tls.CertificateBundle.for_controller(authority, issued))
    return directory / "state" / "tls"


def can_join(controller, token=None):
    token = token or JoinTokens(controller.system).create()
    key = Path(munge_key_path(controller.config)).read_bytes()
    return fetch_key(decode_unverified(token), token, "n", timeout_s=0) == key


@thorough_only
@pytest.mark.parametrize(("certified", "configured"), [("Lab", "lab"), ("lab", "Lab")])
def test_certificate_names_are_case_insensitive(tmp_path, certified, configured):
    install_certificates(tmp_path, certified, "Head.Lab")
    with running_controller(
        tmp_path, join_port=free_ports(1)[0], cluster_name=configured, controller_name="Head.Lab"
    ) as head:
        assert can_join(head)


@thorough_only
def test_nodes_can_join_after_host_or_cluster_rename(tmp_path):
    (port,) = free_ports(1)
    with running_controller(tmp_path, join_port=port, controller_name="old") as first:
        token = JoinTokens(first.system).create()
    with running_controller(tmp_path, join_port=port, controller_name="new") as renamed_host:
        assert can_join(renamed_host, token)
    with running_controller(tmp_path, join_port=port, controller_name="new", cluster_name="lab") as renamed:
        assert can_join(renamed)


@thorough_only
def test_single_controller_regenerates_lost_tls_key(tmp_path):
    (port,) = free_ports(1)
    with running_controller(tmp_path, join_port=port) as first:
        Path(first.join_server.files.key).unlink()
    with running_controller(tmp_path, join_port=port) as restarted:
        assert can_join(restarted)


@thorough_only
def test_join_port_in_use_fails_startup_before_serving_clients(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as occupant:
        path = write_config(tmp_path, join_port=occupant.getsockname()[1])
        application = Application(load(path), path)
        application.before_clients = lambda: pytest.fail("the controller accepted clients")
        with pytest.raises(StartupError, match="cannot listen for joining nodes"):
            application.start()


@thorough_only
def test_node_joining_during_startup_is_asked_to_retry(tmp_path, monkeypatch):
    (port,) = free_ports(1)
    with running_controller(tmp_path, join_port=port) as first:
        token = JoinTokens(first.system).create(uses=1)
    open_listener, replies = startup.create_join_server, []

    def open_and_join_immediately(*args):
        listener = open_listener(*args)
        with connect_tls(listener.address) as node:
            messages.send(node, messages.JoinRequest(token, "early", secrets.token_urlsafe(24)))
            replies.append(messages.receive(node, time.monotonic() + 30))
        return listener

    monkeypatch.setattr(startup, "create_join_server", open_and_join_immediately)
    with running_controller(tmp_path, join_port=port) as restarted:
        reply = msgspec.json.decode(replies[0], type=messages.JoinResponse)
        assert reply.retry and not reply.munge_key
        assert can_join(restarted, token), "the token's single use must remain"


@thorough_only
def test_nodes_can_join_during_certificate_rotation(tmp_path):
    active_dir, new_dir = (
        install_certificates(tmp_path, "test", "a"),
        install_certificates(tmp_path / "new", "test", "a"),
    )
    with running_controller(tmp_path, join_port=free_ports(1)[0], controller_name="a") as head:
        token = JoinTokens(head.system).create(uses=9)
        for name in (CERTIFICATE, KEY):
            (new_dir / name).replace(active_dir / name)
            assert can_join(head, token)
        (new_dir / CA).replace(active_dir / CA)
        assert can_join(head)


@thorough_only
@pytest.mark.parametrize(("signum", "status"), [(signal.SIGTERM, -signal.SIGTERM), (signal.SIGINT, 1)])
def test_node_waiting_for_key_exits_on_signal(controller, tmp_path, signum, status):
    claims = msgspec.structs.replace(
        decode_unverified(JoinTokens(controller.system).create()), join_addresses=(f"127.0.0.1:{free_ports(1)[0]}",)
    )
    with run_flurmd(tmp_path, tokens.sign_token(controller.join_server.key, claims, time.time()), "guest") as node:
        wait_until(lambda: "cannot get the MUNGE key from any controller yet" in (tmp_path / "out").read_text(), 30)
        node.send_signal(signum)
        assert node.wait(15) == status
    assert not list((tmp_path / "state").iterdir())


def test_key_in_flight_is_saved_despite_ctrl_c(controller, tmp_path, monkeypatch):
    token, send = JoinTokens(controller.system).create(), messages.send

    def send_with_sigint(connection, message):
        if isinstance(message, messages.JoinRequest):
            signal.raise_signal(signal.SIGINT)
        send(connection, message)

    monkeypatch.setattr(messages, "send", send_with_sigint)
    with pytest.raises(KeyboardInterrupt):
        ensure_key(decode_unverified(token), token, tmp_path / "key", "guest")
    assert (tmp_path / "key").read_bytes() == Path(munge_key_path(controller.config)).read_bytes()


def connect_tls(address):
    """Return a connection that has completed the TLS handshake and sent nothing else."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context.wrap_socket(socket.create_connection(address))


def test_large_key_reaches_node(tmp_path):
    (tmp_path / "key").write_bytes(secrets.token_bytes(200_000))
    (tmp_path / "key").chmod(0o400)
    with running_controller(tmp_path, join_port=free_ports(1)[0], munge_key=str(tmp_path / "key")) as application:
        token = JoinTokens(application.system).create()
        assert fetch_key(decode_unverified(token), token, "n1") == (tmp_path / "key").read_bytes()


def test_idle_connections_do_not_block_joining(controller):
    token, address = JoinTokens(controller.system).create(), controller.join_server.address
    with contextlib.ExitStack() as stack:
        for number in range(MAX_CONNECTIONS + 8):
            stack.enter_context(connect_tls(address) if number < 4 else socket.create_connection(address))
        start_s = time.monotonic()
        assert fetch_key(decode_unverified(token), token, "n1") == Path(munge_key_path(controller.config)).read_bytes()
        assert time.monotonic() - start_s < server.TIMEOUT_S / 2


def test_slow_sender_is_disconnected_at_timeout(controller, monkeypatch):
    monkeypatch.setattr(server, "TIMEOUT_S", 0.3)

    def is_disconnected():
        try:
            slow.sendall(b"x")
            return not slow.recv(1)
        except TimeoutError:
            return False
        except OSError:
            return True

    with connect_tls(controller.join_server.address) as slow:
        slow.settimeout(0.05)
        wait_until(is_disconnected, 5)


def test_token_creation_requires_join_port(tmp_path):
    with (
        running_controller(tmp_path) as application,
        pytest.raises(CallRefusedError, match="set join_port on every controller"),
    ):
        JoinTokens(application.system).create()


@thorough_only
def test_token_argument_is_removed_from_process_list(controller, tmp_path):
    token = JoinTokens(controller.system).create(ttl_s=600, uses=9)
    with run_flurmd(tmp_path, token, "guest2", in_file=False) as node:
        wait_until(lambda: is_up(controller, "guest2"))
        cmdline = Path(f"/proc/{node.pid}/cmdline").read_text()
        assert token not in cmdline
        assert "guest2" in cmdline
