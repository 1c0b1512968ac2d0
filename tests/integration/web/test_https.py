"""HTTPS on the controller's port, and the settings and files of HTTPS and OpenID Connect."""

import contextlib
import getpass
import json
import socket
import ssl
import subprocess
import sys

import pytest
from cryptography.hazmat.primitives import serialization

from flurm import tls
from flurm.cli.cluster.doctor.web_access import check_web_access
from flurm.config import Config, ConfigError, load
from flurm.net.server import https
from flurm.net.server.web_certificate import WebCertificate
from flurm.web.oidc.setup import ProviderError, read_client_secret
from flurm.web.rest_api import exchange as rest_exchange
from flurm.web.rest_api import routes as rest
from flurm.web.rest_api import worker_client as rest_worker
from tests.support.controller.in_process import running_controller, write_config
from tests.support.rest.server import SLURM
from tests.support.waiting import wait_until
from tests.support.web.harness import TIMEOUT_S, WebClient, token_of
from tests.support.web.https import HttpsClient, SiteCertificate
from tests.thorough import thorough_only

OIDC = {"oidc_issuer": "https://id.invalid", "oidc_client_id": "a", "oidc_client_secret_file": "b"}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    return SiteCertificate(tmp_path_factory.mktemp("site"))


@pytest.fixture(scope="module")
def application(tmp_path_factory, site):
    with running_controller(tmp_path_factory.mktemp("https"), **site.settings) as application:
        yield application


@pytest.fixture
def client(application, site):
    return HttpsClient(application.config.http_port, site)


@pytest.fixture
def token(application):
    return token_of(application.system.env, getpass.getuser())


def test_login_cookie_is_secure(client, token):
    cookie = client.post("/login", {"token": token}).headers["Set-Cookie"]
    assert cookie.startswith("__Host-")
    assert "; Secure" in cookie
    assert "You are logged in" in client.get("/login").text


def test_plain_http_serves_only_probes(client, token):
    plain = WebClient(client.port)
    assert [plain.get(path).status for path in ("/health/live", "/metrics")] == [200, 200]
    assert plain.get("/nodes?a=b").headers["Location"] == f"{client.origin}/nodes?a=b"
    assert plain.post("/login", {"token": token}).status == 400
    assert [each.get(f"{SLURM}/jobs", Authorization=f"Bearer {token}").status for each in (plain, client)] == [400, 200]


@pytest.mark.parametrize("sent", [b"", b"\x16\x03\x01"])
def test_stalled_handshakes_displace_only_each_other(client, monkeypatch, sent):
    monkeypatch.setattr(https, "MAX_HANDSHAKES", 4)
    monkeypatch.setattr(https, "HANDSHAKE_TIMEOUT_S", 3600)
    with contextlib.ExitStack() as stack:
        stalled = []
        for _ in range(8):
            stalled.append(stack.enter_context(socket.create_connection((client.host, client.port), TIMEOUT_S)))
            stalled[-1].sendall(sent)
        assert client.get("/health/live").status == 200
        with contextlib.suppress(ConnectionResetError):
            assert stalled[0].recv(1) == b""


def test_renewed_certificate_is_served_once_its_key_is_there(client, site, monkeypatch):
    monkeypatch.setattr(https, "REFRESH_INTERVAL_S", 0)
    old, new, address = site.certificate.read_text(), site.issue(), (client.host, client.port)
    site.certificate.write_bytes(new.certificate)
    assert [ssl.get_server_certificate(address) for _ in range(3)] == [old] * 3
    site.key.write_bytes(new.key)
    wait_until(lambda: ssl.get_server_certificate(address) == new.certificate.decode())


@thorough_only
def test_listing_from_the_rest_worker_is_encrypted(client, token, monkeypatch):
    def list_partitions():
        return json.loads(client.get(f"{SLURM}/partitions", Authorization=f"Bearer {token}").html)["partitions"]

    expected, relay, relayed = list_partitions(), rest._Responder._relay, []
    monkeypatch.setattr(rest._Responder, "_relay", lambda *args: relayed.append(1) or relay(*args))
    monkeypatch.setattr(rest_exchange, "MAX_IN_PROCESS_BYTES", dict.fromkeys(rest_exchange.MAX_IN_PROCESS_BYTES, 0))
    monkeypatch.setattr(rest_worker, "MODERATE_REPLY_BYTES", 0)
    monkeypatch.setattr(rest, "CHUNK_BYTES", 50)
    assert list_partitions() == expected
    assert relayed


@thorough_only
@pytest.mark.parametrize("command", ["login", "status"])
def test_commands_print_https_urls(application, command):
    argv = [sys.executable, "-m", "flurm.cli.main", command, "--config", application.config.source]
    output = subprocess.run(argv, capture_output=True, text=True, check=False).stdout
    assert f"https://localhost:{application.config.http_port}/" in output


def encrypted_key(site):
    return site.authority.key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"x")
    )


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda site: site.key.unlink(), "is missing"),
        (lambda site: site.key.chmod(0o644), "chmod o="),
        (lambda site: site.key.write_bytes(site.issue().key), "KEY_VALUES_MISMATCH"),
        (lambda site: site.key.write_bytes(encrypted_key(site)), "remove its passphrase"),
        (lambda site: site.certificate.write_text("text"), "does not contain a PEM certificate"),
    ],
)
def test_unusable_certificate_is_explained_and_loads_after_repair(tmp_path, damage, message):
    damage(site := SiteCertificate(tmp_path))
    certificate = WebCertificate(config := Config(**site.settings))
    assert certificate.context is None
    assert message in str(list(check_web_access(config)))
    tls.write_bundle(tmp_path, tls.CertificateBundle.for_controller(site.authority, site.issue()), force=True)
    certificate.refresh()
    assert certificate.context is not None


def test_web_certificate_has_no_controller_identity(site):
    assert tls.describe(site.certificate).kind == ""


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig"])
def test_client_secret_is_one_private_line(tmp_path, encoding):
    (path := tmp_path / "secret").write_text("s3cret \r\n\r\n", encoding)
    path.chmod(0o640)
    assert read_client_secret(str(path)) == "s3cret"
    path.chmod(0o644)
    with pytest.raises(ProviderError, match="chmod o="):
        read_client_secret(str(path))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"http_key": "key.pem"}, "needs http_certificate"),
        ({"http_cluster_certificate": True}, "flurm init"),
        ({"http_url": "https://hpc.invalid/flurm"}, "without a path"),
        (OIDC, "also needs oidc_user_claim"),
        (OIDC | {"oidc_user_claim": "email"}, "needs oidc_allowed_domains"),
        (OIDC | {"oidc_issuer": "http://id.invalid"}, "expected an https"),
    ],
)
def test_conflicting_settings_are_refused(tmp_path, settings, message):
    with pytest.raises(ConfigError, match=message):
        load(write_config(tmp_path, **settings))
