"""Nodes that were given a token, and nothing else: who gets the cluster's key, and who does not."""

from __future__ import annotations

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

from actors.net.joining import door, messages, tokens
from actors.net.joining.asking import JoinFailed, fetch_key
from actors.net.joining.door import AT_ONCE
from actors.net.joining.tokens import read
from actors.net.members import Members
from flurm import preparing, tls
from flurm.application import Application, StartFailed
from flurm.cli.flurmd import _reader
from flurm.cli.join import ensure_key
from flurm.config import load, munge_key_path
from flurm.console.join_tokens import JoinTokens
from flurm.console.refused import Refused
from flurm.tls.files import CA, CERTIFICATE, KEY
from protocol.auth.tokens import TokenKey
from tests.application.controllers import free_ports, running, until, write_config
from tests.application.three import KEY as SHARED_KEY
from tests.application.three import NAMES, Three
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    (port,) = free_ports(1)
    with running(tmp_path_factory.mktemp("controller"), join_port=port) as application:
        yield application


@contextlib.contextmanager
def flurmd(place, token, name, *, in_file=True):
    """A node daemon of a machine where nothing of the cluster is but this token."""
    place.mkdir(exist_ok=True)
    (place / "token").write_text(token + "\n")
    (place / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{place}/state"\nlog_dir = "{place}/log"\n')
    given = place / "token" if in_file else token
    words = f"--config {place}/flurm.toml --foreground --token {given} --node-name {name} --bind 127.0.0.1"
    words += f" --port {free_ports(1)[0]} --spool-dir {place}/spool --cpus 2 --memory 500"
    command = [sys.executable, "-m", "flurm.cli.flurmd", *words.split()]
    with (place / "out").open("w") as out:
        daemon = subprocess.Popen(command, stdout=out, stderr=out)
    try:
        yield daemon
    finally:
        daemon.send_signal(signal.SIGTERM)
        daemon.wait(30)


def is_up(controller, name):
    node = controller.system.env.published.cluster.nodes.get(name)
    return node is not None and node.is_schedulable


def test_a_node_with_a_token_joins_and_needs_it_only_once(controller, tmp_path):
    made = JoinTokens(controller.system)
    token = made.create(ttl_s=600, uses=1)
    with flurmd(tmp_path / "a", token, "guest1"):
        until(lambda: is_up(controller, "guest1"), 30)
        key = tmp_path / "a" / "state" / "munge.key"
        assert key.read_bytes() == Path(munge_key_path(controller.config)).read_bytes()
        assert key.stat().st_mode & 0o777 == 0o600
    (row,) = [each for each in made.list() if each["token"] == read(token).id]
    assert (row["uses_left"], row["joined"]) == (0, "guest1")
    with flurmd(tmp_path / "b", token, "guest2") as second:
        assert second.wait(30) == 1
    assert "this join token has no uses left; it was used by guest1" in (tmp_path / "b" / "out").read_text()
    made.revoke(read(token).id)
    with flurmd(tmp_path / "a", token, "guest1") as again:
        until(lambda: "registered" in (tmp_path / "a" / "out").read_text(), 30)
        assert again.poll() is None


def test_a_node_that_cannot_keep_the_key_does_not_use_its_token_up(controller, tmp_path):
    token = JoinTokens(controller.system).create(uses=1)
    (tmp_path / "no directory").touch()
    with pytest.raises(OSError, match="directory"):
        ensure_key(read(token), token, tmp_path / "no directory" / "key", "guest")
    assert ensure_key(read(token), token, tmp_path / "key", "guest")
    assert (tmp_path / "key").read_bytes() == Path(munge_key_path(controller.config)).read_bytes()


def test_the_controllers_of_the_configuration_count_before_those_of_the_token(controller, tmp_path):
    made = JoinTokens(controller.system)
    token = made.create()
    claims = msgspec.structs.replace(read(token), controllers=("127.0.0.1:1",))
    old = tokens.seal(controller.join_door.key, claims, time.time())
    with flurmd(tmp_path, old, "guest3") as node:
        until(lambda: "node registration failed; will retry" in (tmp_path / "out").read_text(), 30)
        with (tmp_path / "flurm.toml").open("a") as file:
            file.write('[flurm.slurmd]\ncontrollers = ["{}:{}"]\n'.format(*controller.listener.address))
        node.send_signal(signal.SIGHUP)
        until(lambda: is_up(controller, "guest3"), 30)


@pytest.mark.parametrize(("in_file", "obeyed"), [("root", "6817"), ("slurm", "slurm")])
def test_a_node_takes_orders_from_the_user_that_the_controllers_run_as(controller, tmp_path, in_file, obeyed):
    claims = read(JoinTokens(controller.system).create())
    assert claims.controller_uid == os.geteuid()
    of_a_service = msgspec.structs.replace(claims, controller_uid=6817)
    token = tokens.seal(controller.system.env.join_door.key, of_a_service, time.time())
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{tmp_path}"\nslurm_user = "{in_file}"\n')
    assert _reader(tmp_path / "flurm.toml", {}, token)().slurm_user == obeyed


@thorough_only
def test_no_token_is_made_while_the_authoritys_file_is_being_copied(controller):
    path = Path(controller.system.env.join_door.files.ca)
    whole = path.read_bytes()
    path.write_bytes(b"")
    try:
        with pytest.raises(Refused, match=f"{path} does not contain a PEM certificate"):
            JoinTokens(controller.system).create()
    finally:
        path.write_bytes(whole)


def test_what_does_not_hold_is_refused_with_its_reason(controller):
    made = JoinTokens(controller.system)
    token = made.create()
    claims = read(token)
    other = tokens.seal(TokenKey(secrets.token_bytes(32)), claims, time.time())
    with pytest.raises(JoinFailed, match="not made with this cluster's key"):
        fetch_key(claims, other, "n")
    late = tokens.seal(controller.join_door.key, msgspec.structs.replace(claims, expires_s=1), time.time())
    with pytest.raises(JoinFailed, match="token expired"):
        fetch_key(claims, late, "n")
    unknown = tokens.seal(controller.join_door.key, msgspec.structs.replace(claims, id="no such"), time.time())
    with pytest.raises(JoinFailed, match="this token was revoked, or has expired"):
        fetch_key(claims, unknown, "n")
    with pytest.raises(JoinFailed, match="expected a node name"):
        fetch_key(claims, token, "../n")
    made.revoke(claims.id)
    with pytest.raises(JoinFailed, match="this token was revoked"):
        fetch_key(claims, token, "n")


class Impostor:
    """Listens where a controller should, with a certificate of its own making, and notes what it is told."""

    def __init__(self, place, cluster):
        authority = tls.Authority.of(tls.new_authority(cluster, now_s=time.time(), days=9))
        issued = tls.issue(authority, "c1", now_s=time.time(), days=9)
        tls.write(place, tls.Bundle.of_controller(authority, issued))
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(place / CERTIFICATE, place / KEY)
        self.authorities = tokens.authorities_of(str(place / CA))
        self.told = []
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.door = f"127.0.0.1:{self.socket.getsockname()[1]}"
        self.thread = threading.Thread(target=self._serve)
        self.thread.start()

    def _serve(self):
        with contextlib.suppress(OSError):
            plain, _ = self.socket.accept()
            with plain, self.context.wrap_socket(plain, server_side=True) as connection:
                self.told.append(connection.recv(1000))

    def close(self):
        self.thread.join(20)
        self.socket.close()


def test_a_token_names_a_controller_that_listens_everywhere_as_clients_do(controller, monkeypatch):
    config = msgspec.structs.replace(
        controller.config, slurmctld_host="0.0.0.0", controller_name="head", controllers=()
    )
    tokens, env = JoinTokens(controller.system), controller.system.env
    monkeypatch.setattr(tokens, "_system", mock.Mock(env=mock.Mock(wraps=env, config=config)))
    monkeypatch.setattr(tokens, "_door", JoinTokens(controller.system)._door)
    monkeypatch.setattr(tokens, "_carry_out", lambda _: None)
    claims = read(tokens.create())
    assert (claims.doors, claims.controllers) == ((f"head:{config.join_port}",), (f"head:{config.slurmctld_port}",))


def test_a_node_says_once_why_it_waits_for_the_key(controller, monkeypatch):
    monkeypatch.setattr("actors.net.joining.asking.POLL_S", 0.01)
    token, said = JoinTokens(controller.system).create(), []
    claims = msgspec.structs.replace(read(token), doors=(f"127.0.0.1:{free_ports(1)[0]}",))
    with pytest.raises(JoinFailed):
        fetch_key(claims, token, "n", patience_s=0.2, tell=said.append)
    assert len(said) == 1 and claims.doors[0] in said[0] and "refused" in said[0]


@pytest.mark.parametrize("trusted", [False, True], ids=["another authority", "another cluster of that authority"])
def test_a_token_is_shown_to_nobody_but_a_controller_of_the_cluster(controller, tmp_path, trusted):
    token = JoinTokens(controller.system).create()
    impostor = Impostor(tmp_path / "impostor", "another")
    claims = msgspec.structs.replace(read(token), doors=(impostor.door,))
    if trusted:
        claims = msgspec.structs.replace(claims, authorities=impostor.authorities)
    with pytest.raises(JoinFailed, match="certificate"):
        fetch_key(claims, token, "n", patience_s=0)
    impostor.close()
    assert impostor.told in ([], [b""])


@thorough_only
def test_any_of_three_controllers_makes_a_token_good_and_the_leader_gives_the_key(tmp_path):
    (port,) = free_ports(1)
    with Three(tmp_path, join_port=port) as cluster:
        with pytest.raises(Refused, match="this controller is not the leader: run the command on c1"):
            JoinTokens(cluster.controllers["c2"].system).create()
        token = JoinTokens(cluster.controllers["c1"].system).create(uses=2)
        claims = read(token)
        assert len(claims.doors) == 3 and fetch_key(claims, token, "n1") == SHARED_KEY
        terms = [cluster.controllers[name].system.env.published for name in NAMES]
        until(lambda: len({each.cluster_index for each in terms}) == 1)  # who lacks an entry is not elected
        Members(cluster.controllers["c3"].system).take_over()
        until(lambda: {cluster.leader(name) for name in NAMES} == {"c3"})
        assert fetch_key(claims, token, "n2") == SHARED_KEY, "c1 and c2 send it on"
        with pytest.raises(JoinFailed, match="no uses left; it was used by n1, n2"):
            fetch_key(claims, token, "n3")


def certify(place, cluster, name):
    """Put the three files of a controller, of a new authority, into its state directory below `place`."""
    authority = tls.Authority.of(tls.new_authority(cluster, now_s=time.time(), days=99))
    issued = tls.issue(authority, name, now_s=time.time(), days=99)
    tls.write(place / "state" / "tls", tls.Bundle.of_controller(authority, issued))
    return place / "state" / "tls"


def joins(controller, token=None):
    token = token or JoinTokens(controller.system).create()
    key = Path(munge_key_path(controller.config)).read_bytes()
    return fetch_key(read(token), token, "n", patience_s=0) == key


@thorough_only
@pytest.mark.parametrize(("certified", "configured"), [("Lab", "lab"), ("lab", "Lab")])
def test_capitals_in_the_names_of_a_certificate_keep_no_node_out(tmp_path, certified, configured):
    certify(tmp_path, certified, "Head.Lab")
    with running(tmp_path, join_port=free_ports(1)[0], cluster_name=configured, controller_name="Head.Lab") as head:
        assert joins(head)


@thorough_only
def test_nodes_join_a_single_controller_whose_cluster_was_renamed(tmp_path):
    (port,) = free_ports(1)
    with running(tmp_path, join_port=port, controller_name="old") as first:
        token = JoinTokens(first.system).create()
    with running(tmp_path, join_port=port, controller_name="new") as on_a_renamed_host:
        assert joins(on_a_renamed_host, token)
    with running(tmp_path, join_port=port, controller_name="new", cluster_name="lab") as renamed:
        assert joins(renamed)


@thorough_only
def test_a_single_controller_that_has_lost_its_own_key_makes_another(tmp_path):
    (port,) = free_ports(1)
    with running(tmp_path, join_port=port) as first:
        Path(first.join_door.files.key).unlink()
    with running(tmp_path, join_port=port) as again:
        assert joins(again)


@thorough_only
def test_a_controller_whose_join_port_is_taken_fails_before_it_seems_to_serve(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        path = write_config(tmp_path, join_port=other.getsockname()[1])
        application = Application(load(path), path)
        application.before_clients = lambda: pytest.fail("clients were let in")
        with pytest.raises(StartFailed, match="cannot listen for joining nodes"):
            application.start()


@thorough_only
def test_a_node_that_comes_before_the_tree_has_started_is_told_to_ask_again(tmp_path, monkeypatch):
    (port,) = free_ports(1)
    with running(tmp_path, join_port=port) as first:
        token = JoinTokens(first.system).create(uses=1)
    open_door, said = preparing.join_door_of, []

    def asked_at_once(*given):
        opened = open_door(*given)
        with shaken_hands(opened.address) as node:
            messages.send(node, messages.Join(token, "early", secrets.token_urlsafe(24)))
            said.append(messages.receive(node, time.monotonic() + 30))
        return opened

    monkeypatch.setattr(preparing, "join_door_of", asked_at_once)
    with running(tmp_path, join_port=port) as again:
        answer = msgspec.json.decode(said[0], type=messages.Answer)
        assert answer.again and not answer.munge_key
        assert joins(again, token), "its only use is left"


@thorough_only
def test_nodes_join_while_new_certificates_are_copied_one_file_after_the_other(tmp_path):
    used, new = certify(tmp_path, "test", "a"), certify(tmp_path / "new", "test", "a")
    with running(tmp_path, join_port=free_ports(1)[0], controller_name="a") as head:
        token = JoinTokens(head.system).create(uses=9)
        for name in (CERTIFICATE, KEY):
            (new / name).replace(used / name)
            assert joins(head, token)
        (new / CA).replace(used / CA)
        assert joins(head)


@thorough_only
@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, -signal.SIGTERM), (signal.SIGINT, 1)])
def test_a_node_that_waits_for_the_key_ends_when_it_is_told_to(controller, tmp_path, number, status):
    claims = msgspec.structs.replace(
        read(JoinTokens(controller.system).create()), doors=(f"127.0.0.1:{free_ports(1)[0]}",)
    )
    with flurmd(tmp_path, tokens.seal(controller.join_door.key, claims, time.time()), "guest") as node:
        until(lambda: "cannot get the MUNGE key from any controller yet" in (tmp_path / "out").read_text(), 30)
        node.send_signal(number)
        assert node.wait(15) == status
    assert not list((tmp_path / "state").iterdir())


def test_a_key_that_is_on_its_way_is_kept_in_spite_of_ctrl_c(controller, tmp_path, monkeypatch):
    token, send = JoinTokens(controller.system).create(), messages.send

    def interrupted(connection, message):
        if isinstance(message, messages.Join):
            signal.raise_signal(signal.SIGINT)
        send(connection, message)

    monkeypatch.setattr(messages, "send", interrupted)
    with pytest.raises(KeyboardInterrupt):
        ensure_key(read(token), token, tmp_path / "key", "guest")
    assert (tmp_path / "key").read_bytes() == Path(munge_key_path(controller.config)).read_bytes()


def shaken_hands(address):
    """A connection of somebody who has not said yet what he wants."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context.wrap_socket(socket.create_connection(address))


def test_a_key_of_any_length_reaches_the_node(tmp_path):
    (tmp_path / "key").write_bytes(secrets.token_bytes(200_000))
    (tmp_path / "key").chmod(0o400)
    with running(tmp_path, join_port=free_ports(1)[0], munge_key=str(tmp_path / "key")) as ours:
        token = JoinTokens(ours.system).create()
        assert fetch_key(read(token), token, "n1") == (tmp_path / "key").read_bytes()


def test_strangers_who_take_every_place_at_the_door_keep_no_node_out(controller):
    token, address = JoinTokens(controller.system).create(), controller.join_door.address
    with contextlib.ExitStack() as held:
        for number in range(AT_ONCE + 8):
            held.enter_context(shaken_hands(address) if number < 4 else socket.create_connection(address))
        began_s = time.monotonic()
        assert fetch_key(read(token), token, "n1") == Path(munge_key_path(controller.config)).read_bytes()
        assert time.monotonic() - began_s < door.PATIENCE_S / 2


def test_a_stranger_who_sends_a_byte_now_and_then_is_sent_away_all_the_same(controller, monkeypatch):
    monkeypatch.setattr(door, "PATIENCE_S", 0.3)

    def is_sent_away():
        try:
            slow.sendall(b"x")
            return not slow.recv(1)
        except TimeoutError:
            return False
        except OSError:
            return True

    with shaken_hands(controller.join_door.address) as slow:
        slow.settimeout(0.05)
        until(is_sent_away, 5)


def test_without_join_port_nobody_joins_with_a_token(tmp_path):
    with running(tmp_path) as application, pytest.raises(Refused, match="set join_port on every controller"):
        JoinTokens(application.system).create()


def test_a_token_on_the_command_line_is_soon_gone_from_the_list_of_processes(controller, tmp_path):
    token = JoinTokens(controller.system).create(ttl_s=600, uses=9)
    with flurmd(tmp_path, token, "guest2", in_file=False) as node:
        until(lambda: is_up(controller, "guest2"))
        listed = Path(f"/proc/{node.pid}/cmdline").read_text()
        assert token not in listed
        assert "guest2" in listed
