"""The asyncio version of the `flurm` API.

The functions `submit`, `sweep`, `jobs`, `nodes`, `cancel`, `drain` and `map` are coroutines with the same arguments as
those in `flurm`, but `job` is not. Cancelling a `submit` call before it returns also cancels its job.

Each request to the cluster runs in a thread, but waiting for a job does not occupy a thread between requests.

Example:
    job = await flurm.aio.submit("python train.py", cpus=4)
    await job.wait()
"""

import asyncio
import contextlib
import itertools
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import Future
from functools import wraps
from typing import Any, Concatenate

from flurm import api
from flurm.api.handle import JobWaiter, OutputFollower, Stream
from flurm.api.job_refs import JobRef
from flurm.client.job_monitor import poll_delays
from flurm.util.threads import create_thread_pool

_LINE_BATCH_SIZE = 10_000


def _async_method[**P, T](
    method: Callable[Concatenate[Any, P], T],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Wrap a synchronous API method as a coroutine method that runs it on `self.blocking` in a thread."""

    @wraps(method)
    async def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Run the synchronous method in a thread, on the object in `self.blocking`, and return its result."""
        return await asyncio.to_thread(method, self.blocking, *args, **kwargs)

    return call


def _async_submit[**P](
    method: Callable[Concatenate[Any, P], api.Job],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, Job]]:
    """Wrap a blocking submit method as a coroutine whose cancellation also cancels the job."""

    @wraps(method)
    async def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Job:
        """Submit a job from a thread and return its asyncio handle; if cancelled, cancel the job too."""
        future: Future[api.Job] = Future()
        try:
            await asyncio.to_thread(_run_into_future, future, lambda: method(self.blocking, *args, **kwargs))
        except asyncio.CancelledError:
            if not future.cancel():  # The submission is already running, and its job would be orphaned.
                with contextlib.suppress(Exception):
                    await _run_shielded(lambda: future.result().cancel())
            raise
        return Job(future.result())

    return call


def _run_into_future[T](future: Future[T], work: Callable[[], T]) -> None:
    """Run `work` and store its result or exception in `future`, unless that has been cancelled."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)


def _run_shielded(work: Callable[[], None]) -> Awaitable[None]:
    """Run `work` in a thread, even if the awaiting coroutine is cancelled again.

    This does not create a task, because `asyncio.run` cancels all tasks when it ends.
    """
    return asyncio.shield(asyncio.get_running_loop().run_in_executor(None, work))


class Job:
    """The asyncio version of `flurm.Job`. Use `await job.info()` to read the state and exit code.

    Attributes:
        id: The job ID. For an array task, this is the ID of the array.
        task_id: The array index, or `None` if the handle does not refer to a single array task.
        blocking: The synchronous `flurm.Job` for the same job.
    """

    def __init__(self, blocking: api.Job) -> None:
        """Wrap a synchronous `flurm.Job` for use with asyncio, without contacting the cluster."""
        self.blocking, self.id, self.task_id = blocking, blocking.id, blocking.task_id

    def __str__(self) -> str:
        return str(self.blocking)

    def __repr__(self) -> str:
        return repr(self.blocking)

    def __eq__(self, other: object) -> bool:
        """Return whether `other` is an asyncio handle for the same job or array task."""
        return isinstance(other, Job) and self.blocking == other.blocking

    def __hash__(self) -> int:
        return hash(self.blocking)

    info = _async_method(api.Job.info)
    done = _async_method(api.Job.done)
    history = _async_method(api.Job.history)
    output = _async_method(api.Job.output)
    output_bytes = _async_method(api.Job.output_bytes)
    cancel = _async_method(api.Job.cancel)
    signal = _async_method(api.Job.signal)
    pause = _async_method(api.Job.pause)
    ls = _async_method(api.Job.ls)
    results = _async_method(api.Job.results)

    @wraps(api.Job.continue_)
    async def continue_(self, /, *args: Any, **kwargs: Any) -> Job:
        """Continue the job in a thread, and return the asyncio handle of the job that runs."""
        return Job(await asyncio.to_thread(self.blocking.continue_, *args, **kwargs))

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
        return [Job(task) for task in await asyncio.to_thread(self.blocking.tasks)]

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
        waiter = JobWaiter(self.blocking, timeout, check)
        while (exit_code := await asyncio.to_thread(waiter.poll)) is None:
            await asyncio.sleep(waiter.next_delay_s())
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
        reader = OutputFollower(self.blocking, stream)
        for pause_s in poll_delays():
            new_lines = reader.read_lines()
            while batch := await asyncio.to_thread(list, itertools.islice(new_lines, _LINE_BATCH_SIZE)):
                for line in batch:
                    yield line
            if reader.is_finished:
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
        """Refer to the cluster whose flurm.toml or slurm.conf is at `config`, or to the default cluster."""
        self.blocking = api.Cluster(config)

    submit = _async_submit(api.Cluster.submit)
    sweep = _async_submit(api.Cluster.sweep)
    jobs = _async_method(api.Cluster.jobs)
    nodes = _async_method(api.Cluster.nodes)
    cancel = _async_method(api.Cluster.cancel)
    resume = _async_method(api.Cluster.resume)

    @wraps(api.Cluster.drain)
    async def drain(self, /, *args: Any, **kwargs: Any) -> list[Job]:
        """Drain nodes in a thread, and return the asyncio handles of their jobs."""
        return [Job(job) for job in await asyncio.to_thread(self.blocking.drain, *args, **kwargs)]

    def job(self, named: JobRef) -> Job:
        """Return a handle for an existing job. Only a name is looked up, so an ID is not checked.

        Args:
            named: A job ID such as `12`, an array task such as `"12_3"`, a `Job`, a `JobInfo` or a name. The lookup of
                a name blocks, so use `await asyncio.to_thread(flurm.aio.job, name)` in a busy event loop.

        Returns:
            A `Job` that refers to that job.

        Raises:
            ValueError: The value is neither a job ID nor the name of one of your jobs.
        """
        return Job(self.blocking.job(named))

    async def map[T](
        self,
        function: Callable[..., T],
        /,
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = 1,
        **options: Any,
    ) -> list[T]:
        """Call a function on the cluster for each input value, in parallel, and wait for the results.

        The arguments, result and exceptions are those of `flurm.map`. Cancelling this coroutine cancels the remote
        calls and their worker jobs.

        Example:
            assert await flurm.aio.map(abs, [-1, -2]) == [1, 2]
        """
        loop, thread = asyncio.get_running_loop(), create_thread_pool("waits for flurm.aio.map results", 1)
        executor_future = thread.submit(api.Executor, cluster=self.blocking, **options)
        try:
            executor = await asyncio.shield(asyncio.wrap_future(executor_future))
            results = await loop.run_in_executor(
                thread, lambda: list(executor.map(function, *iterables, timeout=timeout, chunksize=chunksize))
            )
            await loop.run_in_executor(thread, executor.shutdown)
        except BaseException:
            await _run_shielded(lambda: _abort_executor(executor_future))
            raise
        finally:
            thread.shutdown(wait=False)
        return results


def _abort_executor(executor_future: Future[api.Executor]) -> None:
    """Wait for an executor to be created, and abort it if that succeeded."""
    if executor_future.exception() is None:
        executor_future.result().abort()


_DEFAULT_CLUSTER = Cluster()
submit = _DEFAULT_CLUSTER.submit
sweep = _DEFAULT_CLUSTER.sweep
job = _DEFAULT_CLUSTER.job
jobs = _DEFAULT_CLUSTER.jobs
nodes = _DEFAULT_CLUSTER.nodes
cancel = _DEFAULT_CLUSTER.cancel
drain = _DEFAULT_CLUSTER.drain
resume = _DEFAULT_CLUSTER.resume
map = _DEFAULT_CLUSTER.map
__all__ = [name for name in api.__all__ if name in globals()]
