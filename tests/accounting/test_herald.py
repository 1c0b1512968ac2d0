"""flurmdbd tells a controller of changes, also one that is slow to answer."""

from types import SimpleNamespace

from actors.accounting import herald
from flurm.core.records.registry import FIRST, with_site
from flurm.net import rpc
from protocol.messages import ReturnCode


def test_a_controller_that_takes_eight_seconds_to_answer_is_told_in_the_end(monkeypatch):
    def call(*_, timeout_s, **__):
        if timeout_s < 8:
            raise rpc.Unreachable("timed out")
        return rpc.Answer(None, 0, ReturnCode())

    monkeypatch.setattr(rpc, "call", call)
    monkeypatch.setattr(herald, "updates", lambda *_: ["news"])
    monkeypatch.setattr(herald, "helper", lambda *_: SimpleNamespace(start=lambda: None))
    told, newest = herald.Herald("test", FIRST, None), with_site(FIRST, "test")
    told.tell(newest)
    for _ in range(5):
        told._go()
    assert told._known is newest
