"""OpenID Connect logins against a provider that misbehaves on request."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, as_completed
from urllib.parse import parse_qsl, urlencode, urlsplit

import msgspec
import pytest

from flurm.bridge.tokens import LOGIN_AUDIT_ADDRESS, LoginAudit
from flurm.config import munge_key_path
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.oidc import provider as oidc_client
from flurm.web.pages import oidc_login
from flurm.web.pages.site import OIDC_THREADS
from protocol.auth import Identity
from protocol.constants import MessageType
from protocol.messages import ForwardData
from tests.support.web.harness import WebClient, token_of
from tests.support.web.https import HttpsClient, SiteCertificate
from tests.support.web.oidc import SECRET, USERS, ScriptedProvider, controller_with_provider
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def provider():
    with ScriptedProvider() as server:
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    return SiteCertificate(tmp_path_factory.mktemp("site"))


@pytest.fixture(scope="module")
def application(tmp_path_factory, provider, site):
    with controller_with_provider(tmp_path_factory.mktemp("oidc"), provider.issuer, site) as application:
        yield application


@pytest.fixture
def client(application, site):
    return HttpsClient(application.config.http_port, site)


def begin(client, provider, back="/nodes", **claims) -> str:
    """Begin a login, and return the path to which the provider would send the browser."""
    query = dict(parse_qsl(urlsplit(client.get(f"/login/oidc?back={back}").headers["Location"]).query))
    code = provider.sign(**{"nonce": query["nonce"]} | claims)
    return "/login/oidc/callback?" + urlencode({"state": query["state"], "code": code})


def is_logged_in(client, **headers) -> bool:
    return "You are logged in as alice" in client.get("/login", **headers).text


def configure(application, monkeypatch, **settings):
    env = application.system.env
    monkeypatch.setattr(env, "config", msgspec.structs.replace(env.config, **settings))


@pytest.mark.parametrize(("back", "location"), [("/nodes", "/nodes"), ("//other.invalid", "/")])
def test_login_returns_to_a_local_page(client, provider, back, location):
    assert client.get(begin(client, provider, back)).headers["Location"] == location
    assert is_logged_in(client)


@pytest.mark.parametrize(
    "claims",
    [{"nonce": "other"}, {"nonce": None}, {"aud": "other"}, {"iss": "https://other.invalid"}, {"exp": 1000},
     {"algorithm": "none", "key": ""}, {"algorithm": "HS256", "key": SECRET}],
)  # fmt: skip
def test_invalid_id_token_is_refused(client, provider, claims):
    response = client.get(begin(client, provider, **claims))
    assert (response.status, response.headers["Set-Cookie"]) == (502, None)


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        *(({"email": f"{name}@example.org"}, "system account") for name in ("root", "daemon", "nobody", "operator1")),
        *(({"email": f"{name}@example.org"}, "has no user") for name in ("stranger", "Alice", USERS["alice"])),
        *(({"email": f"alice{end}"}, "not in a domain") for end in ("", "@sub.example.org", "@x@example.org")),
        *(({"email_verified": value}, "not verified") for value in (None, False, "false")),
        ({"email": ["alice@example.org"]}, "no usable email claim"),
    ],
)
def test_only_ordinary_users_with_verified_addresses_log_in(client, provider, claims, reason):
    response = client.get(begin(client, provider, **claims))
    assert (response.status, response.headers["Set-Cookie"]) == (403, None)
    assert reason in response.text


def test_other_claim_names_the_user(application, client, provider, monkeypatch):
    configure(application, monkeypatch, oidc_user_claim="uid", oidc_allowed_domains=())
    client.get(begin(client, provider, uid="alice", email="bob@example.org"))
    assert is_logged_in(client)


def test_disabled_token_creation_applies(application, client, provider, monkeypatch):
    configure(application, monkeypatch, disable_token_creation=True)
    assert client.get(begin(client, provider)).status == 403


def test_login_is_bound_to_its_browser(client, provider, site):
    callback, other = begin(client, provider), HttpsClient(client.port, site)
    assert "not started in this browser" in other.get(callback).text
    begin(other, provider)
    assert "not started in this browser" in other.get(callback).text


def test_unfinished_login_expires(client, provider, monkeypatch):
    monkeypatch.setattr(oidc_login, "LOGIN_TIMEOUT_S", -1)
    assert "has expired" in client.get(begin(client, provider)).text


def test_key_rotation_applies_at_once(client, provider):
    assert client.get(begin(client, provider)).status == 303
    with_old_key = begin(client, provider)
    provider.rotate_key()
    assert client.get(with_old_key).status == 502
    assert client.get(begin(client, provider)).status == 303


@pytest.mark.parametrize(
    "change",
    [{"issuer": "https://other.invalid"}, {"authorization_endpoint": "http://other.invalid"}, {"x": "x" * 2**20}],
)
def test_invalid_discovery_document_is_refused(client, provider, monkeypatch, change):
    oidc_client._discover.cache_clear()
    monkeypatch.setattr(provider, "metadata", provider.metadata | change)
    assert client.get("/login/oidc").status == 502


def test_stalled_provider_delays_only_its_own_logins(application, client, provider, site, monkeypatch):
    monkeypatch.setattr(oidc_login, "MAX_WAITING", 1)
    oidc_client._discover.cache_clear()
    provider.may_answer.clear()
    with ThreadPoolExecutor(OIDC_THREADS * 2) as pool:
        try:
            logins = [pool.submit(HttpsClient(client.port, site).get, "/login/oidc") for _ in range(OIDC_THREADS * 2)]
            assert next(as_completed(logins)).result().status == 503
            client.post("/login", {"token": token_of(application.system.env, "alice")})
            assert is_logged_in(client)
        finally:
            provider.may_answer.set()


def test_proxy_must_be_declared_as_https(application, monkeypatch):
    client = WebClient(application.config.http_port)
    configure(application, monkeypatch, http_certificate="", http_allowed_hosts=("hpc.example.org",))
    assert "needs HTTPS" in client.get("/login/oidc", Host="hpc.example.org").text
    configure(application, monkeypatch, http_url="https://hpc.example.org", http_allowed_hosts=())
    headers = client.get("/login/oidc", Host="hpc.example.org").headers
    assert "redirect_uri=https%3A%2F%2Fhpc.example.org%2Flogin" in headers["Location"]
    assert "; Secure" in headers["Set-Cookie"]


def test_user_cannot_write_login_records(application):
    data = msgspec.json.encode(LoginAudit(USERS["bob"], "issuer", "subject"))
    user = HttpUser(application.system, Identity(USERS["alice"], USERS["alice"]))
    with pytest.raises(PersistentRpcError, match="denied"):
        user.ask(MessageType.REQUEST_FORWARD_DATA, ForwardData(LOGIN_AUDIT_ADDRESS, len(data), data))


def test_routes_are_absent_without_a_provider(application, client, monkeypatch):
    configure(application, monkeypatch, oidc_issuer="")
    assert [client.get(path).status for path in ("/login/oidc", "/login/oidc/callback")] == [404, 404]
    assert "single sign-on" not in client.get("/login").text


@thorough_only
def test_controller_with_the_same_key_finishes_the_login(application, client, provider, site, tmp_path):
    callback, port = begin(client, provider), client.port
    with controller_with_provider(
        tmp_path, provider.issuer, site, munge_key=munge_key_path(application.config)
    ) as other:
        client.port = other.config.http_port
        assert client.get(callback, Host=f"127.0.0.1:{port}").status == 303
    client.port = port
    assert is_logged_in(client)


@thorough_only
def test_authlib_is_imported_only_for_a_login():
    code = "import sys, flurm.web.app, flurm.web.pages.oidc_login; sys.exit('authlib' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
