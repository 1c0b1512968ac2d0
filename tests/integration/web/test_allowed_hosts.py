"""Tests of which `Host` headers the HTTP port accepts."""

import socket

import msgspec
import pytest

from flurm.config import ConfigError, load
from tests.support.web.harness import WebClient, token_of

FOREIGN = "rebound.example.org:9090"


@pytest.fixture
def client(controller):
    return WebClient(controller.config.http_port)


@pytest.fixture
def configure(controller, monkeypatch):
    """Return a function that overrides settings of the running controller."""

    def change(**keys):
        env, parsed = controller.system.env, load(None, overrides=keys)
        monkeypatch.setattr(env, "config", msgspec.structs.replace(env.config, **{k: getattr(parsed, k) for k in keys}))

    return change


@pytest.mark.parametrize("path", ["/", "/nodes", "/login", "/api/status", "/api/tree", "/api/trace", "/openapi"])
def test_unknown_host_is_refused(client, path):
    response = client.get(path, Host=FOREIGN, Authorization="Bearer junk", **{"X-Forwarded-Host": "localhost"})
    assert (response.status, "http_allowed_hosts" in response.html) == (403, True)


@pytest.mark.parametrize("host", ["localhost.example.org", "127.0.0.1.example.org", "a@localhost", "[", "a/health?"])
def test_lookalike_or_malformed_host_is_refused(client, host):
    assert client.get("/", Host=host).status == 403


def test_addresses_and_own_names_are_allowed(client):
    hosts = "LocalHost.:8000", "127.0.0.1", "[::1]:9090", "192.0.2.7:80", socket.gethostname()
    assert {client.get("/", Host=host).status for host in hosts} == {200}


def test_monitoring_and_token_holders_may_use_any_host(controller, client):
    assert '"status"' in client.get("/health", Host=FOREIGN).html
    assert client.get("/metrics", Host=FOREIGN).status == 200
    bearer = f"Bearer {token_of(controller.system.env, 'nobody')}"
    assert client.get("/slurm/v0.0.45/ping", Host=FOREIGN, Authorization=bearer).status == 200


def test_proxy_to_a_network_address_works_without_the_setting(client, configure):
    configure(http_host="192.0.2.7")
    assert client.get("/", Host="hpc.example.org").status == 200


@pytest.mark.parametrize("http_host", ["127.0.0.1", "192.0.2.7"])
def test_setting_allows_only_the_listed_names(client, configure, http_host):
    configure(http_host=http_host, http_allowed_hosts=["HPC.example.org", "*.lab.example"])
    expected = {"hpc.example.org:443": 200, "a.lab.example": 200, "localhost": 200, "xlab.example": 403, FOREIGN: 403}
    assert {host: client.get("/", Host=host).status for host in expected} == expected


@pytest.mark.parametrize("entry", ["https://hpc.example.org", "hpc.example.org:443", "hpc*"])
def test_setting_rejects_entries_that_are_not_host_names(entry):
    with pytest.raises(ConfigError, match="without a scheme or port"):
        load(None, overrides={"http_allowed_hosts": [entry]})
