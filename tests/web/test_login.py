"""Who gets in, for how long, and from where a form may come."""

from __future__ import annotations

import os
import pwd
import re
import shutil
import socket
import time
from unittest.mock import Mock

import msgspec
import pytest

from actors.net.peers import PeerTimeout
from actors.net.sockets import bound
from actors.published import Page
from flurm.cli.main import main
from flurm.core import logins
from flurm.core.apply import apply
from flurm.core.commands import EndLogin
from flurm.core.records.cluster import Cluster
from flurm.net.ports import families_of, local_user_between
from flurm.web import asking
from flurm.web.page import FORMS
from flurm.web.pages import sessions
from protocol.auth import TokenKey, make_user_token
from protocol.auth.provider import ProviderKeys
from protocol.errno import Errno
from tests.application.controllers import until
from tests.application.three import Three
from tests.config import test_provider
from tests.thorough import thorough_only
from tests.web.stage import Visitor, site_of, token_of

OWN_NAME = pwd.getpwuid(os.getuid()).pw_name


def user_of(visitor: Visitor) -> str:
    return visitor.get("/").html.partition('data-user="')[2].partition('"')[0]


@pytest.fixture
def visitor(controller):
    return Visitor(controller.config.http_port)


@pytest.fixture
def login(controller, capsys, monkeypatch):
    monkeypatch.setenv("FLURM_CONF", controller.config.source)

    def run(*words):
        status, (printed, said) = main(["login", *words]), capsys.readouterr()
        return status, "".join(re.findall(r"https?://\S+/login#\S+", printed)), said  # the controller logs there too

    return run


def test_flurm_login_prints_a_link_that_lets_its_user_in_until_he_logs_out(controller, visitor, login):
    assert "12:00:00" in login()[2]
    status, link, _ = login("--minutes", "77")  # no other test has a token like it
    assert (status, link.partition("#")[0]) == (0, f"http://localhost:{visitor.port}/login")
    answer = visitor.post("/login", {"token": link, "back": "/nodes?state=idle"})
    assert (answer.headers["Location"], user_of(visitor)) == ("/nodes?state=idle", OWN_NAME)
    assert "HttpOnly" in answer.headers["Set-Cookie"] and link.partition("#")[2].strip() not in visitor.cookie
    until(lambda: controller.system.env.published.cluster.machine_version > 1, 120)
    copied, elsewhere = visitor.cookie, Visitor(visitor.port, token_of(controller.system.env, OWN_NAME))
    assert (visitor.post("/logout", {}).status, user_of(visitor), user_of(elsewhere)) == (303, "", OWN_NAME)
    visitor.cookie = copied
    assert user_of(visitor) == ""
    assert "revoked by a logout" in visitor.post("/login", {"token": link}).text
    assert visitor.get("/slurm/v0.0.45/ping", Authorization=f"Bearer {link.partition('#')[2]}").status == 401


def test_a_logout_that_the_cluster_does_not_take_is_told(controller, monkeypatch):
    visitor = Visitor(controller.config.http_port, token_of(controller.system.env, OWN_NAME))
    monkeypatch.setattr(asking.Asker, "log_out", Mock(side_effect=asking.TurnedDown(Errno.ESLURM_IN_STANDBY_MODE)))
    answer = visitor.post("/logout", {})
    assert (answer.status, "link remains valid until" in answer.text, user_of(visitor)) == (503, True, "")


def test_of_a_users_logouts_so_many_are_kept_and_none_comes_to_count_again():
    cluster = Cluster()
    for made_s in range(1, 2 * logins.MOST):
        cluster = apply(cluster, EndLogin(7, made_s, 5000, now_s=1000)).cluster
    assert all(logins.has_ended(cluster, 7, made_s, 5000) for made_s in range(1, 2 * logins.MOST))
    assert not logins.has_ended(cluster, 8, 1, 5000) and not logins.has_ended(cluster, 7, 999, 5000)
    assert len(cluster.ended_logins[7].tokens) == logins.MOST
    assert apply(cluster, EndLogin(7, 5000, 6000, now_s=5000)).cluster.ended_logins[7].tokens == ((5000, 6000),)


def test_flurm_login_takes_a_time_and_another_address(visitor, login, monkeypatch):
    monkeypatch.setenv("FLURM_URL", "http://localhost:8000")
    assert login()[1].startswith("http://localhost:8000/login#")
    _, link, _ = login("--minutes", "5", "--url", "https://hpc.example.org/")
    assert link.startswith("https://hpc.example.org/login#")
    cookie = visitor.post("/login", {"token": link}).headers["Set-Cookie"]
    assert 0 < int(cookie.partition("Max-Age=")[2].partition(";")[0]) <= 301


def test_flurm_login_finds_the_page_of_a_cluster_that_no_file_of_flurms_names(controller, visitor, login, monkeypatch):
    monkeypatch.setenv("FLURM_CONF", f"{controller.config.state_dir}/slurm.conf")
    assert login()[1].startswith(f"http://localhost:{visitor.port}/login#")


def test_flurm_login_sends_no_token_to_a_port_that_another_program_has(controller, login, monkeypatch):
    monkeypatch.setenv("FLURM_CONF", f"{controller.config.state_dir}/slurm.conf")
    monkeypatch.setattr(controller.system.env.published, "page", Page("127.0.0.1:9090", "Address already in use"))
    assert login()[:2] == (1, "")


def test_flurm_login_asks_for_the_address_where_a_slurm_conf_is_all_there_is(controller, login, monkeypatch, tmp_path):
    monkeypatch.setenv("FLURM_CONF", shutil.copy(f"{controller.config.state_dir}/slurm.conf", tmp_path))
    status, _, said = login()
    assert status == 1 and "--url" in said
    assert login("--url", "http://localhost:8000")[1].startswith("http://localhost:8000/login#")


def test_a_cluster_without_tokens_says_what_it_lacks(controller, visitor, login, monkeypatch):
    monkeypatch.setattr(controller.system.env.authority, "jwt_key", None)
    status, _, said = login()
    assert status == 1 and "AuthAltTypes=auth/jwt" in said
    assert "AuthAltTypes=auth/jwt" in visitor.get("/login").text


def test_a_providers_token_lets_in_where_there_is_a_key_for_the_cookie(controller, visitor, monkeypatch):
    authority, keys = controller.system.env.authority, ProviderKeys()
    keys.take(test_provider.published("a").encode())
    monkeypatch.setattr(authority, "provider", keys)
    token = test_provider.token(now_s=int(time.time()), sun="nobody")
    assert user_of(Visitor(visitor.port, token)) == "nobody"
    monkeypatch.setattr(authority, "jwt_key", None)
    answer = visitor.post("/login", {"token": token})
    assert (answer.status, "jwt_key" in answer.text, visitor.cookie) == (403, True, "")
    assert visitor.get("/slurm/v0.0.41/ping", Authorization=f"Bearer {token}").status == 200


def test_no_token_that_is_old_forged_or_nobodys_lets_in(controller, visitor):
    env = controller.system.env
    tokens = {
        "expired": token_of(env, "root", made_s=time.time() - 4000),
        "not made with this cluster's key": make_user_token(TokenKey(b"other"), "root", time.time()),
        "does not exist": token_of(env, "no-such-user"),
        "malformed token": "ü\0",
        "no token was given": " ",
    }
    for why, token in tokens.items():
        answer = visitor.post("/login", {"token": token})
        assert (answer.status, why in answer.text, visitor.cookie) == (403, True, "")


def test_a_login_ends_with_its_token(own_stage):
    own_stage.show(site_of())
    visitor = Visitor(own_stage.port, "SLURM_JWT=" + token_of(own_stage.env, "nobody"))
    assert user_of(visitor) == "nobody"
    own_stage.env.clock = type("Later", (), {"time": staticmethod(lambda: time.time() + 3601)})
    assert user_of(visitor) == ""
    assert visitor.post("/jobs", {"action": "cancel", "job": "1"}).status == 401
    assert "echo kept" in visitor.post("/submit", {"script": "echo kept"}).text


def test_a_cookie_is_worth_nothing_to_another_user_of_the_host_nor_when_changed(controller, monkeypatch):
    visitor = Visitor(controller.config.http_port, token_of(controller.system.env, "nobody"))
    with monkeypatch.context() as patched:
        patched.setattr(sessions, "local_user_between", lambda *_: os.getuid() + 1)
        assert user_of(visitor) == ""
    assert user_of(visitor) == "nobody"
    for changed in (visitor.cookie[:-8], visitor.cookie[:14], visitor.cookie[:12] + "%é"):
        visitor.cookie = changed
        assert user_of(visitor) == ""


@pytest.mark.parametrize(
    "back", ["//example.org", "/\\example.org", "https://example.org", "/\t/example.org", "/\r\nA: b"]
)
def test_a_login_leads_to_no_other_site(controller, visitor, back):
    form = {"token": token_of(controller.system.env, "nobody"), "back": back}
    assert visitor.post("/login", form).headers["Location"] == "/"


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
def test_a_form_from_another_origin_changes_nothing_though_it_has_the_cookie(controller, headers):
    visitor = Visitor(controller.config.http_port, token := token_of(controller.system.env, OWN_NAME))
    form = {"script": "true", "action": "cancel", "job": "1", "token": token}
    assert {visitor.post(path, form, headers).status for path in FORMS} == {403}
    assert not controller.system.env.published.cluster.jobs and user_of(visitor) == OWN_NAME


def test_a_form_that_is_too_large_or_no_form_is_refused(visitor):
    assert visitor.post("/login", b"token=" + b"x" * 33_000).status == 413
    assert [visitor.post("/login", body).status for body in (b"\xff", b"a=%ff", b"a=1&" * 2000)] == [400] * 3


@pytest.fixture
def as_a_person(monkeypatch):
    """Whoever runs the tests, root too."""
    monkeypatch.setattr(sessions, "OF_SERVICES", ())


def test_the_local_user_needs_no_token(visitor, as_a_person):
    assert user_of(visitor) == "" and f"Continue as {OWN_NAME}" in visitor.get("/login").text
    assert visitor.post("/login", {"local": "yes"}).status == 303
    assert user_of(visitor) == OWN_NAME


@pytest.mark.parametrize(
    "headers", [{"Host": "rebound.example.org"}, {"Host": "localhost.example.org"}, {"X-Forwarded-For": "192.0.2.1"}]
)
def test_nobody_is_local_who_comes_by_another_name_or_a_proxy(visitor, as_a_person, headers):
    assert visitor.post("/login", {"local": "yes"}, headers | {"Sec-Fetch-Site": "same-origin"}).status == 403


@pytest.mark.parametrize("name", ["root", "daemon", "nobody"])
def test_root_and_services_lend_their_names_to_nobody(visitor, monkeypatch, name):
    monkeypatch.setattr(sessions, "local_user_between", lambda *_: pwd.getpwnam(name).pw_uid)
    assert visitor.post("/login", {"local": "yes"}).status == 403


def test_a_site_can_do_without_local_logins(controller, visitor, as_a_person, monkeypatch):
    env = controller.system.env
    monkeypatch.setattr(env, "config", msgspec.structs.replace(env.config, http_local_login=False))
    assert visitor.post("/login", {"local": "yes"}).status == 403


@pytest.mark.parametrize("by_netlink", [True, False])
@pytest.mark.parametrize("served", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
def test_the_kernel_tells_whose_a_connection_is_and_of_no_other(monkeypatch, by_netlink, served):
    asked = served.removeprefix("::ffff:")
    if ":" in served and not socket.has_dualstack_ipv6():
        pytest.skip("this machine has no IPv6")
    uid = pwd.getpwnam("nobody").pw_uid if os.getuid() == 0 else os.getuid()
    if not by_netlink:
        monkeypatch.delattr(socket, "AF_NETLINK")
    with bound(served, [0])[0] as server, socket.socket(families_of(asked)[0]) as theirs:
        os.fchown(theirs.fileno(), uid, -1)
        server.listen()
        theirs.connect((asked, (ours := server.getsockname()[:2])[1]))
        seen = served, theirs.getsockname()[1]
        assert until(lambda: {local_user_between(seen, ours)} - {None}) == {uid}
        assert local_user_between(ours, (served, 1)) is None, "who listens has not connected"


@thorough_only
def test_a_login_holds_on_every_controller_and_one_that_does_not_lead_takes_a_job(tmp_path):
    with Three(tmp_path) as three:
        token = token_of(three.controllers["c1"].system.env, OWN_NAME)
        first, other = Visitor(three.http_port, token), Visitor(three.http_port, host=three.hosts["c2"])
        other.cookie = first.cookie
        answer = other.post("/submit", {"script": "true", "job-name": "passed-on", "options": "--hold"})
        assert (path := answer.headers["Location"]), answer.text
        assert "passed-on" in other.get(path).text
        assert other.post("/jobs", {"action": "cancel", "job": path.rpartition("/")[2]}).status == 303
        assert "cancelled" in first.get(path).text
        assert (other.post("/logout", {}).status, user_of(first)) == (303, "")
        three.restart("c3")
        assert Visitor(three.http_port, host=three.hosts["c3"]).post("/login", {"token": token}).status == 403


@thorough_only
def test_a_controller_that_does_not_reach_the_leader_has_the_third_pass_a_form_on(tmp_path, monkeypatch):
    with Three(tmp_path) as three:
        peers = three.controllers["c2"].peering.peers
        call, asked = peers.call, []

        def cut(whom, *more):
            asked.append(whom)
            if whom == "c1":
                raise PeerTimeout("the line is cut", sent=False)
            return call(whom, *more)

        monkeypatch.setattr(peers, "call", cut)
        token = token_of(three.controllers["c2"].system.env, OWN_NAME)
        visitor = Visitor(three.http_port, token, host=three.hosts["c2"])
        assert visitor.post("/submit", {"script": "true", "options": "--hold"}).status == 303
        assert "c3" in asked
