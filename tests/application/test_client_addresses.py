"""A client on a controller's own host comes over the loopback, which is another host to every other controller."""

import socket
import threading
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from actors.net.forwarding import Forwarded
from actors.net.serving import Service
from flurm.bridge import users
from flurm.config import Config
from flurm.config.records import ControllerAddress
from flurm.core.effects import Rejected
from flurm.net import rpc
from protocol.auth import Authority, MungeKey, Signer
from protocol.constants import MessageType
from protocol.versions import NEWEST
from tests.application.controllers import until
from tests.application.three import KEY
from tests.bridge.sent import ALICE, ask, context, description
from tests.bridge.test_admission import with_closed
from tests.surroundings import surroundings

APART = ("192.0.2.1", "192.0.2.2")


def second_of(hosts):
    every = tuple(ControllerAddress(host, 6817 + at, f"c{at + 1}") for at, host in enumerate(hosts))
    return Config(controllers=every, controller_name=every[-1].name, slurmctld_port=every[-1].port)


def taken_for(hosts, client, **forwarded):
    signer, decoder = Signer(MungeKey(KEY), ALICE, ALICE), SimpleNamespace(decode=lambda *_: None)
    service = Service(surroundings({"decoder": decoder}, authority=Authority(signer), config=second_of(hosts)))
    data, peer = rpc.make_request(MessageType.REQUEST_PING, None, NEWEST, signer, time.time())[4:], (client, 4000)
    return service.open(data, peer, Forwarded("1", data, 0, 0, peer, **forwarded) if forwarded else None).peer[0]


@pytest.mark.parametrize("hosts", [APART, ("ctl1", "ctl2")])
@pytest.mark.parametrize("client", ["127.0.0.1", "127.0.1.1", "::1", "::ffff:127.0.0.1"])
def test_who_comes_over_the_loopback_is_called_back_at_the_host_of_that_controller(hosts, client):
    assert taken_for(hosts, client) == taken_for(hosts, client, began_here=True) == hosts[1]


@pytest.mark.parametrize("hosts", [("ctl",), ("ctl", "ctl"), ("127.0.0.2", "127.0.0.3"), ("127.0.0.2", "localhost")])
def test_controllers_of_one_host_share_its_loopback(hosts):
    assert taken_for(hosts, "127.0.0.1") == "127.0.0.1"


def test_other_addresses_stay_and_so_does_what_another_controller_says():
    assert taken_for(APART, "192.0.2.9") == "192.0.2.9"
    assert taken_for(APART, "127.0.0.1", began_here=False) == "127.0.0.1"


@pytest.mark.parametrize(
    ("allowed", "client", "is_taken"),
    [("ctl2", "ctl2", True), ("localhost", "ctl2", True), ("ctl1", "ctl2", False), ("localhost", "192.0.2.9", False)],
)
def test_alloc_nodes_knows_the_host_of_a_controller_by_name_and_as_localhost(allowed, client, is_taken, monkeypatch):
    def unknown(address):
        raise socket.herror

    monkeypatch.setattr(socket, "gethostbyaddr", unknown)
    monkeypatch.setattr(users, "_kept", {})
    state, _ = with_closed({"allow_alloc_nodes": allowed})
    asking = replace(context(ALICE, state=state), config=second_of(("ctl1", "ctl2")), peer=(client, 4000))
    record = description(partition="long", user_id=ALICE, group_id=ALICE)
    assert isinstance(ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, asking), Rejected) is not is_taken


@pytest.fixture
def silent_name_service(monkeypatch):
    """What it was asked, and the event that makes it answer: every host is login1."""
    asked, answers = [], threading.Event()

    def name_of(address):
        asked.append(address)
        answers.wait(20)
        return "login1.example", [], [address]

    monkeypatch.setattr(socket, "gethostbyaddr", name_of)
    monkeypatch.setattr(users, "_kept", {})
    monkeypatch.setattr(users, "SOON_S", 0.05)
    yield asked, answers
    answers.set()


def submitted_from(client, **closed):
    state, _ = with_closed(closed)
    record = description(partition="long", user_id=ALICE, group_id=ALICE)
    asking = replace(context(ALICE, state=state), peer=(client, 4000))
    return ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, asking).command.spec.submit_host


def test_a_silent_name_service_keeps_no_submission_waiting(silent_name_service):
    asked, answers = silent_name_service
    assert [submitted_from("192.0.2.31") for _ in range(3)] == ["192.0.2.31"] * 3
    answers.set()
    until(lambda: submitted_from("192.0.2.31") == "login1")
    assert asked.count("192.0.2.31") == 1


def test_alloc_nodes_waits_for_the_name_that_it_decides_by(silent_name_service):
    threading.Timer(0.2, silent_name_service[1].set).start()
    assert submitted_from("192.0.2.32", allow_alloc_nodes="login1") == "login1"
