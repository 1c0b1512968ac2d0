"""Tests that flurmdbd delivers registry updates to a controller that responds slowly."""

from types import SimpleNamespace

from flurm.accounting.daemon import update_sender
from flurm.core.records.registry import INITIAL_REGISTRY, with_cluster
from flurm.net import rpc
from protocol.messages import ReturnCode


def test_update_eventually_reaches_slow_controller(monkeypatch):
    def call(*_, timeout_s, **__):
        if timeout_s < 8:
            raise rpc.UnreachableError("timed out")
        return rpc.RpcResponse(None, 0, ReturnCode())

    monkeypatch.setattr(rpc, "call", call)
    monkeypatch.setattr(update_sender, "build_registry_updates", lambda *_: ["news"])
    monkeypatch.setattr(update_sender, "background_thread", lambda *_: SimpleNamespace(start=lambda: None))
    sender, newest = update_sender.UpdateSender("test", INITIAL_REGISTRY, None), with_cluster(INITIAL_REGISTRY, "test")
    sender.push(newest)
    for _ in range(5):
        sender._run_attempt()
    assert sender._known is newest
