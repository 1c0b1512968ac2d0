"""Tests of a sibling with a slow job_submit script: all messages arrive, and none is acknowledged unprocessed."""

import contextlib
from types import SimpleNamespace

import pytest

from actors.federation import inbound, outbound
from actors.federation.manager import NotCommittedError
from flurm.bridge.federation.sibling_status import SiblingStatus
from flurm.config import Config
from flurm.controller.failure_tracker import FailureTracker
from flurm.core.federation import outbox
from flurm.net.rpc import UnreachableError
from flurm.otp import Overloaded
from protocol import messages as wire
from tests.support.federation.harness import FederationHarness


def make_standalone_actor(cls, **env):
    """Create an actor of the given class outside any supervision tree."""
    system = SimpleNamespace(env=SimpleNamespace(config=Config(), failures=FailureTracker(lambda: 0.0), **env))
    return type("Alone", (cls,), {"system": system})()


@pytest.fixture
def fed():
    instance = FederationHarness()
    instance.deliver_all()
    return instance


def test_messages_are_delivered_although_full_batch_times_out(fed, monkeypatch):
    a, b = fed.a, fed.b
    for _ in range(30):
        a.submit()
    clock, contacts = SimpleNamespace(now_s=0.0), {b.number: SiblingStatus()}

    def slow_request(_number, messages):
        clock.now_s += min(len(messages.list), 10)
        if len(messages.list) > 10:
            raise UnreachableError("timed out")
        return wire.BufList([])

    process, state = (
        make_standalone_actor(outbound.OutboundSibling, published=SimpleNamespace(contacts=contacts)),
        outbound.State(b.number, "b"),
    )
    process.monotonic_s = process.now_s = lambda: clock.now_s
    process._context = lambda _: a.context(fed.version)
    monkeypatch.setattr(outbound, "confirm_leadership", lambda _: None)
    monkeypatch.setattr(outbound, "commit", lambda _, command: a.do(command))
    assert len(outbox.peek_messages(a.cluster, b.number, 100)) == 30
    for _ in range(20):
        with contextlib.suppress(UnreachableError):
            process._deliver(SimpleNamespace(ask=slow_request, version=fed.version), state)
    assert not outbox.peek_messages(a.cluster, b.number)


def test_job_is_not_acknowledged_when_submit_plugin_is_overloaded(fed):
    a, b = fed.a, fed.b
    a.submit()
    messages = wire.BufList([packed for _, _, packed in fed.encode_pending(a, b).items])

    def raise_overloaded(*_):
        raise Overloaded("job submit plugins", 24)

    b.config = Config(job_submit_plugins=("lua",))
    service = SimpleNamespace(
        make_context=lambda *_: b.context(fed.version), submit_plugins=SimpleNamespace(run=raise_overloaded)
    )
    process = make_standalone_actor(inbound.InboundSibling, service=service)
    connection = SimpleNamespace(server=SimpleNamespace(version=fed.version), identity=None, peer=None)
    for _ in range(2):
        with pytest.raises(NotCommittedError):
            list(process._batches(messages, connection))
