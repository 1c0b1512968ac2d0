"""Logins with a one-time code, and what the gateway does and refuses for a personal credential."""

import re
from contextlib import ExitStack
from urllib.parse import parse_qsl, urlencode, urlsplit

import msgspec
import pytest
from click.testing import CliRunner

from flurm.cli.jobs.login import command as login_command
from flurm.client import connection, main, users
from flurm.client.connection import client_for_login
from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.extensions import ask
from flurm.client.remote import codes, log_in, store
from flurm.client.tunnels import websocket
from flurm.controller.gateway.routes import ROUTES, WEBSOCKET, Access
from flurm.net import rpc
from flurm.net.gateway_client import GatewayClient, GatewayError, trust_only
from flurm.slurm import name_service
from protocol import messages as wire
from protocol.codec import encode_body
from protocol.constants import NO_VAL, DbdMessageType, MessageType
from protocol.errno import Errno
from protocol.gateway import REQUEST_ID_HEADER, SIGN_ON_PATH, Login, unsigned_frame
from protocol.personal_credentials import ID_LENGTH, RevokeRequest, digest_of
from protocol.versions import NEWEST
from tests.support.controller.gateway import (
    USERS,
    client_on_host,
    controller_with_remote_access,
    diverged,
    gateway_of,
    issue_code,
    log_in_as,
    url_of,
)
from tests.support.ports import free_ports
from tests.support.web.https import HttpsClient, SiteCertificate
from tests.support.web.oidc import CLIENT_ID, SECRET, ScriptedProvider
from tests.thorough import thorough_only

JOB = wire.JobDescription(
    script="#!/bin/sh\n", environment=["A=1"], work_dir="/", user_id=NO_VAL, group_id=NO_VAL, priority=0
)
NODE = {"name": "n1", "address": "127.0.0.1", "cpus": 1, "memory": 1000}


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    nodes = [NODE | {"port": free_ports(1)[0]}]
    with controller_with_remote_access(tmp_path_factory.mktemp("remote"), nodes=nodes) as running:
        yield running


@pytest.fixture(scope="module")
def alice(application):
    return log_in_as(application, "alice")


@pytest.fixture(scope="module")
def revoked(application):
    login = log_in_as(application, "alice")
    request = RevokeRequest([digest_of(login.secret)[:ID_LENGTH]])
    ask(client_on_host(application, USERS["alice"]).request, request)
    return login


@pytest.fixture(autouse=True)
def local_users(monkeypatch):
    monkeypatch.setattr(users, "remote", None)


def gateway_with(login, secret):
    return GatewayClient([login.endpoint], trust_only(login.authority), secret and (lambda *_: f"Bearer {secret}"))


def status_of(gateway, route):
    if route.method == WEBSOCKET:
        with pytest.raises(CommandError) as failure:
            websocket.probe(gateway, 1, "1")
        return failure.value.__cause__.status
    with pytest.raises(GatewayError) as refusal:
        gateway.request(route.method, re.sub(r"\{.*?\}", "1", route.path))
    return refusal.value.status


def test_stranger_is_refused_on_every_route(application, alice, revoked):
    secrets = None, "guess", revoked.secret, issue_code(application, "alice")
    for route in ROUTES:
        if route.access is not Access.ANYONE:
            assert {status_of(gateway_with(alice, secret), route) for secret in secrets} == {401}, route
        if route.access is Access.DAEMON:
            clients = gateway_with(alice, alice.secret), gateway_of(application, USERS["alice"])
            assert {status_of(gateway, route) for gateway in clients} == {403}, route


def test_only_the_login_routes_are_anonymous():
    assert [route.path for route in ROUTES if route.access is Access.ANYONE] == ["/v1/greeting", "/v1/login"]


def test_code_works_once(application):
    contact, code = log_in.contact_gateway(url_of(application)), issue_code(application, "bob")
    assert log_in.redeem(contact, code, None).account.home == "/home/bob"
    with pytest.raises(CommandError, match="has been used"):
        log_in.redeem(contact, code, None)


def test_login_asks_for_the_code_and_replaces_the_previous_credential(application):
    def log_in_at_prompt():
        code, arguments = issue_code(application, "bob"), [url_of(application), "--name", "prompted"]
        result = CliRunner().invoke(login_command, arguments, input=f"{code}\n")
        assert "Logged in to prompted as bob" in result.output
        return store.load("prompted")

    first, second = log_in_at_prompt(), log_in_at_prompt()
    client_for_login(second).request(MessageType.REQUEST_PING)
    with pytest.raises(NotConfiguredError, match="revoked"):
        client_for_login(first).request(MessageType.REQUEST_PING)
    store.delete("prompted")


def test_credential_is_no_code(alice):
    with pytest.raises(GatewayError, match="the code is wrong"):
        gateway_with(alice, None).request("POST", "/v1/login", msgspec.json.encode(Login(alice.secret, "s" * 40)))


@pytest.mark.parametrize(("body", "status"), [(b"", 400), (b'{"code": "", "secret": ""}', 400), (b" " * 2000, 413)])
def test_malformed_login_is_refused(alice, body, status):
    with pytest.raises(GatewayError) as refusal:
        gateway_with(alice, None).request("POST", "/v1/login", body)
    assert refusal.value.status == status


def test_code_is_not_sent_to_a_server_with_another_ca(application, tmp_path):
    other = SiteCertificate(tmp_path).ca.read_text()
    contact = log_in.contact_gateway(url_of(application))
    code = codes.issue_code(client_on_host(application, USERS["bob"]).request, other)
    with pytest.raises(CommandError, match="not the cluster that issued this code"):
        log_in.redeem(contact, code, None)
    # A CA certificate is public, so any server can present the right one in its greeting.
    with pytest.raises(CommandError, match="certificate is not valid for this cluster"):
        log_in.redeem(contact._replace(greeting=msgspec.structs.replace(contact.greeting, authority=other)), code, None)


def test_queue_says_to_log_in_again_after_the_ca_was_replaced(alice, tmp_path, monkeypatch, capsys):
    outdated = msgspec.structs.replace(alice, authority=SiteCertificate(tmp_path).ca.read_text())
    monkeypatch.setattr(connection, "client_from_config", lambda _: client_for_login(outdated))
    assert main.run("squeue", []) == 1
    assert "if the cluster's CA was replaced, run `flurm login" in capsys.readouterr().err


def test_queue_says_what_to_check_when_no_gateway_responds(alice, monkeypatch, capsys):
    def refuse(*_):
        raise ConnectionRefusedError

    monkeypatch.setattr("flurm.net.gateway_client.Connection", refuse)
    monkeypatch.setattr(connection, "client_from_config", lambda _: client_for_login(alice))
    assert main.run("squeue", []) == 1
    assert "Check your network, and that most of these machines are on." in capsys.readouterr().err


def test_job_belongs_to_the_user_of_the_credential(application, alice):
    client = client_for_login(alice)
    job_id = client.request(MessageType.REQUEST_SUBMIT_BATCH_JOB, JOB).job_id
    assert application.system.env.published.cluster.jobs[job_id].spec.user_id == USERS["alice"]
    with pytest.raises(RpcError) as refusal:
        client.request(MessageType.REQUEST_SUBMIT_BATCH_JOB, msgspec.structs.replace(JOB, user_id=USERS["bob"]))
    assert refusal.value.number == Errno.ESLURM_USER_ID_MISSING


def test_repeated_submission_makes_one_job_for_each_user(application, alice):
    kind = MessageType.REQUEST_SUBMIT_BATCH_JOB
    frame = unsigned_frame(kind, NEWEST, encode_body(kind, JOB, NEWEST))

    def submit(gateway):
        reply = gateway.request("POST", "/v1/controller", frame, {REQUEST_ID_HEADER: "a" * 16})
        return rpc.decode_response(reply, ("", 0)).body.step.job_id

    first = submit(gateway_with(alice, alice.secret))
    assert submit(gateway_with(alice, alice.secret)) == first != submit(gateway_of(application, USERS["bob"]))


@thorough_only
def test_long_listing_is_in_slurms_format(alice):
    client = client_for_login(alice)
    for _ in range(520):
        client.request(MessageType.REQUEST_SUBMIT_BATCH_JOB, JOB)
    assert len(client.request(MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(), version=NEWEST).jobs) >= 520


def test_reply_carries_no_credential_of_the_cluster(alice):
    session = client_for_login(alice).session
    assert session.ask_controller(MessageType.REQUEST_PING, None, 0x2600).frame.auth is None


@pytest.mark.parametrize(
    "send",
    [
        lambda session: session.ask_controller(MessageType.REQUEST_AUTH_TOKEN, wire.TokenRequest(), NEWEST),
        lambda session: session.ask_controller(MessageType.REQUEST_RESOURCE_ALLOCATION, JOB, NEWEST),
        lambda session: session.ask_controller(
            MessageType.REQUEST_FORWARD_DATA, wire.ForwardData("/dev/null/flurm-code"), NEWEST
        ),
        lambda session: session.ask_node("n1", MessageType.REQUEST_FORWARD_DATA, wire.ForwardData("/dev/null/other")),
        lambda session: session.ask_node("n1", MessageType.REQUEST_PING, None),
        lambda session: session.ask_accounting(DbdMessageType.DBD_FINI, wire.DbdFini(commit=1), NEWEST),
    ],
)
def test_unlisted_request_is_refused(alice, send):
    with pytest.raises(CommandError, match="not available from outside"):
        send(client_for_login(alice).session)


@pytest.mark.parametrize("path", ["/v1/controller", "/v1/nodes/n1", "/v1/accounting"])
def test_malformed_frame_is_refused(alice, path):
    with pytest.raises(GatewayError, match="malformed"):
        gateway_with(alice, alice.secret).request("POST", path, b"junk", {REQUEST_ID_HEADER: "a" * 16})


@pytest.mark.parametrize("name", ["n1", "unknown"])
def test_node_that_is_off_or_unknown_is_unreachable(alice, name):
    request = wire.ForwardData("/dev/null/flurm-output/1/stdout/0")
    with pytest.raises(RpcError) as failure:
        client_for_login(alice).session.ask_node(name, MessageType.REQUEST_FORWARD_DATA, request)
    assert failure.value.number == Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR


def test_credential_ends_when_its_name_gets_another_uid(alice, monkeypatch):
    monkeypatch.setattr(name_service, "uid_and_gid", lambda user: (USERS["bob"], USERS["bob"]))
    with pytest.raises(NotConfiguredError, match="removed or changed"):
        client_for_login(alice).request(MessageType.REQUEST_PING)


def test_controller_that_may_have_missed_a_revocation_serves_no_personal_credential(application, alice):
    with diverged(application), pytest.raises(RpcError) as failure:
        client_for_login(alice).request(MessageType.REQUEST_PING)
    assert failure.value.unreachable and not failure.value.may_have_executed


def test_client_moves_on_to_a_gateway_that_answers_and_remembers_it(alice):
    store.save_endpoints(alice, [f"127.0.0.1:{free_ports(1)[0]}"])
    client_for_login(alice).request(MessageType.REQUEST_PING)
    assert store.load_endpoints(alice) == [alice.endpoint]


@thorough_only
def test_single_sign_on_ends_with_a_code(tmp_path):
    site, (port,) = SiteCertificate(tmp_path / "site"), free_ports(1)
    (secret := tmp_path / "secret").write_text(SECRET)
    secret.chmod(0o600)
    with ScriptedProvider() as provider, ExitStack() as cleanup:
        cleanup.callback(provider.shutdown)
        settings = site.settings | {
            "http_port": port, "oidc_issuer": provider.issuer, "oidc_client_id": CLIENT_ID,
            "oidc_client_secret_file": str(secret), "oidc_user_claim": "email", "oidc_allowed_domains": ["example.org"],
        }  # fmt: skip
        with controller_with_remote_access(tmp_path, **settings) as application:
            contact, browser = log_in.contact_gateway(url_of(application)), HttpsClient(port, site)
            assert contact.sign_on_url == browser.origin + SIGN_ON_PATH
            query = dict(parse_qsl(urlsplit(browser.get(SIGN_ON_PATH).headers["Location"]).query))
            answer = {"state": query["state"], "code": provider.sign(nonce=query["nonce"])}
            page = browser.get(f"/login/oidc/callback?{urlencode(answer)}").html
            assert log_in.redeem(contact, re.search(r'value="(\w{48})"', page)[1], None).account.user == "alice"
            assert "You are logged in" not in browser.get("/login").text
