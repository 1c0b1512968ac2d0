"""The pool of connection handlers keeps growing while all of them are blocked."""

from types import SimpleNamespace

from flurm.controller.rpc.handler_pool import HandlerPool


def test_handler_counts_as_blocked_while_its_spare_is_being_started():
    pool, counts = HandlerPool(2, 8), []
    pool.add_blocked(SimpleNamespace(beside=lambda *_: counts.append(pool.blocked)))
    assert counts == [1]
