"""What asyncio's cancelling does to a request that is under way."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from flurm import aio
from flurm.api import cluster


@pytest.mark.parametrize("how", ["once", "twice", "by the end of the loop"])
def test_a_submission_that_is_cancelled_leaves_no_job_of_which_nobody_knows(monkeypatch, how):
    sent, answered, cancelled = threading.Event(), threading.Event(), threading.Event()

    def slowly(*_):
        sent.set()
        answered.wait()
        return SimpleNamespace(cancel=cancelled.set)

    async def give_up():
        task = asyncio.create_task(aio.submit("true"))
        await asyncio.to_thread(sent.wait)
        if how == "by the end of the loop":
            threading.Timer(0.05, answered.set).start()
            raise asyncio.CancelledError
        task.cancel()
        if how == "twice":
            await asyncio.sleep(0.01)
            task.cancel()
        answered.set()
        await task

    monkeypatch.setattr(cluster, "connected", lambda _: SimpleNamespace(variables={}))
    monkeypatch.setattr(cluster, "described", lambda *_: None)
    monkeypatch.setattr(cluster, "submitted", slowly)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(give_up())
    assert cancelled.is_set()
