"""The gateway starts for its first client, proves who that is, and cannot take the controller down."""

import http.client
import json
import os
import signal
from pathlib import Path

import psutil
import pytest

from flurm.client.connection import client_from_config
from flurm.controller.gateway.messages import GATEWAY
from flurm.net.gateway_client import GatewayClient, GatewayError, cluster_authorization, cluster_gateway, trust_only
from flurm.otp.isolation.proxy import CodeChanged
from protocol.auth import Signer
from protocol.auth.munge import MungeKey
from tests.support.controller.gateway import controller_with_gateway, gateway_of, signer_of
from tests.support.controller.in_process import running_controller
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

UID = 41001


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    with controller_with_gateway(tmp_path_factory.mktemp("gateway")) as running:
        yield running


def uid_at(gateway):
    return json.loads(gateway.request("GET", "/v1/account"))["uid"]


def with_header(application, header):
    authority = trust_only(Path(application.config.raft_ca).read_text())
    return GatewayClient(gateway_of(application, UID).endpoints, authority, lambda *_: header)


def test_user_of_a_cluster_host_is_identified(application):
    assert uid_at(gateway_of(application, UID)) == UID


def test_command_finds_the_gateway_through_the_controller(application):
    assert uid_at(client_from_config(application.config).gateway()) == os.getuid()


def test_credential_of_another_cluster_is_refused(application):
    with pytest.raises(GatewayError, match="credential was rejected"):
        uid_at(cluster_gateway(application.config, Signer(MungeKey(b"k" * 64), 0, 0)))


def test_credential_is_valid_once(application):
    gateway = with_header(application, cluster_authorization(signer_of(application, UID), "GET", "/v1/account"))
    assert uid_at(gateway) == UID
    with pytest.raises(GatewayError, match="credential was rejected"):
        uid_at(gateway)


def test_credential_is_valid_for_one_path(application):
    gateway = with_header(application, cluster_authorization(signer_of(application, UID), "GET", "/v1/other"))
    with pytest.raises(GatewayError, match="another request"):
        uid_at(gateway)


@pytest.mark.parametrize("header", ["", "Slurm", "Slurm é", "Slurm AAAA", "Basic cm9vdDo="])
def test_malformed_credential_is_refused(application, header):
    with pytest.raises(GatewayError) as refusal:
        uid_at(with_header(application, header))
    assert refusal.value.status == 401


def test_plain_http_is_refused(application):
    connection = http.client.HTTPConnection("127.0.0.1", application.config.gateway_port, timeout=60)
    header = cluster_authorization(signer_of(application, UID), "GET", "/v1/account")
    connection.request("GET", "/v1/account", headers={"Authorization": header})
    assert json.load(connection.getresponse()) == {"error": "this port requires HTTPS"}
    connection.close()


@thorough_only
def test_killed_gateway_starts_again_for_the_next_client(application):
    gateway = gateway_of(application, UID)
    uid_at(gateway)
    old = application.system.whereis(GATEWAY)
    os.kill(application.system.find(GATEWAY).state.pid, signal.SIGKILL)
    wait_until(lambda: application.system.whereis(GATEWAY) != old, 60)
    assert uid_at(gateway) == UID


@thorough_only
def test_gateway_of_a_single_machine_starts_for_the_first_client_of_its_socket(tmp_path):
    with running_controller(tmp_path) as application:
        assert not application.system.is_alive(GATEWAY)
        assert uid_at(client_from_config(application.config).gateway()) == os.getuid()
        assert application.system.is_alive(GATEWAY)
    assert not (tmp_path / "state" / "gateway.sock").exists()


@thorough_only
def test_gateway_serves_again_after_a_hot_upgrade(tmp_path):
    with controller_with_gateway(tmp_path) as application:
        gateway = gateway_of(application, UID)
        uid_at(gateway)
        old = application.system.find(GATEWAY).state
        old.code = {}  # This differs from what the controller has loaded.
        application.system.info(GATEWAY, CodeChanged())
        wait_until(lambda: not psutil.pid_exists(old.pid), 60)
        assert uid_at(gateway) == UID
