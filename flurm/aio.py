"""The asyncio version of the `flurm` API.

The functions `submit`, `jobs`, `nodes`, `cancel` and `map` are coroutines that take the same arguments as those in
`flurm`. The function `job` is not a coroutine. Cancelling a `submit` call before it returns also cancels its job.

Each request to the cluster runs in a thread, but waiting for a job does not occupy a thread between requests.

Example:
    job = await flurm.aio.submit("python train.py", cpus=4)
    await job.wait()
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
    """The asyncio version of `flurm.Job`. Use `await job.info()` to read the state and exit code.

    Attributes:
        id: The job ID. For an array task, this is the ID of the array.
        task_id: The array index, or `None` if the handle does not refer to a single array task.
        blocking: The synchronous `flurm.Job` for the same job.
    """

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
        """Select one task of a job array.

        Args:
            task_id: The task's array index.

        Returns:
            A `Job` that refers to that task.
        """
        return Job(self.blocking.task(task_id))

    async def tasks(self) -> list[Job]:
        """List the tasks of a job array.

        Returns:
            One `Job` per task, in index order. For a job that is not an array, the list contains only that job.
        """
        return [Job(each) for each in await asyncio.to_thread(self.blocking.tasks)]

    async def wait(self, timeout: float | None = None, *, check: bool = False) -> int:
        """Wait until the job ends. Cancelling this coroutine does not cancel the job.

        Args:
            timeout: The maximum number of seconds to wait, or `None` for no limit.
            check: Whether to raise an exception if the job does not succeed.

        Returns:
            The job's exit code. For an array, this is the highest exit code of its tasks.

        Raises:
            TimeoutError: The timeout expired. The job is not cancelled.
            JobFailed: `check` is set and the exit code is not 0.
        """
        waiting = Waiting(self.blocking, timeout, check)
        while (exit_code := await asyncio.to_thread(waiting.look)) is None:
            await asyncio.sleep(waiting.pause_s())
        return exit_code

    async def follow(self, stream: Stream = "stdout") -> AsyncIterator[str]:
        """Stream the job's output until the job ends.

        Args:
            stream: `"stdout"` or `"stderr"`. Standard error is part of `"stdout"` unless the job has an `error` file.

        Yields:
            Each line of output, including its newline.

        Example:
            async for line in job.follow():
                print(line, end="")
        """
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
    """The asyncio version of `flurm.Cluster`.

    Args:
        config: The path of the cluster's flurm.toml or slurm.conf, or `None` for the default cluster.

    Attributes:
        blocking: The synchronous `flurm.Cluster` for the same cluster.
    """

    def __init__(self, config: str | os.PathLike[str] | None = None) -> None:
        self.blocking = api.Cluster(config)

    submit = _giving_a_job(api.Cluster.submit)
    jobs = _awaited(api.Cluster.jobs)
    nodes = _awaited(api.Cluster.nodes)
    cancel = _awaited(api.Cluster.cancel)

    def job(self, named: Named) -> Job:
        """Return a handle for an existing job, without checking that the job exists.

        Args:
            named: A job ID such as `12`, an array task such as `"12_3"`, a `Job` or a `JobInfo`.

        Returns:
            A `Job` that refers to that job.

        Raises:
            ValueError: The value is not a valid job ID.
        """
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
        """Call a function on the cluster for each input value, in parallel, and wait for the results.

        The arguments, result and exceptions are those of `flurm.map`. Cancelling this coroutine cancels the remote
        calls and their worker jobs.

        Example:
            assert await flurm.aio.map(abs, [-1, -2]) == [1, 2]
        """
        loop, thread = asyncio.get_running_loop(), pool("waits for flurm.aio.map results", 1)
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
