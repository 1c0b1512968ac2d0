"""The `Cluster` class. `flurm.submit` and the other top-level functions are methods of the default cluster."""

import os
import pwd
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from flurm.api.connecting import connected
from flurm.api.errors import Error, Unreachable, translate_errors
from flurm.api.executor import Executor
from flurm.api.handle import Job, submit_description, submit_or_snapshot
from flurm.api.job_description import build_job_description
from flurm.api.job_refs import JobRef, as_iterable, parse_job_ref
from flurm.api.options import Command, OptionValue, check_env, parse_sweep
from flurm.api.records import JobInfo, NodeInfo, job_infos, node_info
from flurm.api.validation import require_int
from flurm.client import job_monitor, jobs, named_jobs, pauses, submit_retry
from flurm.client.connection import ControllerClient
from flurm.client.job_stream import checked
from flurm.client.login_selection import selected_login
from flurm.client.nodes import load_nodes
from flurm.net.rpc import lazy_job_listings
from flurm.slurm import state_names
from protocol import messages as wire
from protocol import state_filters
from protocol.constants import ShowFlag
from protocol.pauses import Drain

__all__ = ["Cluster"]


class Cluster:
    """A thread-safe client for one FLURM or Slurm cluster.

    The methods `submit`, `sweep`, `job`, `jobs`, `nodes`, `cancel`, `drain`, `resume` and `map` work like the
    `flurm` functions of the same names.

    Args:
        config: The path of the cluster's flurm.toml or slurm.conf. By default, each call uses the cluster that
            `flurm squeue` would contact at that time.

    Example:
        cluster = flurm.Cluster("/etc/slurm/slurm.conf")
        cluster.submit("hostname").wait()
    """

    def __init__(self, config: str | os.PathLike[str] | None = None) -> None:
        """Refer to the cluster whose flurm.toml or slurm.conf is at `config`, or to the default cluster.

        The file is not read and the cluster is not contacted until the first request.
        """
        self.config = None if config is None else Path(config).expanduser().absolute()

    def __repr__(self) -> str:
        return f"Cluster({'' if self.config is None else repr(str(self.config))})"

    def submit(
        self,
        /,
        command: Command,
        *,
        cpus: int | None = None,
        mem: int | str | None = None,
        gpus: float | str | None = None,
        name: str | None = None,
        env: Mapping[str, str] | None = None,
        after: JobRef | Iterable[JobRef] | None = None,
        **options: OptionValue,
    ) -> Job:
        """Submit a batch job and return without waiting for it to start.

        Keyword arguments override `SBATCH_*` environment variables, which override the script's `#SBATCH` lines
        (unless the script uses a different memory option). An argument of `None` is ignored. Messages from the
        cluster's job submit plugins go to the `flurm` logger.

        Args:
            command: A command line for `/bin/sh`, a list of a program and its arguments, or a batch script. Pass a
                script as a `Path`, or as a string that starts with `#!`.
            cpus: The number of CPUs per task.
            mem: The memory per node, as a number of MiB or a string such as `"8G"`. `mem_mb` is an alias.
            gpus: The number of GPUs, a part of one such as `0.25`, or a type and number such as `"a100:2"`.
            name: The job name.
            env: Environment variables to add to those of the calling process. If the caller is itself a job, the
                variables that describe its size, such as `SLURM_NTASKS`, are not inherited. After `flurm login URL`,
                they are added to your login environment on the node instead.
            after: One or more jobs of this cluster that must succeed before the new job starts. The new job is
                cancelled if one of them fails. An unknown job is ignored with a warning.
            **options: Long options of `sbatch`, with `_` in place of `-`, such as `partition="long"`, `hold=True` or
                `array=range(10)`. An integer `time` is in minutes. `time`, `begin` and `deadline` accept a
                `timedelta`, and the last two also accept a `datetime`. A leading `~` in a path is expanded. The fault
                tolerance options are accepted too, such as `retries=3`, `fence=True` or `stall_timeout="10m"`,
                and so is `preemptible=True`. `notify=True` reports on the job to your notification destinations, and
                `notify="slack"` to one. `sync=True` runs the job in a snapshot of the current directory, and
                `sync=path` in one of another directory. The job gets the Python environment of the snapshot's
                `uv.lock`, or that of `requirements=path`, unless `venv=False`. `extra="gpu"`, `group=["train"]`,
                `all_extras=True` and `dev=False` select the lock's packages as in uv.
                `data="corpus"` shows a data set in the job's directory, and `from_=f"{job}:tokens"` copies another
                job's files there. Both also take a list, and `now=True` takes the files of a job that failed.

        Returns:
            The submitted `Job`.

        Raises:
            TypeError: An option is unknown or has the wrong type.
            ValueError: An option or the script is invalid.
            OSError: The script file cannot be read.
            Refused: The cluster rejected the job.
            JobFailed: A job in `after` failed more than `MinJobAge` ago.

        Example:
            train = flurm.submit(["python", "train.py"], gpus=1, time="2h")
            flurm.submit("python report.py", after=train)
        """
        check_env(env)
        controller = connected(self.config)
        options |= {"cpus": cpus, "mem": mem, "gpus": gpus, "name": name}
        variables = {**controller.variables, **(env or {})}
        return submit_or_snapshot(
            lambda added: build_job_description(
                command, options | {name: value or True for name, value in added}, variables, controller, after
            ),
            controller,
        )

    def sweep(
        self,
        /,
        command: str | Sequence[str | os.PathLike[str]],
        grid: Mapping[str, Iterable[object]] | None = None,
        *,
        rows: Iterable[Mapping[str, object]] | None = None,
        max_running: int | None = None,
        env: Mapping[str, str] | None = None,
        after: JobRef | Iterable[JobRef] | None = None,
        **options: OptionValue,
    ) -> Job:
        """Submit a command once for each combination of parameters, as one job array with tasks from 1.

        Each task runs in its own snapshot of the current directory, unless you pass `sync=False` or the cluster has a
        slurm.conf.

        Args:
            command: A list of a program and its arguments, or a command line for `/bin/sh`. `{name}` is replaced by
                the task's value, which is never read as shell syntax. An argument that is only `{name}` is dropped if
                its value is empty and all other values start with `-`.
            grid: The values of each parameter. The last one varies fastest.
            rows: Mappings with the same keys, one for each task. Each is combined with the whole `grid`.
            max_running: The number of tasks that may run at once, or `None` for no limit.
            env: As for `submit`.
            after: As for `submit`.
            **options: The other arguments of `submit`, such as `gpus=0.25`.

        Returns:
            The `Job` of the whole array.

        Raises:
            TypeError: A parameter or option has the wrong type.
            ValueError: The command and the parameters do not match, or an option is invalid.
            Refused: The cluster rejected the job.

        Example:
            job = flurm.sweep(["python", "train.py", "--lr={lr}"], {"lr": [1e-3, 3e-4]}, max_running=2)
        """
        check_env(env)
        sweep = parse_sweep(grid or {}, rows)
        limit = None if max_running is None else require_int("max_running", max_running, 1)
        controller = connected(self.config)
        variables = {**controller.variables, **(env or {})}
        job = build_job_description(command, options, variables, controller, after, sweep, limit)
        return submit_description(job, controller, submit_retry.TIMEOUT_S)

    def job(self, named: JobRef) -> Job:
        """Return a handle for an existing job. Only a name is looked up, so an ID is not checked.

        Args:
            named: A job ID such as `12`, an array task such as `"12_3"`, a `Job` or a `JobInfo`. Any other string is a
                name, and means your latest job of that name.

        Returns:
            A `Job` that refers to that job.

        Raises:
            ValueError: The value is neither a job ID nor the name of one of your jobs.

        Example:
            print(flurm.job("12_3").state, flurm.job("train").state)
        """
        return self._find_job(named, named_jobs.find_job)

    def _find_job(self, named: JobRef, find_name: Callable[[str, ControllerClient], str]) -> Job:
        if isinstance(handle := getattr(named, "blocking", named), Job):
            return handle
        controller = connected(self.config)
        if isinstance(named, str):
            with translate_errors(controller):
                try:
                    named = find_name(named, controller)
                except named_jobs.JobNameError as error:
                    raise ValueError(str(error)) from None
        return Job(controller, *parse_job_ref(named))

    def jobs(
        self,
        *,
        user: str | int | None = None,
        state: str | Iterable[str] | None = None,
        name: str | Iterable[str] | None = None,
        partition: str | Iterable[str] | None = None,
    ) -> list[JobInfo]:
        """List jobs. By default, the list contains the unfinished jobs of all users.

        Args:
            user: List only the jobs of this user name or UID.
            state: List only jobs in this state or these states. `"all"` includes jobs that ended recently.
            name: List only jobs with this name or one of these names.
            partition: List only jobs in this partition or these partitions.

        Returns:
            One `JobInfo` for each job or array task, sorted by job ID.

        Raises:
            ValueError: The user or state is unknown.

        Example:
            for info in flurm.jobs(state="pending"):
                print(info.id, info.reason)
        """
        matches_state, state_flags = _state_filter(state)
        uid = None if user is None else _resolve_uid(user, self.config)
        names = None if name is None else {name} if isinstance(name, str) else set(_as_string_list("name", name))
        partitions = None if partition is None else set(_as_string_list("partition", partition))
        controller = connected(self.config)
        with translate_errors(controller), lazy_job_listings():
            records = job_monitor.fetch_all_jobs(controller, uid, state_flags)
            infos = [
                info
                for job in checked(records)
                if matches_state(job) and (names is None or job.name in names)
                if partitions is None or partitions.intersection((job.partition or "").split(","))
                for info in job_infos(job)
            ]
        return sorted(infos, key=lambda info: (info.id, info.task_id or 0))

    def nodes(self) -> list[NodeInfo]:
        """List the cluster's compute nodes.

        Returns:
            One `NodeInfo` for each node.

        Example:
            total_gpus = sum(node.gpus for node in flurm.nodes())
        """
        controller = connected(self.config)
        with translate_errors(controller):
            return [node_info(node) for node in load_nodes(controller, ShowFlag.ALL | ShowFlag.DETAIL)]

    def cancel(self, *named: JobRef | Iterable[JobRef]) -> None:
        """Cancel jobs. Jobs that have already ended are ignored.

        Args:
            *named: Job IDs, names, `Job` or `JobInfo` objects, or lists of them.

        Raises:
            Refused: A job could not be cancelled. The other jobs are still cancelled, and the first error is raised.
            ValueError: None of your jobs has a name, or an earlier unfinished one has it too. Nothing is cancelled.

        Example:
            flurm.cancel(flurm.jobs(name="sweep"))
        """
        failures = []
        for job in [self._find_job(ref, named_jobs.find_job_to_stop) for refs in named for ref in as_iterable(refs)]:
            try:
                job.cancel()
            except Unreachable:
                raise
            except Error as error:
                failures.append(error)
        if failures:
            raise failures[0]

    def drain(
        self, nodes: str, *, reason: str = "drained", move: bool = False, reboot: bool = False, force: bool = False
    ) -> list[Job]:
        """Stop new jobs on nodes, as `flurm drain NODES` does. Only an administrator may.

        Args:
            nodes: A node name, or a host list such as `"gpu[1-2]"`.
            reason: The reason that the nodes show.
            move: Whether jobs with `retries` or `preemptible` save, and continue elsewhere.
            reboot: Whether each machine reboots once it is idle and its files are copied, and returns to service.
            force: Whether to reboot even if the cluster or some files are unavailable meanwhile.

        Returns:
            The jobs that are still on the nodes.

        Raises:
            Refused: The caller is no administrator, a node is unknown, or a reboot is not safe.

        Example:
            waiting_for = flurm.drain("gpu1", move=True)
        """
        controller = connected(self.config)
        with translate_errors(controller):
            awaited = pauses.drain(Drain(nodes, reason, move, reboot, force), controller)
        return [Job(controller, *parse_job_ref(job.job)) for job in awaited]

    def resume(self, nodes: str) -> None:
        """Return nodes to service, as `flurm resume NODES` does. Only an administrator may.

        Args:
            nodes: A node name, or a host list such as `"gpu[1-2]"`.

        Raises:
            Error: The caller is no administrator, or a node is unknown or cannot return yet.

        Example:
            flurm.resume("gpu1")
        """
        controller = connected(self.config)
        with translate_errors(controller):
            pauses.resume(nodes, controller)

    def map[T](
        self,
        function: Callable[..., T],
        /,
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = 1,
        **options: Any,
    ) -> list[T]:
        """Call a function on the cluster for each input value, in parallel, and wait for the results.

        If a call raises an exception, `map` cancels the remaining calls and raises that exception, with the remote
        traceback attached as a note.

        Args:
            function: The function to call.
            *iterables: One iterable of values for each argument of the function, as for the built-in `map`.
            timeout: The maximum number of seconds to wait for all results, or `None` for no limit.
            chunksize: The number of calls to send to a worker at a time.
            **options: Arguments for `flurm.Executor`, such as `max_workers` or `cpus`.

        Returns:
            A list of the results, in the order of the input values.

        Raises:
            TimeoutError: The timeout expired. The remaining calls are cancelled.
            WorkerLost: A call's worker died on every attempt, or no workers remain.

        Example:
            assert flurm.map(pow, [2, 3], [4, 2], max_workers=2) == [16, 9]
        """
        executor = Executor(cluster=self, **options)
        try:
            results = list(executor.map(function, *iterables, timeout=timeout, chunksize=chunksize))
            executor.shutdown()
        except BaseException:
            executor.abort()
            raise
        return results


def _resolve_uid(user: str | int, config: Path | None) -> int:
    """Return the UID for a user name or number. Raises TypeError or ValueError."""
    if isinstance(user, str) and config is None and selected_login() and (session := connected(None).session):
        if (found := session.find_user(user)) is None:
            raise ValueError(f"unknown user {user!r}")
        return found[0]
    try:
        return pwd.getpwnam(user).pw_uid if isinstance(user, str) else require_int("user", user, 0)
    except TypeError:
        raise TypeError(f"user={user!r}: expected a single user name or UID") from None
    except KeyError:
        raise ValueError(f"unknown user {user!r}") from None


def _as_string_list(keyword: str, value: str | Iterable[str]) -> list[str]:
    """Convert a comma-separated string or an iterable of strings to a list.

    Raises a TypeError that names the argument `keyword`.
    """
    items = value.split(",") if isinstance(value, str) else list(as_iterable(value))
    if not all(isinstance(item, str) for item in items):
        raise TypeError(f"{keyword}={value!r}: expected a string or a list of strings")
    return items


def _state_filter(state: str | Iterable[str] | None) -> tuple[Callable[[wire.JobInfo], bool], int]:
    """Return a predicate for jobs in the given states, and the show flags for them. None selects unfinished jobs."""
    if state is None:
        return lambda job: not jobs.is_finished(job), state_filters.UNFINISHED
    names = [name.upper() for name in _as_string_list("state", state)]
    if "ALL" in names:
        return lambda job: True, 0
    selected = {}
    for name in names:
        if (number := state_names.parse_job_state(name)) is None:
            raise ValueError(f"unknown job state {name!r}; use one of {state_names.JOB_STATE_NAMES.replace(',', ', ')}")
        selected[state_names.format_job_state(number)] = number
    return lambda job: state_names.format_job_state(job.job_state) in selected, state_filters.flags_for(
        selected.values()
    )
