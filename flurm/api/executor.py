"""`concurrent.futures` on a cluster. `crew` has the jobs that work for it, `flurm.calls` what runs in them."""

from __future__ import annotations

import concurrent.futures
import itertools
import json
import os
import shlex
import sys
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any, ParamSpec, Protocol, TypeVar

import msgspec

from flurm.api.backlog import Call
from flurm.api.connecting import Connection, connected
from flurm.api.crew import Crew
from flurm.api.door import Door
from flurm.api.earlier import check_forgotten
from flurm.api.errors import asking
from flurm.api.handle import Job, submitted
from flurm.api.names import Named, several
from flurm.api.numbers import check_timeout, whole
from flurm.api.options import Value, check_env, described
from flurm.calls import pickling, worker
from flurm.client.nodes import load_nodes
from flurm.config import Config
from flurm.config.nearby import is_started
from protocol.constants import NO_VAL, NO_VAL16
from protocol.messages import JobDescription

__all__ = ["Executor", "abort_all"]

MOST_WORKERS = 64
"""Where nobody says how many."""
RETRIES = 2
_TOGETHER = ("ntasks", "nodes", "ntasks_per_node", "ntasks_per_gpu")
"""With one of these, workers are the tasks of one job."""
_state_dirs: weakref.WeakKeyDictionary[Crew, Path] = weakref.WeakKeyDictionary()
"""Of the cluster of each crew that this process has."""
os.register_at_fork(after_in_child=_state_dirs.clear)
_P = ParamSpec("_P")
_T = TypeVar("_T")


class AnyCluster(Protocol):
    """A `flurm.Cluster`, of which an executor needs to know only which one it is."""

    config: Path | None


class Executor(concurrent.futures.Executor):
    """A `concurrent.futures.Executor` that runs Python functions in worker processes on a cluster.

    The executor submits worker jobs while calls are queued, and each worker runs one call at a time. A worker job ends
    after 10 idle seconds, or when the calling program exits. Leaving a `with` block waits for all calls, except after
    Ctrl-C or asyncio cancellation, which cancel them.

    The executor replaces a worker job that ends early, for example at its time limit, and waits for one that is
    requeued or suspended. It does not replace a job that was cancelled or whose worker failed to start. If a worker job
    can never start within the limits of its partition or QOS, the executor warns through the `flurm` logger.

    If the cluster rejects a new worker job, the executor continues with its existing workers and retries every 10
    seconds. If it has no workers, the queued calls raise `Refused`. Existing workers also continue when the token in
    `SLURM_JWT` expires.

    Args:
        max_workers: The maximum number of worker jobs. The default is as many as fit on the cluster's CPUs, up to 64.
        retries: How many times to repeat a call whose worker dies. Use 0 for calls that must not run twice.
        python: The path of the Python interpreter on the nodes. The default is `sys.executable`.
        address: The host name or address at which workers reach this host. By default, they try this host's addresses
            and its name.
        env: Additional environment variables for the workers.
        after: One or more jobs that must succeed before the workers start.
        cluster: The `flurm.Cluster` to use instead of the default cluster.
        **options: Options of `flurm.submit` for each worker job, except `array` and `signal`. `time` limits the job,
            not a single call. With `ntasks` or `nodes`, the executor submits one job and runs a worker in each task.

    Raises:
        ValueError: An option is invalid, or `max_workers` is combined with `ntasks` or `nodes`.

    Example:
        with flurm.Executor(max_workers=4, cpus=2) as executor:
            assert executor.submit(pow, 2, 10).result() == 1024
    """

    def __init__(
        self,
        max_workers: int | None = None,
        *,
        retries: int | None = RETRIES,
        python: str | Path | None = None,
        address: str | None = None,
        env: Mapping[str, str] | None = None,
        after: Named | Iterable[Named] | None = None,
        cluster: AnyCluster | None = None,
        **options: Value,
    ) -> None:
        options = {name: value for name, value in options.items() if value is not None}
        is_one_job = any(name in options for name in _TOGETHER)
        max_workers = None if max_workers is None else whole("max_workers", max_workers, 1)
        retries = RETRIES if retries is None else whole("retries", retries, 0)
        _check(max_workers, cluster, options, is_one_job)
        check_env(env)
        self._pid = os.getpid()
        controller = connected(cluster.config if cluster else None)
        if "job_name" not in options:
            options.setdefault("name", "flurm-worker")
        interpreter = os.path.expanduser(python or sys.executable)  # noqa: PTH111 a Path has no ./
        script = _script(interpreter, controller.config, is_one_job, keeps_output="output" in options)
        earlier = [] if after is None else list(several(after))
        self._job = job = described(script, options, {**controller.variables, **(env or {})}, controller, earlier)
        job.array_inx, job.warn_signal, job.warn_time, job.warn_flags = None, 0, 0, 0  # SBATCH_* may have said so
        with asking(controller):
            nodes = load_nodes(controller)
            room = sum(node.cpus // (1 if job.cpus_per_task == NO_VAL16 else job.cpus_per_task) for node in nodes)
            most = 1 if is_one_job else max_workers or min(max(room, 1), MOST_WORKERS)
            self._crew = Crew(controller, lambda number: _hire(job, earlier, controller, door, number), most, retries)
            addresses = [node.node_addr or node.node_hostname or node.name or "" for node in nodes]
            self._door = door = Door(controller, addresses, address, self._crew.serve)
        self._max_workers = (max(job.num_tasks, 1) if job.num_tasks < NO_VAL else MOST_WORKERS) if is_one_job else most
        """Where dask looks how many calls to have made at a time."""
        held = weakref.ref(self)  # one that the program has dropped makes its calls, and then frees threads and port
        self._crew.start(is_held=lambda: held() is not None, at_end=door.close)
        _state_dirs[self._crew] = Path(controller.config.state_dir)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Wait for the calls, but not after Ctrl-C, of which asyncio makes a CancelledError."""
        try:
            if kind is None or issubclass(kind, Exception | SystemExit | GeneratorExit):
                self.shutdown()
        finally:
            self.abort()

    @property
    def jobs(self) -> list[Job]:
        """The executor's pending and running worker jobs. Their output contains anything that the calls print."""
        return self._crew.jobs

    def submit(self, fn: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs) -> Future[_T]:
        """Queue one function call. The function and arguments are pickled now, so pickling errors are raised here.

        Args:
            fn: The function to call.
            *args: The function's positional arguments.
            **kwargs: The function's keyword arguments.

        Returns:
            A `Future` for the result. It raises `WorkerLost` if no worker could finish the call.

        Raises:
            RuntimeError: The executor has shut down, has lost all its workers, or was inherited through a fork.
        """
        if os.getpid() != self._pid:
            raise RuntimeError("cannot use an executor after a fork; create a new executor in the child process")
        call = Call(fn if isinstance(fn, _Pickled) else _pickled(fn), pickling.dumps((args, kwargs)))
        self._crew.add(call)
        return call.future

    def map(
        self, fn: Callable[..., _T], *iterables: Iterable[Any], timeout: float | None = None, chunksize: int | None = 1
    ) -> Iterator[_T]:
        """Queue one function call for each input value.

        Args:
            fn: The function to call. It is sent to each worker only once.
            *iterables: One iterable of values for each argument of the function.
            timeout: The maximum number of seconds to wait for all results, or `None` for no limit.
            chunksize: The number of calls to send to a worker at a time.

        Returns:
            An iterator over the results in input order. It raises a call's exception on reaching that call, and
            `TimeoutError` if the timeout expires.
        """
        if not iterables:
            raise TypeError("map() requires at least one iterable of arguments")
        check_timeout(timeout)
        if (size := 1 if chunksize is None else whole("chunksize", chunksize, 1)) == 1:
            return super().map(_pickled(fn), *iterables, timeout=timeout)
        values = zip(*iterables, strict=False)
        chunks = iter(lambda: list(itertools.islice(values, size)), [])
        each = _pickled(lambda chunk: [fn(*args) for args in chunk])
        return itertools.chain.from_iterable(super().map(each, chunks, timeout=timeout))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop accepting calls, and end the worker jobs once the queued calls have finished.

        Args:
            wait: Whether to block until the calls have finished. It is ignored in a future's callback, and in a signal
                handler that interrupted `submit`, because waiting there would deadlock.
            cancel_futures: Whether to cancel the calls that have not started.
        """
        if os.getpid() != self._pid:
            return
        self._crew.end(wait=False)
        if cancel_futures:
            self._crew.backlog.cancel()
        self._crew.end(wait=wait)

    def abort(self) -> None:
        """Cancel all queued and running calls, and cancel the worker jobs."""
        if os.getpid() == self._pid:
            self._crew.abort()


def abort_all(state_dir: Path) -> None:
    """Abort the executors of a cluster that goes for good: they would wait for it, and this program for them."""
    for crew, its in _state_dirs.copy().items():
        if its == state_dir:
            crew.abort()


def _hire(job: JobDescription, after: list[Named], controller: Connection, door: Door, number: int) -> Job:
    check_forgotten(after, controller)
    told = {"hosts": door.hosts, "port": door.port, "secret": door.secret.hex(), "number": number}
    environment = [*job.environment, f"{worker.VARIABLE}={json.dumps(told)}"]
    return submitted(msgspec.structs.replace(job, environment=environment), controller)


class _Pickled(bytes):
    """Stands for a function in many calls."""


def _pickled(function: Callable[..., Any]) -> Any:
    if not callable(function):
        raise TypeError(f"{function!r} is not callable; use flurm.submit to run a command")
    return _Pickled(pickling.dumps(function))


def _check(max_workers: int | None, cluster: object, options: Mapping[str, Value], is_one_job: bool) -> None:
    if cluster is not None and not hasattr(cluster, "config"):
        raise TypeError(f"cluster={cluster!r}: expected a flurm.Cluster")
    if is_one_job and max_workers is not None:
        raise ValueError("max_workers cannot be combined with ntasks or nodes, which already set the number of workers")
    if "array" in options:
        raise ValueError("an executor does not accept the array option; set the number of workers with max_workers")
    if "signal" in options:
        raise ValueError("the signal option would end the workers of an executor; use flurm.submit for such a job")


def _script(python: str, config: Config, is_one_job: bool, *, keeps_output: bool) -> str:
    """Tasks are started by Slurm's srun where a site has it and a slurm.conf, else by FLURM's."""
    python = f"{shlex.quote(python)} -P -m"
    lines = ["#!/bin/sh", f"{python} {worker.__name__}", "status=$?"]
    if is_one_job:
        has_own_conf = config.slurm_conf is not None and not is_started(str(Path(config.slurm_conf).parent))
        lines[1:2] = [
            f'start() {{ {python} flurm.client.main srun "$@"; }}',
            *(['command -v srun >/dev/null && start() { srun "$@"; }'] if has_own_conf else []),
            "start --export=ALL --kill-on-bad-exit=0 --wait=0 --input=none"
            f" ${{SLURM_CPUS_PER_TASK:+--cpus-per-task=$SLURM_CPUS_PER_TASK}} {lines[1]}",
        ]
    if not keeps_output:
        lines.append('[ -s "slurm-$SLURM_JOB_ID.out" ] || rm -f "slurm-$SLURM_JOB_ID.out"')
    return "\n".join([*lines, "exit $status", ""])
