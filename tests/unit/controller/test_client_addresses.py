"""The address recorded for a client.

A client on a controller's host connects over loopback, an address that means a different host to every other
controller.
"""

import socket
import threading
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from flurm.config import Config
from flurm.config.records import ControllerAddress
from flurm.controller.rpc.dispatch import RpcService
from flurm.controller.rpc.forwarding import ForwardedRequest
from flurm.core.effects import Rejected
from flurm.net import rpc
from flurm.slurm import name_service
from protocol.auth import Authenticator, MungeKey, Signer
from protocol.constants import MessageType
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import (
    ALICE,
    dispatch_request,
    make_job_description,
    make_request_context,
    make_restricted_cluster,
)
from tests.support.controller.three_controllers import KEY
from tests.support.controller_environment import make_controller_env
from tests.support.waiting import wait_until

SEPARATE_HOSTS = ("192.0.2.1", "192.0.2.2")


def last_controller_config(hosts):
    controllers = tuple(ControllerAddress(host, 6817 + index, f"c{index + 1}") for index, host in enumerate(hosts))
    return Config(controllers=controllers, controller_name=controllers[-1].name, slurmctld_port=controllers[-1].port)


def recorded_address(hosts, client, **forwarded):
    """Return the address that the last controller in `hosts` records for a request from `client`."""
    signer, decoder = Signer(MungeKey(KEY), ALICE, ALICE), SimpleNamespace(decode=lambda *_: None)
    service = RpcService(
        make_controller_env({"decoder": decoder}, authority=Authenticator(signer), config=last_controller_config(hosts))
    )
    data, peer = rpc.make_request(MessageType.REQUEST_PING, None, NEWEST, signer, time.time())[4:], (client, 4000)
    return service.decode_request(
        data, peer, ForwardedRequest("1", data, 0, 0, peer, **forwarded) if forwarded else None
    ).peer[0]


@pytest.mark.parametrize("hosts", [SEPARATE_HOSTS, ("ctl1", "ctl2")])
@pytest.mark.parametrize("client", ["127.0.0.1", "127.0.1.1", "::1", "::ffff:127.0.0.1"])
def test_loopback_client_is_recorded_with_controller_host(hosts, client):
    assert recorded_address(hosts, client) == recorded_address(hosts, client, is_local=True) == hosts[1]


@pytest.mark.parametrize("hosts", [("ctl",), ("ctl", "ctl"), ("127.0.0.2", "127.0.0.3"), ("127.0.0.2", "localhost")])
def test_loopback_address_is_kept_when_controllers_share_a_host(hosts):
    assert recorded_address(hosts, "127.0.0.1") == "127.0.0.1"


def test_remote_and_forwarded_addresses_are_unchanged():
    assert recorded_address(SEPARATE_HOSTS, "192.0.2.9") == "192.0.2.9"
    assert recorded_address(SEPARATE_HOSTS, "127.0.0.1", is_local=False) == "127.0.0.1"


@pytest.mark.parametrize(
    ("allowed", "client", "is_accepted"),
    [("ctl2", "ctl2", True), ("localhost", "ctl2", True), ("ctl1", "ctl2", False), ("localhost", "192.0.2.9", False)],
)
def test_alloc_nodes_matches_controller_host_by_name_or_localhost(allowed, client, is_accepted, monkeypatch):
    def fail_lookup(address):
        raise socket.herror

    monkeypatch.setattr(socket, "gethostbyaddr", fail_lookup)
    monkeypatch.setattr(name_service, "_cache", {})
    state, _ = make_restricted_cluster({"allow_alloc_nodes": allowed})
    request_context = replace(
        make_request_context(ALICE, state=state), config=last_controller_config(("ctl1", "ctl2")), peer=(client, 4000)
    )
    record = make_job_description(partition="long", user_id=ALICE, group_id=ALICE)
    assert (
        isinstance(dispatch_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, request_context), Rejected)
        is not is_accepted
    )


@pytest.fixture
def blocked_dns(monkeypatch):
    """Block reverse DNS. Yield the lookups made and an event that lets them all resolve to login1."""
    lookups, release = [], threading.Event()

    def gethostbyaddr(address):
        lookups.append(address)
        release.wait(20)
        return "login1.example", [], [address]

    monkeypatch.setattr(socket, "gethostbyaddr", gethostbyaddr)
    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(name_service, "HOST_LOOKUP_TIMEOUT_S", 0.05)
    yield lookups, release
    release.set()


def submit_host_for(client, **restrictions):
    """Submit a job from the address `client` and return its recorded submit host."""
    state, _ = make_restricted_cluster(restrictions)
    record = make_job_description(partition="long", user_id=ALICE, group_id=ALICE)
    request_context = replace(make_request_context(ALICE, state=state), peer=(client, 4000))
    return dispatch_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, request_context).command.spec.submit_host


def test_blocked_dns_does_not_delay_submission(blocked_dns):
    lookups, release = blocked_dns
    assert [submit_host_for("192.0.2.31") for _ in range(3)] == ["192.0.2.31"] * 3
    release.set()
    wait_until(lambda: submit_host_for("192.0.2.31") == "login1")
    assert lookups.count("192.0.2.31") == 1


def test_alloc_nodes_check_waits_for_reverse_dns(blocked_dns):
    threading.Timer(0.2, blocked_dns[1].set).start()
    assert submit_host_for("192.0.2.32", allow_alloc_nodes="login1") == "login1"
