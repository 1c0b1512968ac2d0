"""Tests of asyncio cancellation while a request is in flight."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from flurm import aio
from flurm.api import cluster


@pytest.mark.parametrize("mode", ["once", "twice", "by the end of the loop"])
def test_cancelled_submission_leaves_no_orphan_job(monkeypatch, mode):
    sent, replied, cancelled = threading.Event(), threading.Event(), threading.Event()

    def slow_submit(*_):
        sent.set()
        replied.wait()
        return SimpleNamespace(cancel=cancelled.set)

    async def submit_and_cancel():
        task = asyncio.create_task(aio.submit("true"))
        await asyncio.to_thread(sent.wait)
        if mode == "by the end of the loop":
            threading.Timer(0.05, replied.set).start()
            raise asyncio.CancelledError
        task.cancel()
        if mode == "twice":
            await asyncio.sleep(0.01)
            task.cancel()
        replied.set()
        await task

    monkeypatch.setattr(cluster, "connected", lambda _: SimpleNamespace(variables={}))
    monkeypatch.setattr(cluster, "submit_or_snapshot", slow_submit)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(submit_and_cancel())
    assert cancelled.is_set()
