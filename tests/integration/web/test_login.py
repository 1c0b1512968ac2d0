"""Tests of web UI login: who may log in, how long a session lasts, and which origins may post forms."""

import os
import pwd
import re
import shutil
import socket
import time
from unittest.mock import Mock

import msgspec
import pytest

from flurm.cli.main import main
from flurm.config.machine import is_ordinary_user
from flurm.controller.peers import PeerTimeoutError
from flurm.controller.published import WebUiStatus
from flurm.core import logins
from flurm.core.apply import apply
from flurm.core.commands import RevokeLogin
from flurm.net.ports import address_families, local_peer_uid_by_address
from flurm.net.server.sockets import bind_sockets
from flurm.web import auth
from flurm.web.pages import sessions
from flurm.web.routes import FORMS
from protocol.auth import TokenKey, make_user_token
from protocol.auth.jwks import ProviderKeys
from protocol.errno import Errno
from tests.support.config.jwks import provider_token, public_jwks
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.core.world import EMPTY_CLUSTER
from tests.support.waiting import wait_until
from tests.support.web.harness import WebClient, make_site, token_of
from tests.thorough import thorough_only

OWN_NAME = pwd.getpwuid(os.getuid()).pw_name
LINK_HOST = "127.0.0.1" if is_ordinary_user(os.getuid()) else "localhost"
"""Another user could listen on ::1 at the unprivileged port of an ordinary user's cluster."""


def logged_in_user(client: WebClient) -> str:
    """Return the name of the user that the client is logged in as, or an empty string."""
    return client.get("/").html.partition('data-user="')[2].partition('"')[0]


@pytest.fixture
def client(controller):
    return WebClient(controller.config.http_port)


@pytest.fixture
def login(controller, capsys, monkeypatch):
    """Return a function that runs `flurm login` and returns (exit code, link, stderr)."""
    monkeypatch.setenv("FLURM_CONF", controller.config.source)

    def run(*args):
        status, (stdout, stderr) = main(["login", *args]), capsys.readouterr()
        return status, "".join(re.findall(r"https?://\S+/login#\S+", stdout)), stderr  # stdout also has log lines.

    return run


def test_login_link_is_valid_until_logout(controller, client, login):
    assert "12:00:00" in login()[2]
    status, link, _ = login("--minutes", "77")  # A unique lifespan keeps this token distinct from other tests'.
    assert (status, link.partition("#")[0]) == (0, f"http://{LINK_HOST}:{client.port}/login")
    response = client.post("/login", {"token": link, "back": "/nodes?state=idle"})
    assert (response.headers["Location"], logged_in_user(client)) == ("/nodes?state=idle", OWN_NAME)
    assert "HttpOnly" in response.headers["Set-Cookie"] and link.partition("#")[2].strip() not in client.cookie
    wait_until(lambda: controller.system.env.published.cluster.machine_version > 1, 120)
    old_cookie, other_session = client.cookie, WebClient(client.port, token_of(controller.system.env, OWN_NAME))
    assert (client.post("/logout", {}).status, logged_in_user(client), logged_in_user(other_session)) == (
        303,
        "",
        OWN_NAME,
    )
    client.cookie = old_cookie
    assert logged_in_user(client) == ""
    assert "revoked by a logout" in client.post("/login", {"token": link}).text
    assert client.get("/slurm/v0.0.45/ping", Authorization=f"Bearer {link.partition('#')[2]}").status == 401


def test_failed_logout_is_reported(controller, monkeypatch):
    client = WebClient(controller.config.http_port, token_of(controller.system.env, OWN_NAME))
    monkeypatch.setattr(
        auth.HttpUser, "log_out", Mock(side_effect=auth.PersistentRpcError(Errno.ESLURM_IN_STANDBY_MODE))
    )
    response = client.post("/logout", {})
    assert (response.status, "link remains valid until" in response.text, logged_in_user(client)) == (503, True, "")


def test_logout_records_are_bounded_without_revalidating_tokens():
    cluster = EMPTY_CLUSTER
    for issued_s in range(1, 2 * logins.MAX_REVOKED_PER_USER):
        cluster = apply(cluster, RevokeLogin(7, issued_s, 5000, now_s=1000)).cluster
    assert all(
        logins.is_login_revoked(cluster, 7, issued_s, 5000) for issued_s in range(1, 2 * logins.MAX_REVOKED_PER_USER)
    )
    assert not logins.is_login_revoked(cluster, 8, 1, 5000) and not logins.is_login_revoked(cluster, 7, 999, 5000)
    assert len(cluster.revoked_logins[7].tokens) == logins.MAX_REVOKED_PER_USER
    assert apply(cluster, RevokeLogin(7, 5000, 6000, now_s=5000)).cluster.revoked_logins[7].tokens == ((5000, 6000),)


def test_login_accepts_lifespan_and_url(client, login, monkeypatch):
    monkeypatch.setenv("FLURM_URL", "http://localhost:8000")
    assert login()[1].startswith("http://localhost:8000/login#")
    _, link, _ = login("--minutes", "5", "--url", "https://hpc.example.org/")
    assert link.startswith("https://hpc.example.org/login#")
    cookie = client.post("/login", {"token": link}).headers["Set-Cookie"]
    assert 0 < int(cookie.partition("Max-Age=")[2].partition(";")[0]) <= 301


def test_login_finds_web_ui_from_generated_slurm_conf(controller, client, login, monkeypatch):
    monkeypatch.setenv("FLURM_CONF", f"{controller.config.state_dir}/slurm.conf")
    assert login()[1].startswith(f"http://{LINK_HOST}:{client.port}/login#")


def test_login_prints_no_link_if_port_belongs_to_another_program(controller, login, monkeypatch):
    monkeypatch.setenv("FLURM_CONF", f"{controller.config.state_dir}/slurm.conf")
    monkeypatch.setattr(
        controller.system.env.published, "page", WebUiStatus("127.0.0.1:9090", "Address already in use")
    )
    assert login()[:2] == (1, "")


def test_login_requires_url_with_standalone_slurm_conf(controller, login, monkeypatch, tmp_path):
    monkeypatch.setenv("FLURM_CONF", shutil.copy(f"{controller.config.state_dir}/slurm.conf", tmp_path))
    status, _, stderr = login()
    assert status == 1 and "--url" in stderr
    assert login("--url", "http://localhost:8000")[1].startswith("http://localhost:8000/login#")


def test_cluster_without_jwt_names_missing_setting(controller, client, login, monkeypatch):
    monkeypatch.setattr(controller.system.env.authority, "jwt_key", None)
    status, _, stderr = login()
    assert status == 1 and "AuthAltTypes=auth/jwt" in stderr
    assert "AuthAltTypes=auth/jwt" in client.get("/login").text


def test_provider_token_logs_in_only_if_cookie_key_exists(controller, client, monkeypatch):
    authority, keys = controller.system.env.authority, ProviderKeys()
    keys.load(public_jwks("a").encode())
    monkeypatch.setattr(authority, "provider", keys)
    token = provider_token(now_s=int(time.time()), sun="nobody")
    assert logged_in_user(WebClient(client.port, token)) == "nobody"
    monkeypatch.setattr(authority, "jwt_key", None)
    response = client.post("/login", {"token": token})
    assert (response.status, "jwt_key" in response.text, client.cookie) == (403, True, "")
    assert client.get("/slurm/v0.0.41/ping", Authorization=f"Bearer {token}").status == 200


def test_expired_forged_or_unknown_user_token_is_rejected(controller, client):
    env = controller.system.env
    tokens = {
        "expired": token_of(env, "root", issued_s=time.time() - 4000),
        "not made with this cluster's key": make_user_token(TokenKey(b"other"), "root", time.time()),
        "does not exist": token_of(env, "no-such-user"),
        "malformed token": "ü\0",
        "no token was given": " ",
    }
    for message, token in tokens.items():
        response = client.post("/login", {"token": token})
        assert (response.status, message in response.text, client.cookie) == (403, True, "")


def test_session_expires_with_its_token(fresh_web_ui):
    fresh_web_ui.show(make_site())
    client = WebClient(fresh_web_ui.port, "SLURM_JWT=" + token_of(fresh_web_ui.env, "nobody"))
    assert logged_in_user(client) == "nobody"
    fresh_web_ui.env.clock = type("Later", (), {"time": staticmethod(lambda: time.time() + 3601)})
    assert logged_in_user(client) == ""
    assert client.post("/jobs", {"action": "cancel", "job": "1"}).status == 401
    assert "echo kept" in client.post("/submit", {"script": "echo kept"}).text


def test_cookie_is_invalid_for_other_local_user_or_if_altered(controller, monkeypatch):
    client = WebClient(controller.config.http_port, token_of(controller.system.env, "nobody"))
    with monkeypatch.context() as patched:
        patched.setattr(sessions, "local_peer_uid_by_address", lambda *_: os.getuid() + 1)
        assert logged_in_user(client) == ""
    assert logged_in_user(client) == "nobody"
    for changed in (client.cookie[:-8], client.cookie[:14], client.cookie[:12] + "%é"):
        client.cookie = changed
        assert logged_in_user(client) == ""


@pytest.mark.parametrize(
    "back", ["//example.org", "/\\example.org", "https://example.org", "/\t/example.org", "/\r\nA: b"]
)
def test_login_does_not_redirect_to_other_site(controller, client, back):
    form = {"token": token_of(controller.system.env, "nobody"), "back": back}
    assert client.post("/login", form).headers["Location"] == "/"


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"Origin": "null"},
        {"Origin": "http://127.0.0.1:1"},
        {"Origin": "http://["},
        {"Origin": "http://example.org", "Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
    ],
)
def test_cross_origin_form_is_rejected_despite_cookie(controller, headers):
    client = WebClient(controller.config.http_port, token := token_of(controller.system.env, OWN_NAME))
    form = {"script": "true", "action": "cancel", "job": "1", "token": token}
    assert {client.post(path, form, headers).status for path in FORMS} == {403}
    assert not controller.system.env.published.cluster.jobs and logged_in_user(client) == OWN_NAME


def test_oversized_or_malformed_form_is_rejected(client):
    assert client.post("/login", b"token=" + b"x" * 33_000).status == 413
    assert [client.post("/login", body).status for body in (b"\xff", b"a=%ff", b"a=1&" * 2000)] == [400] * 3


@pytest.fixture
def as_regular_user(monkeypatch):
    """Treat the user who runs the tests, even root, as a regular user rather than a service account."""
    monkeypatch.setattr("flurm.web.auth.SYSTEM_UID_RANGES", ())


def test_the_local_user_needs_no_token(client, as_regular_user):
    assert logged_in_user(client) == "" and f"Continue as {OWN_NAME}" in client.get("/login").text
    assert client.post("/login", {"local": "yes"}).status == 303
    assert logged_in_user(client) == OWN_NAME


@pytest.mark.parametrize(
    "headers", [{"Host": "rebound.example.org"}, {"Host": "localhost.example.org"}, {"X-Forwarded-For": "192.0.2.1"}]
)
def test_local_login_is_denied_through_proxy_or_foreign_host_name(client, as_regular_user, headers):
    assert client.post("/login", {"local": "yes"}, headers | {"Sec-Fetch-Site": "same-origin"}).status == 403


@pytest.mark.parametrize("name", ["root", "daemon", "nobody"])
def test_local_login_is_denied_to_root_and_service_accounts(client, monkeypatch, name):
    monkeypatch.setattr(sessions, "local_peer_uid_by_address", lambda *_: pwd.getpwnam(name).pw_uid)
    assert client.post("/login", {"local": "yes"}).status == 403


def test_local_login_can_be_disabled(controller, client, as_regular_user, monkeypatch):
    env = controller.system.env
    monkeypatch.setattr(env, "config", msgspec.structs.replace(env.config, http_local_login=False))
    assert client.post("/login", {"local": "yes"}).status == 403


@pytest.mark.parametrize("by_netlink", [True, False])
@pytest.mark.parametrize("listen_host", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
def test_peer_uid_is_found_only_for_existing_connection(monkeypatch, by_netlink, listen_host):
    connect_host = listen_host.removeprefix("::ffff:")
    if ":" in listen_host and not socket.has_dualstack_ipv6():
        pytest.skip("this machine has no IPv6")
    uid = pwd.getpwnam("nobody").pw_uid if os.getuid() == 0 else os.getuid()
    if not by_netlink:
        monkeypatch.delattr(socket, "AF_NETLINK")
    with bind_sockets(listen_host, [0])[0] as server, socket.socket(address_families(connect_host)[0]) as peer:
        os.fchown(peer.fileno(), uid, -1)
        server.listen()
        peer.connect((connect_host, (server_address := server.getsockname()[:2])[1]))
        peer_address = listen_host, peer.getsockname()[1]
        assert wait_until(lambda: {local_peer_uid_by_address(peer_address, server_address)} - {None}) == {uid}
        assert local_peer_uid_by_address(server_address, (listen_host, 1)) is None, "a listening socket is not a peer"


@thorough_only
def test_session_is_valid_on_all_controllers_and_follower_accepts_forms(tmp_path):
    with ThreeControllers(tmp_path) as cluster:
        token = token_of(cluster.controllers["c1"].system.env, OWN_NAME)
        first, other = WebClient(cluster.http_port, token), WebClient(cluster.http_port, host=cluster.hosts["c2"])
        other.cookie = first.cookie
        response = other.post("/submit", {"script": "true", "job-name": "passed-on", "options": "--hold"})
        assert (path := response.headers["Location"]), response.text
        assert "passed-on" in other.get(path).text
        assert other.post("/jobs", {"action": "cancel", "job": path.rpartition("/")[2]}).status == 303
        assert "cancelled" in first.get(path).text
        assert (other.post("/logout", {}).status, logged_in_user(first)) == (303, "")
        cluster.restart("c3")
        assert WebClient(cluster.http_port, host=cluster.hosts["c3"]).post("/login", {"token": token}).status == 403


@thorough_only
def test_follower_cut_off_from_leader_forwards_form_through_third(tmp_path, monkeypatch):
    with ThreeControllers(tmp_path) as cluster:
        peers = cluster.controllers["c2"].peering.peers
        call, called_peers = peers.call, []

        def call_without_leader(peer, *args):
            called_peers.append(peer)
            if peer == "c1":
                raise PeerTimeoutError("the line is cut", sent=False)
            return call(peer, *args)

        monkeypatch.setattr(peers, "call", call_without_leader)
        token = token_of(cluster.controllers["c2"].system.env, OWN_NAME)
        client = WebClient(cluster.http_port, token, host=cluster.hosts["c2"])
        assert client.post("/submit", {"script": "true", "options": "--hold"}).status == 303
        assert "c3" in called_peers
