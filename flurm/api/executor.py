"""A `concurrent.futures` executor for clusters.

`worker_pool` manages its worker jobs, and `flurm.calls` is the code that runs in them.
"""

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
from typing import Any, Protocol

import msgspec

from flurm.api.call_queue import RemoteCall
from flurm.api.connecting import Connection, connected
from flurm.api.dependencies import check_purged_dependencies
from flurm.api.errors import Error, translate_errors
from flurm.api.handle import Job, submit_description
from flurm.api.job_description import build_job_description
from flurm.api.job_refs import JobRef, as_iterable
from flurm.api.options import OptionValue, check_env
from flurm.api.validation import check_timeout, require_int
from flurm.api.worker_listener import WorkerListener
from flurm.api.worker_pool import WorkerPool
from flurm.calls import pickling, worker
from flurm.client import work_directory
from flurm.client.nodes import load_nodes
from flurm.config import Config
from flurm.config.discovery import is_started
from protocol.constants import NO_VAL, NO_VAL16
from protocol.messages import JobDescription

__all__ = ["Executor", "abort_all"]

DEFAULT_MAX_WORKERS = 64
"""The upper limit if `max_workers` is not given."""
RETRIES = 2
_SINGLE_JOB_OPTIONS = ("ntasks", "nodes", "ntasks_per_node", "ntasks_per_gpu")
"""With any of these options, the workers are the tasks of a single job."""
_state_dirs: weakref.WeakKeyDictionary[WorkerPool, Path] = weakref.WeakKeyDictionary()
"""The state directory of the cluster of each worker pool in this process."""
os.register_at_fork(after_in_child=_state_dirs.clear)


class AnyCluster(Protocol):
    """The part of `flurm.Cluster` that an executor needs: its configuration path."""

    config: Path | None


class Executor(concurrent.futures.Executor):
    """A `concurrent.futures.Executor` that runs Python functions in worker processes on a cluster.

    The executor submits worker jobs while calls are queued, and each worker runs one call at a time. A worker job ends
    after 10 idle seconds, or when the calling program exits. Leaving a `with` block waits for all calls, except after
    Ctrl-C or asyncio cancellation, which cancel them.

    The executor replaces a worker job that ends early, for example at its time limit, or is stuck on a lost node. It
    waits for one that is requeued or suspended. It does not replace a job that was cancelled or whose worker failed to
    start. If a worker job can never start within the limits of its partition or QOS, the executor warns through the
    `flurm` logger.

    If the cluster rejects a new worker job, the executor continues with its existing workers and retries every 10
    seconds. If it has no workers, the queued calls raise `Refused`. Existing workers also continue when the token in
    `SLURM_JWT` expires.

    Args:
        max_workers: The maximum number of worker jobs. The default is as many as fit on the cluster's CPUs, up to 64.
        retries: How many times to repeat a call whose worker dies. Use 0 for calls that must not run twice.
            This is not the job option `--retries`.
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
        after: JobRef | Iterable[JobRef] | None = None,
        cluster: AnyCluster | None = None,
        **options: OptionValue,
    ) -> None:
        """Validate the options, query the cluster's nodes, and start listening for worker connections.

        Worker jobs are submitted only once calls are queued, with `env`, `after` and `options` as for `flurm.submit`.
        `retries` is how often a call is repeated if its worker dies. `python` is the interpreter on the nodes, and
        `address` is where workers reach this host.
        """
        options = {name: value for name, value in options.items() if value is not None}
        is_one_job = any(name in options for name in _SINGLE_JOB_OPTIONS)
        max_workers = None if max_workers is None else require_int("max_workers", max_workers, 1)
        retries = RETRIES if retries is None else require_int("retries", retries, 0)
        _validate_arguments(max_workers, cluster, options, is_one_job)
        check_env(env)
        self._pid = os.getpid()
        controller = connected(cluster.config if cluster else None)
        if controller.is_remote_login:
            raise Error("workers must connect back to this process, so `Executor` and `map` need a host of the cluster")
        if "job_name" not in options:
            options.setdefault("name", "flurm-worker")
        if python is None and "requirements" not in options:  # This process's interpreter has its own packages.
            options.setdefault("venv", False)
        interpreter = os.path.expanduser(python or sys.executable)  # noqa: PTH111  # Path would drop a leading ./
        script = _worker_script(interpreter, controller.config, is_one_job, keeps_output="output" in options)
        dependencies = [] if after is None else list(as_iterable(after))
        self._job = job = build_job_description(
            script, options, {**controller.variables, **(env or {})}, controller, dependencies
        )
        work_directory.allow_anywhere(job, controller)  # Calls and results travel over the network.
        job.array_inx, job.warn_signal, job.warn_time, job.warn_flags = None, 0, 0, 0  # Ignore SBATCH_* values.
        with translate_errors(controller):
            nodes = load_nodes(controller)
            default_workers = _default_worker_count(job, [node.cpus for node in nodes])
            max_jobs = 1 if is_one_job else max_workers or default_workers
            self._pool = WorkerPool(
                controller,
                lambda number: _submit_worker_job(job, dependencies, controller, listener, number),
                max_jobs,
                retries,
            )
            addresses = [node.node_addr or node.node_hostname or node.name or "" for node in nodes]
            self._listener = listener = WorkerListener(controller, addresses, address, self._pool.serve)
        self._max_workers = (
            (max(job.num_tasks, 1) if job.num_tasks < NO_VAL else DEFAULT_MAX_WORKERS) if is_one_job else max_jobs
        )
        """Dask reads this attribute to decide how many calls to run at once."""
        self_ref = weakref.ref(self)  # A dropped executor finishes its calls, then frees its threads and port.
        self._pool.start(is_referenced=lambda: self_ref() is not None, on_exit=listener.close)
        _state_dirs[self._pool] = Path(controller.config.state_dir)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Wait for the calls, or cancel them after Ctrl-C, which asyncio turns into CancelledError."""
        try:
            if kind is None or issubclass(kind, Exception | SystemExit | GeneratorExit):
                self.shutdown()
        finally:
            self.abort()

    @property
    def jobs(self) -> list[Job]:
        """The executor's pending and running worker jobs. Their output contains anything that the calls print."""
        return self._pool.jobs

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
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
        call = RemoteCall(
            fn if isinstance(fn, _PickledFunction) else _pickle_function(fn), pickling.dumps((args, kwargs))
        )
        self._pool.add(call)
        return call.future

    def map[T](
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Queue one function call for each input value.

        Args:
            fn: The function to call. It is sent to each worker only once.
            *iterables: One iterable of values for each argument of the function.
            timeout: The maximum number of seconds to wait for all results, or `None` for no limit.
            chunksize: The number of calls to send to a worker at a time.
            buffersize: The number of chunks to queue ahead of the results that have been read, or `None` for all.

        Returns:
            An iterator over the results in input order. It raises a call's exception on reaching that call, and
            `TimeoutError` if the timeout expires.
        """
        if not iterables:
            raise TypeError("map() requires at least one iterable of arguments")
        check_timeout(timeout)
        if (size := 1 if chunksize is None else require_int("chunksize", chunksize, 1)) == 1:
            return super().map(_pickle_function(fn), *iterables, timeout=timeout, buffersize=buffersize)
        chunks = itertools.batched(zip(*iterables, strict=False), size, strict=False)
        run_chunk = _pickle_function(lambda chunk: [fn(*args) for args in chunk])
        return itertools.chain.from_iterable(super().map(run_chunk, chunks, timeout=timeout, buffersize=buffersize))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop accepting calls, and end the worker jobs once the queued calls have finished.

        Args:
            wait: Whether to block until the calls have finished. It is ignored in a future's callback, and in a signal
                handler that interrupted `submit`, because waiting there would deadlock.
            cancel_futures: Whether to cancel the calls that have not started.
        """
        if os.getpid() != self._pid:
            return
        self._pool.shutdown(wait=False)
        if cancel_futures:
            self._pool.queue.cancel()
        self._pool.shutdown(wait=wait)

    def abort(self) -> None:
        """Cancel all queued and running calls, and cancel the worker jobs."""
        if os.getpid() == self._pid:
            self._pool.abort()


def abort_all(state_dir: Path) -> None:
    """Abort the executors of a cluster that is being removed, as they would block the program's exit."""
    for pool, pool_state_dir in _state_dirs.copy().items():
        if pool_state_dir == state_dir:
            pool.abort()


def _submit_worker_job(
    job: JobDescription, after: list[JobRef], controller: Connection, listener: WorkerListener, number: int
) -> Job:
    """Submit one executor worker job, with the listener's address and secret in its environment.

    Its workers identify themselves by `number`. Raises JobFailed if a purged job in `after` is known to have failed.
    """
    check_purged_dependencies(after, controller)
    settings = {"hosts": listener.hosts, "port": listener.port, "secret": listener.secret.hex(), "number": number}
    settings["pin"] = listener.pin
    environment = [*job.environment, f"{worker.SETTINGS_VARIABLE}={json.dumps(settings)}"]
    return submit_description(msgspec.structs.replace(job, environment=environment), controller)


class _PickledFunction(bytes):
    """A function that is pickled once and shared by many calls."""


def _pickle_function(function: Callable[..., Any]) -> Any:
    """Pickle a function once for reuse by many remote calls; raise TypeError if it is not callable."""
    if not callable(function):
        raise TypeError(f"{function!r} is not callable; use flurm.submit to run a command")
    return _PickledFunction(pickling.dumps(function))


def _default_worker_count(job: JobDescription, node_cpus: list[int]) -> int:
    """Return how many worker jobs fit on the nodes' CPUs, between 1 and DEFAULT_MAX_WORKERS."""
    cpus_per_worker = 1 if job.cpus_per_task == NO_VAL16 else job.cpus_per_task
    return min(max(sum(cpus // cpus_per_worker for cpus in node_cpus), 1), DEFAULT_MAX_WORKERS)


def _validate_arguments(
    max_workers: int | None, cluster: object, options: Mapping[str, OptionValue], is_one_job: bool
) -> None:
    """Raise TypeError or ValueError for invalid or conflicting arguments of `flurm.Executor`.

    `is_one_job` means that an option such as `ntasks` makes the workers the tasks of a single job.
    """
    if cluster is not None and not hasattr(cluster, "config"):
        raise TypeError(f"cluster={cluster!r}: expected a flurm.Cluster")
    if is_one_job and max_workers is not None:
        raise ValueError("max_workers cannot be combined with ntasks or nodes, which already set the number of workers")
    if "array" in options:
        raise ValueError("an executor does not accept the array option; set the number of workers with max_workers")
    if "signal" in options:
        raise ValueError("the signal option would end the workers of an executor; use flurm.submit for such a job")


def _worker_script(python: str, config: Config, is_one_job: bool, *, keeps_output: bool) -> str:
    """Return the batch script of an executor's worker job.

    With `is_one_job`, each task of the job runs a worker, through Slurm's srun if the site has it and its own
    slurm.conf, and otherwise FLURM's. Unless `keeps_output` is set, an empty default output file is deleted.
    """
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
    # Override partition defaults: the executor replaces failed workers itself, and workers write no output.
    lines.insert(1, "#FLURM --retries=0 --stall-timeout=0")
    if not keeps_output:
        lines.append('[ -s "slurm-$SLURM_JOB_ID.out" ] || rm -f "slurm-$SLURM_JOB_ID.out"')
    return "\n".join([*lines, "exit $status", ""])
