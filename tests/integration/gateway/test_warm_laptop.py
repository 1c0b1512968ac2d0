"""A laptop's commands share their TLS connections, which outlast no login and never carry a change in doubt."""

import contextlib
import select
import socket
import threading

import msgspec
import pytest

from flurm.client import users
from flurm.client.extensions import ask
from flurm.client.remote import store
from flurm.net import gateway_connections
from flurm.net.gateway_client import GatewayClient, trust_only
from protocol.gateway import KEEP_ALIVE_S
from protocol.personal_credentials import ID_LENGTH, RevokeRequest, digest_of
from tests.support.client.launchers import Launchers, needs_launcher
from tests.support.controller.gateway import USERS, client_on_host, controller_with_remote_access, log_in_as
from tests.support.ports import free_ports
from tests.thorough import thorough_only

pytestmark = needs_launcher
SUBMIT = "flurm submit --no-sync --hold --parsable"
MAX_QUERIES_AT_ONCE = 6


class Router:
    """A relay to the gateway that counts its connections, and can forget them without telling either end."""

    def __init__(self, port):
        self._port, self._listener = port, socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.count, self.forgotten, self.lost_bytes = 0, 0, 0
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client = self._listener.accept()[0]
                self.count += 1
                threading.Thread(target=self._relay, args=(client, self.count), daemon=True).start()

    def _relay(self, client, number):
        with client, socket.create_connection(("127.0.0.1", self._port)) as server, contextlib.suppress(OSError):
            while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 16):
                if number <= self.forgotten:
                    self.lost_bytes += len(data)
                else:
                    (server if source is client else client).sendall(data)


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    nodes = [{"name": "n1", "address": "127.0.0.1", "cpus": 1, "memory": 1000, "port": free_ports(1)[0]}]
    with controller_with_remote_access(tmp_path_factory.mktemp("remote"), nodes=nodes) as running:
        yield running


@pytest.fixture(scope="module")
def laptop(application, tmp_path_factory):
    configuration = store.logins_directory().removesuffix("/flurm/clusters")
    with Launchers(tmp_path_factory.mktemp("laptop"), XDG_CONFIG_HOME=configuration) as launchers:
        yield launchers


@pytest.fixture
def router(application, monkeypatch):
    monkeypatch.setattr(users, "remote", None)
    with contextlib.closing(Router(application.config.gateway_port)) as relay:
        yield relay


def log_in(application, router, user, name="lab"):
    login = msgspec.structs.replace(log_in_as(application, user), name=name, endpoint=router.endpoint)
    store.save(login)
    store.select(name)
    return login


def owner_of_new_job(laptop):
    return laptop.check(f"squeue -h -o %U -j $({SUBMIT} true)").strip()


@thorough_only
def test_commands_share_their_connections(application, laptop, router):
    log_in(application, router, "alice")
    before, job = laptop.fallbacks, laptop.check(f"{SUBMIT} true").strip()
    lines = f"show {job}", f"why {job}", f"logs {job}", "history", "gpus", "status", "plan", "queue", f"cancel {job}"
    for line in lines:
        assert laptop.run(f"flurm {line}")[2] == 0, line
    assert laptop.run("mkdir -p project; cd project; echo 1 > code; flurm submit --hold true")[2] == 0
    assert router.count <= MAX_QUERIES_AT_ONCE and laptop.fallbacks == before


def test_query_on_a_connection_that_has_died_silently_moves_to_a_new_one(application, laptop, router):
    log_in(application, router, "alice")
    job = laptop.check(f"{SUBMIT} true")
    router.forgotten = router.count
    assert (laptop.check(f"squeue -h -o %i -j {job}"), router.count) == (job, 2)
    assert router.lost_bytes > 150  # The query did not wait for the empty request.


def test_each_command_uses_the_login_that_is_stored_then(application, laptop, router):
    for user in ("alice", "bob"):
        log_in(application, router, user)
        assert owner_of_new_job(laptop) == str(USERS[user])
    log_in(application, router, "alice", "other")
    assert owner_of_new_job(laptop) == str(USERS["alice"])
    assert laptop.check(f"export FLURM_CLUSTER=lab; squeue -h -o %U -j $({SUBMIT} true)") == f"{USERS['bob']}\n"
    store.delete("other")
    assert "not logged in" in laptop.run("FLURM_CLUSTER=other flurm history")[1]
    assert router.count == 1


def test_revoked_login_is_refused_on_a_kept_connection(application, laptop, router):
    login = log_in(application, router, "alice")
    laptop.check("squeue")
    ask(client_on_host(application, USERS["alice"]).request, RevokeRequest([digest_of(login.secret)[:ID_LENGTH]]))
    _, error, status = laptop.run("squeue")
    assert ("flurm login" in error, status, router.count) == (True, 1, 1)


@thorough_only
def test_kept_connection_is_not_used_for_a_login_that_trusts_another_ca(application, laptop, router, tmp_path):
    login = log_in(application, router, "alice")
    laptop.check("squeue")
    with controller_with_remote_access(tmp_path) as other:
        authority = log_in_as(other, "alice").authority
    store.save(msgspec.structs.replace(login, authority=authority))
    assert "certificate is not valid" in laptop.run("squeue")[1]


@thorough_only
def test_change_is_not_sent_on_a_connection_that_has_died_silently(application, laptop, router):
    log_in(application, router, "alice")
    laptop.check("squeue")
    router.forgotten = router.count
    laptop.check(f"{SUBMIT} -J once true")
    assert (laptop.check("squeue -h -n once -o %j"), router.count) == ("once\n", 2)
    assert 0 < router.lost_bytes < 150  # Too few for a credential.


def test_connection_from_before_a_long_sleep_is_dropped_unasked(application, router, monkeypatch):
    client = GatewayClient([router.endpoint], trust_only(log_in_as(application, "alice").authority))
    client.request("GET", "/v1/greeting")
    router.forgotten, awake_s = router.count, gateway_connections.time.time() + KEEP_ALIVE_S
    monkeypatch.setattr(gateway_connections, "time", type("Clock", (), {"time": lambda: awake_s}))
    client.request("GET", "/v1/greeting")
    assert (router.count, router.lost_bytes) == (2, 0)
