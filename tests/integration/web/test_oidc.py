"""OpenID Connect logins against a provider that misbehaves on request."""

import re
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor, as_completed
from urllib.parse import parse_qsl, urlencode, urlsplit

import msgspec
import pytest

from flurm.config import load, munge_key_path
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.oidc import provider as oidc_client
from flurm.web.pages import oidc_login
from flurm.web.pages.site import OIDC_THREADS
from protocol.auth import Identity
from protocol.constants import MessageType
from protocol.extensions import LoginAudit
from protocol.messages import ForwardData
from tests.support.transcripts import ROOT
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
        *(({"email": f"{name}@example.org"}, "is disabled") for name in ("departed", "locked")),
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


TENANT, GROUP = "11111111-2222-3333-4444-555555555555", "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"
ENTRA, GUEST = "Microsoft Entra ID", {"idp": "https://sts.windows.net/99999999-2222-3333-4444-555555555555/"}
PROVIDER_CLAIMS = {
    ENTRA: {
        "tid": TENANT, "oid": "0-1", "ver": "2.0", "preferred_username": "Alice@Example.ORG", "groups": ["x", GROUP],
        "email": "bob@example.org", "email_verified": None,
    },
    "Google": {"azp": "flurm", "hd": "example.org", "email": "alice@example.org", "email_verified": True},
    "Keycloak": {"azp": "flurm", "preferred_username": "alice", "groups": ["/hpc-users"], "email_verified": False},
}  # fmt: skip
BY_OID = {"oidc_user_claim": "oid", "oidc_allowed_domains": [], "oidc_user_map": {"0-1": "bob"}}
RENAMED = {"oidc_user_map": {"a.smith@example.org": "alice"}}


@pytest.fixture
def log_in(application, client, provider, monkeypatch):
    """Return a function that logs in under a provider's example in the manual, and returns the resulting page."""
    manual = (ROOT / "docs/administration/access.md").read_text()

    def log_in(name: str, settings: dict, claims: dict) -> str:
        example = tomllib.loads(re.search(f"#### {name}\n+```toml\n(.*?)```", manual, re.S)[1])
        config = load(None, overrides=example | settings | {key: getattr(application.config, key) for key in own})
        configure(application, monkeypatch, **{key: getattr(config, key) for key in keys})
        metadata = provider.metadata | {
            "issuer": config.oidc_issuer,
            "userinfo_endpoint": f"{provider.issuer}/userinfo",
        }
        monkeypatch.setattr(oidc_client, "_discover", lambda *_: metadata)  # All requests go to the scripted provider.
        response = client.get(begin(client, provider, **{"iss": config.oidc_issuer} | PROVIDER_CLAIMS[name] | claims))
        return (client.get("/login") if response.status == 303 else response).text

    own = ("oidc_client_id", "oidc_client_secret_file", "state_dir")
    keys = [key for key in application.config.__struct_fields__ if key.startswith("oidc_")]
    return log_in


@pytest.mark.parametrize(
    ("name", "settings", "claims", "outcome"),
    [
        *((name, {}, {}, "logged in as alice") for name in PROVIDER_CLAIMS),
        (ENTRA, {}, {"idp": f"https://sts.windows.net/{TENANT}/"}, "logged in as alice"),
        *((ENTRA, {}, {"tid": tenant}, "does not belong") for tenant in (GROUP, None)),
        (ENTRA, {}, GUEST, "guests of the Entra ID tenant"),
        (ENTRA, BY_OID, GUEST, "logged in as bob"),
        (ENTRA, BY_OID, {"oid": "alice"}, "not listed"),
        (ENTRA, {"oidc_user_claim": "email"}, {}, "no usable email claim"),
        (ENTRA, {}, {"groups": ["x"]}, "not in a group"),
        (ENTRA, {}, {"groups": None, "_claim_names": {"groups": "src1"}}, "sent no groups claim"),
        (ENTRA, {"oidc_groups_claim": "roles"}, {"groups": None, "roles": GROUP}, "logged in as alice"),
        (ENTRA, RENAMED, {"preferred_username": "A.Smith@example.org"}, "logged in as alice"),
        (ENTRA, RENAMED, {}, "to someone other than"),
        (ENTRA, {}, {"preferred_username": "Root@example.org"}, "system account"),
        *(("Google", {}, {"hd": domain}, "Google Workspace") for domain in (None, "", "other.invalid")),
        ("Google", {}, {"email": "visitor@gmail.com", "hd": None}, "logged in as bob"),
        ("Google", {}, {"email": "visitor@gmail.com", "hd": None, "email_verified": False}, "not verified"),
        ("Google", {}, {"email": "alice@gmail.com", "hd": None}, "not in a domain"),
        ("Google", {"oidc_user_map": {"alice@example.org": "root"}}, {}, "system account"),
        ("Keycloak", {}, {"preferred_username": "Alice"}, "has no user"),
        *(("Keycloak", {}, {"groups": groups}, "not in a group") for groups in ([], "/hpc-users-old", [{}])),
    ],
)
def test_provider_examples_of_the_manual(log_in, name, settings, claims, outcome):
    assert outcome in log_in(name, settings, claims)


@pytest.mark.parametrize(
    ("name", "settings", "claims", "userinfo", "outcome"),
    [
        ("Keycloak", {}, {"groups": None}, {"groups": ["/hpc-users"]}, "logged in as alice"),
        ("Keycloak", {}, {"groups": None}, {"groups": ["/hpc-users"], "sub": "other"}, "did not confirm"),
        ("Google", {}, {"email": None}, {"email": "alice@example.org"}, "not verified"),
        (ENTRA, {"oidc_user_claim": "email"}, {}, {"email": "alice@example.org"}, "set oidc_user_claim to"),
    ],
)
def test_userinfo_supplies_missing_claims(log_in, provider, monkeypatch, name, settings, claims, userinfo, outcome):
    monkeypatch.setattr(provider, "userinfo", provider.userinfo | userinfo)
    assert outcome in log_in(name, settings, claims)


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
        user.ask(MessageType.REQUEST_FORWARD_DATA, ForwardData("/dev/null/flurm-login", len(data), data))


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
