"""A cluster as Python sees it. `flurm.submit` and its kin are the methods of the nearest one."""

from __future__ import annotations

import os
import pwd
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, TypeVar

from flurm.api.connecting import connected
from flurm.api.errors import Error, Unreachable, asking
from flurm.api.executor import Executor
from flurm.api.handle import Job, submitted
from flurm.api.names import Named, number_of, several
from flurm.api.numbers import whole
from flurm.api.options import Command, Value, check_env, described
from flurm.api.records import JobInfo, NodeInfo, job_infos, node_info
from flurm.bridge import states
from flurm.client import busy, following, jobs
from flurm.client.nodes import load_nodes
from protocol import messages as wire
from protocol.constants import ShowFlag

__all__ = ["Cluster"]

_T = TypeVar("_T")


class Cluster:
    """The cluster of a flurm.toml or a slurm.conf; without one, whichever `flurm squeue` would ask at that time.

    It may be used by several threads. Its methods raise Unreachable and Refused.
    """

    def __init__(self, config: str | os.PathLike[str] | None = None) -> None:
        self.config = None if config is None else Path(config).expanduser().absolute()

    def __repr__(self) -> str:
        return f"Cluster({'' if self.config is None else repr(str(self.config))})"

    def submit(
        self,
        command: Command,
        *,
        cpus: int | None = None,
        mem: int | str | None = None,
        gpus: int | str | None = None,
        name: str | None = None,
        env: Mapping[str, str] | None = None,
        after: Named | Iterable[Named] | None = None,
        **options: Value,
    ) -> Job:
        """Submit a line for the shell, a program with its arguments, or a script (its text or its path).

        `cpus` are those of each task; `mem` is MiB, or as in "8G". `env` adds to this program's variables. It starts
        `after` these jobs have completed. Further options are sbatch's: `time="2:00:00"`, `array=range(10)`.
        """
        check_env(env)
        controller = connected(self.config)
        options |= {"cpus": cpus, "mem": mem, "gpus": gpus, "name": name}
        job = described(command, options, {**controller.variables, **(env or {})}, controller, after)
        return submitted(job, controller, busy.PATIENCE_S)

    def job(self, named: Named) -> Job:
        """The job of this number, or the task `"12_3"`. The cluster is not asked yet."""
        if isinstance(held := getattr(named, "blocking", named), Job):
            return held
        return Job(connected(self.config), *number_of(named))

    def jobs(
        self,
        *,
        user: str | int | None = None,
        state: str | Iterable[str] | None = None,
        name: str | Iterable[str] | None = None,
        partition: str | Iterable[str] | None = None,
    ) -> list[JobInfo]:
        """Everybody's jobs that are not over, by number; with `state`, those in such a state, "all" for any."""
        is_wanted, uid = _in_state(state), None if user is None else _uid(user)
        names = None if name is None else {name} if isinstance(name, str) else set(_words("name", name))
        partitions = None if partition is None else set(_words("partition", partition))
        controller = connected(self.config)
        with asking(controller):
            records = following.all_of(controller, uid)
        found = (
            info
            for job in records
            if is_wanted(job) and (names is None or job.name in names)
            if partitions is None or partitions.intersection((job.partition or "").split(","))
            for info in job_infos(job)
        )
        return sorted(found, key=lambda info: (info.id, info.task_id or 0))

    def nodes(self) -> list[NodeInfo]:
        """Its nodes."""
        controller = connected(self.config)
        with asking(controller):
            return [node_info(node) for node in load_nodes(controller, ShowFlag.ALL | ShowFlag.DETAIL)]

    def cancel(self, *named: Named | Iterable[Named]) -> None:
        """End jobs. Where one cannot be, the others still are, and then the first such error is raised."""
        failures = []
        for job in [self.job(each) for some in named for each in several(some)]:
            try:
                job.cancel()
            except Unreachable:
                raise
            except Error as error:
                failures.append(error)
        if failures:
            raise failures[0]

    def map(
        self,
        function: Callable[..., _T],
        /,
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = 1,
        **options: Any,
    ) -> list[_T]:
        """The results of calling a function on the cluster with each of the values, in their order.

        Options are those of `Executor`. What the first call to fail has raised is raised here, and the rest given up.
        """
        executor = Executor(cluster=self, **options)
        try:
            results = list(executor.map(function, *iterables, timeout=timeout, chunksize=chunksize))
            executor.shutdown()
        except BaseException:
            executor.abort()
            raise
        return results


def _uid(user: str | int) -> int:
    try:
        return pwd.getpwnam(user).pw_uid if isinstance(user, str) else whole("user", user, 0)
    except TypeError:
        raise TypeError(f"user={user!r}: expected the name or the number of one user") from None
    except KeyError:
        raise ValueError(f"there is no user {user!r}") from None


def _words(keyword: str, some: str | Iterable[str]) -> list[str]:
    words = some.split(",") if isinstance(some, str) else list(several(some))
    if not all(isinstance(word, str) for word in words):
        raise TypeError(f"{keyword}={some!r}: expected a text or a list of texts")
    return words


def _in_state(state: str | Iterable[str] | None) -> Callable[[wire.JobInfo], bool]:
    if state is None:
        return lambda job: not jobs.is_over(job)
    words = [word.upper() for word in _words("state", state)]
    if "ALL" in words:
        return lambda job: True
    wanted = set()
    for word in words:
        if (number := states.job_state_named(word)) is None:
            raise ValueError(f"no state is called {word!r}; there are {states.JOB_STATE_WORDS.replace(',', ', ')}")
        wanted.add(states.job_state(number))
    return lambda job: states.job_state(job.job_state) in wanted
