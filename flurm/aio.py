"""`flurm.submit` and its kin for asyncio: the same names and arguments, awaited.

    job = await flurm.aio.submit("python train.py", cpus=4)
    await job.wait()

A request takes a thread while it lasts; waiting for a job takes none.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import Future
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from flurm import api
from flurm.api.handle import Lines, Stream, Waiting
from flurm.api.names import Named
from flurm.client.following import pauses
from flurm.threads import pool

_P = ParamSpec("_P")
_T = TypeVar("_T")
_LINES_AT_ONCE = 10_000


def _awaited(method: Callable[Concatenate[Any, _P], _T]) -> Callable[Concatenate[Any, _P], Coroutine[Any, Any, _T]]:
    """The method of `self.blocking`, in a thread."""

    @wraps(method)
    async def call(self: Any, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return await asyncio.to_thread(method, self.blocking, *args, **kwargs)

    return call


def _giving_a_job(
    method: Callable[Concatenate[Any, _P], api.Job],
) -> Callable[Concatenate[Any, _P], Coroutine[Any, Any, Job]]:
    @wraps(method)
    async def call(self: Any, /, *args: _P.args, **kwargs: _P.kwargs) -> Job:
        made: Future[api.Job] = Future()
        try:
            await asyncio.to_thread(_fulfil, made, lambda: method(self.blocking, *args, **kwargs))
        except asyncio.CancelledError:
            if not made.cancel():  # the thread goes on, and nobody would learn of its job
                with contextlib.suppress(Exception):
                    await _come_what_may(lambda: made.result().cancel())
            raise
        return Job(made.result())

    return call


def _fulfil(future: Future[_T], work: Callable[[], _T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)


def _come_what_may(work: Callable[[], None]) -> Awaitable[None]:
    """In a thread, also where who waits is cancelled again. It is no task: `asyncio.run` ends by cancelling those."""
    return asyncio.shield(asyncio.get_running_loop().run_in_executor(None, work))


class Job:
    """As `flurm.Job`, which `blocking` is. To cancel who waits for it leaves the job alone."""

    def __init__(self, blocking: api.Job) -> None:
        self.blocking, self.id, self.task_id = blocking, blocking.id, blocking.task_id

    def __str__(self) -> str:
        return str(self.blocking)

    def __repr__(self) -> str:
        return repr(self.blocking)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Job) and self.blocking == other.blocking

    def __hash__(self) -> int:
        return hash(self.blocking)

    info = _awaited(api.Job.info)
    done = _awaited(api.Job.done)
    output = _awaited(api.Job.output)
    output_bytes = _awaited(api.Job.output_bytes)
    cancel = _awaited(api.Job.cancel)
    signal = _awaited(api.Job.signal)

    def task(self, task_id: int) -> Job:
        """One task of an array."""
        return Job(self.blocking.task(task_id))

    async def tasks(self) -> list[Job]:
        """The tasks of an array in their order; of another job, itself."""
        return [Job(each) for each in await asyncio.to_thread(self.blocking.tasks)]

    async def wait(self, timeout: float | None = None, *, check: bool = False) -> int:
        """As `flurm.Job.wait`."""
        waiting = Waiting(self.blocking, timeout, check)
        while (exit_code := await asyncio.to_thread(waiting.look)) is None:
            await asyncio.sleep(waiting.pause_s())
        return exit_code

    async def follow(self, stream: Stream = "stdout") -> AsyncIterator[str]:
        """As `flurm.Job.follow`, for `async for`."""
        lines = Lines(self.blocking, stream)
        for pause_s in pauses():
            news = lines.news()
            while some := await asyncio.to_thread(list, itertools.islice(news, _LINES_AT_ONCE)):
                for line in some:
                    yield line
            if lines.is_over:
                return
            await asyncio.sleep(pause_s)


class Cluster:
    """As `flurm.Cluster`, which `blocking` is."""

    def __init__(self, config: str | os.PathLike[str] | None = None) -> None:
        self.blocking = api.Cluster(config)

    submit = _giving_a_job(api.Cluster.submit)
    jobs = _awaited(api.Cluster.jobs)
    nodes = _awaited(api.Cluster.nodes)
    cancel = _awaited(api.Cluster.cancel)

    def job(self, named: Named) -> Job:
        """The job of this number, or the task `"12_3"`. The cluster is not asked yet."""
        return Job(self.blocking.job(named))

    async def map(
        self,
        function: Callable[..., _T],
        /,
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = 1,
        **options: Any,
    ) -> list[_T]:
        """As `flurm.map`. To cancel it cancels the calls and their jobs."""
        loop, thread = asyncio.get_running_loop(), pool("waits for a map", 1)
        making = thread.submit(api.Executor, cluster=self.blocking, **options)
        try:
            executor = await asyncio.shield(asyncio.wrap_future(making))
            results = await loop.run_in_executor(
                thread, lambda: list(executor.map(function, *iterables, timeout=timeout, chunksize=chunksize))
            )
            await loop.run_in_executor(thread, executor.shutdown)
        except BaseException:
            await _come_what_may(lambda: _abort(making))
            raise
        finally:
            thread.shutdown(wait=False)
        return results


def _abort(making: Future[api.Executor]) -> None:
    if making.exception() is None:
        making.result().abort()


_NEAREST = Cluster()
submit = _NEAREST.submit
job = _NEAREST.job
jobs = _NEAREST.jobs
nodes = _NEAREST.nodes
cancel = _NEAREST.cancel
map = _NEAREST.map
__all__ = [name for name in api.__all__ if name in globals()]
