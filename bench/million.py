"""Submit, list, run and purge up to a million jobs on one controller. Run: python -m bench.million [JOBS ...]

The controller is the real one, in a process of its own for each size: its managers, scheduler, log, snapshots and
checkpoints, on a real disk. Left out is what costs the same for each job however many there are, and has benchmarks of
its own: sockets and credentials; and the history, but with --history. Two processes stand in for the world:

clients  submit single jobs of a hundred users, each with a name and an output file of its own, 256 at a time. The nodes
         are not there yet, so all of them wait at once.
nodes    take the node manager's place. They accept every launch, and tell at once that the job has ended, and then that
         they are clean of it: three commands for each job, as from flurmd. All jobs stay until all have ended.

Times are processor time of the whole process for each job; where they stay the same, the whole grows in proportion.
"""

from __future__ import annotations

import argparse
import multiprocessing
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import psutil
from msgspec.structs import replace

from actors import messages as m
from actors.environment import ControllerEnvironment
from bench.load import BenchError
from flurm.application import Application
from flurm.bridge.context import Context
from flurm.bridge.jobs import queries
from flurm.cli.daemons import logs
from flurm.collector import hide_tables, spare_the_collector
from flurm.config import load
from flurm.core import commands as c
from flurm.core.effects import LaunchBatch, Rejected, TerminateJob
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import JobSpec, Script
from flurm.core.records.nodes import NodeFacts
from flurm.otp import GenServer, NoReply, Ok, Response
from protocol.messages import JobInfoRequest
from protocol.versions import NEWEST
from tests.application.controllers import write_config

SIZES = (10_000, 100_000, 1_000_000)
NODES, CPUS, MEMORY_MIB = 1000, 32, 64_000
USERS, AT_A_TIME = 100, 256
KEPT_S, STALLED_S = 86_400, 300.0
CONSENSUS, JOB_MANAGER = "flurm_consensus", "flurm_job_manager"


class Figure(NamedTuple):
    """For each job: processor time of a step, and by how much resident memory has grown since the start."""

    step: str
    us: float
    kib: float


class _Asking(GenServer[ControllerEnvironment]):
    """Has commands carried out, so many at a time; its state is those that are still to be sent."""

    dispatched = True
    _under_way = 0

    def handle_info(self, message: Any, state: Any) -> NoReply:
        if not isinstance(message, Response) or isinstance(message.value, Rejected | m.Unavailable):
            raise BenchError(f"the controller rejected a benchmark command: {message}")
        self._under_way -= 1
        return self._ask(state)

    def _ask(self, state: Any) -> NoReply:
        while self._under_way < AT_A_TIME and (command := self._next(state, int(self.now_s()))) is not None:
            self._under_way += 1
            self.send_request(JOB_MANAGER, m.Request(command), None)
        return NoReply(state)

    def _next(self, state: Any, now_s: int) -> c.AnyCommand | None:
        raise NotImplementedError


class Clients(_Asking):
    """Submits so many `jobs`."""

    def init(self, args: dict[str, Any]) -> Ok:
        self._specs = [JobSpec(user_id=1000 + user, group_id=100, time_limit_min=60) for user in range(USERS)]
        return Ok(self._ask(iter(range(args["jobs"]))).state)

    def _next(self, state: Iterator[int], now_s: int) -> c.AnyCommand | None:
        if (number := next(state, None)) is None:
            return None
        script = Script(name=f"job-{number}", work_dir="/tmp", std_out=f"/tmp/out-{number}")
        return c.SubmitJob(self._specs[number % USERS], script, now_s=now_s, request_id=f"{number:022}")


class Nodes(_Asking):
    """Runs every job in no time."""

    def init(self, args: dict[str, Any]) -> Ok:
        return Ok(deque())

    def handle_cast(self, message: Any, state: deque[c.AnyCommand]) -> NoReply:
        for effect in message.effects if isinstance(message, m.Carry) else ():
            state.extend(self._answers(effect, int(self.now_s())))
        return self._ask(state)

    def _next(self, state: deque[c.AnyCommand], now_s: int) -> c.AnyCommand | None:
        return state.popleft() if state else None

    def _answers(self, effect: object, now_s: int) -> Iterator[c.AnyCommand]:
        if isinstance(effect, LaunchBatch):
            job = self.system.env.published.cluster.jobs[effect.job_id]
            yield c.LaunchDone(now_s=now_s, job_id=job.id, restarts=job.restarts)
            yield c.BatchEnded(now_s=now_s, job_id=job.id, node=job.node_names[0], exit_status=0)
        elif isinstance(effect, TerminateJob):
            yield from (c.EpilogDone(now_s=now_s, job_id=effect.job_id, node=name) for name in effect.nodes)


class Run:
    """One controller's life with so many jobs."""

    def __init__(self, directory: Path, jobs: int, has_history: bool) -> None:
        self.jobs = jobs
        path = write_config(directory, max_job_count=jobs, min_job_age=KEPT_S, http_port=0)
        nodes = (f'[[flurm.nodes]]\nname = "n{each}"\ncpus = {CPUS}\nmemory = {MEMORY_MIB}\n' for each in range(NODES))
        path.write_text(path.read_text() + "".join(nodes))
        self._config = replace(load(path), accounting_storage_type=None if has_history else "accounting_storage/none")
        self._application = Application(self._config, read_config=lambda: self._config)

    def figures(self) -> Iterator[Figure]:
        """Step by step. Raises BenchError."""
        with mock.patch("actors.node_manager.NodeManager", Nodes):
            self._application.start()
        assert self._application.system is not None
        self._system, empty = self._application.system, psutil.Process().memory_info().rss
        self._published = self._system.env.published
        steps = {
            "submitted": self._submit, "listed, pending": self._list, "run": self._run, "listed, ended": self._list,
            "purged": self._purge,
        }  # fmt: skip
        try:
            for name, step in steps.items():
                begun_s = time.process_time()
                step()
                took_s, grown = time.process_time() - begun_s, psutil.Process().memory_info().rss - empty
                yield Figure(name, took_s / self.jobs * 1e6, grown / self.jobs / 1024)
        finally:
            self._application.stop()

    def _submit(self) -> None:
        self._system.spawn(Clients, {"jobs": self.jobs})
        self._await("jobs to be accepted", lambda: self.jobs - len(self._published.cluster.jobs))

    def _list(self) -> None:
        context = Context(self._published.cluster, NEWEST, 0, 0, int(time.time()), kept=self._published.kept)
        _, body = queries.job_info(JobInfoRequest(), context)
        if not isinstance(body, bytes) or int.from_bytes(body[:4], "big") != self.jobs:
            raise BenchError("jobs are missing from the listing")

    def _run(self) -> None:
        facts = NodeFacts(cpus=CPUS, real_memory_mib=MEMORY_MIB)
        for name in self._published.cluster.node_order:
            registration = c.RegisterNode(now_s=int(time.time()), name=name, facts=facts)
            self._system.cast(CONSENSUS, m.propose(registration))
        self._await("jobs to end", lambda: self.jobs - len(self._published.cluster.ended))
        if any(job.state is not JobState.COMPLETED for job in self._published.cluster.jobs.values()):
            raise BenchError("some jobs ended in a state other than COMPLETED")

    def _purge(self) -> None:
        self._config = replace(self._config, min_job_age=1)
        self._application.reconfigure()
        self._await("jobs to be purged", lambda: len(self._published.cluster.jobs))

    def _await(self, what: str, left: Callable[[], int]) -> None:
        """Until none is left. Raises BenchError."""
        before, moved_s = 0, time.monotonic()
        while now := left():
            if now != before:
                before, moved_s = now, time.monotonic()
            elif time.monotonic() - moved_s > STALLED_S:
                raise BenchError(f"no progress for {STALLED_S:g} s while waiting for {now:,} {what}")
            time.sleep(0.1)


def measure(jobs: int, has_history: bool, below: str) -> None:
    """Print a line for each step; this process is to have done nothing else. Raises BenchError."""
    spare_the_collector()
    hide_tables()
    logs.begin("warning")
    with tempfile.TemporaryDirectory(prefix="flurm-bench-", dir=below) as directory:
        for figure in Run(Path(directory), jobs, has_history).figures():
            print(f"{jobs:>10,}  {figure.step:16}{figure.us:10.1f}{figure.kib:10.2f}", flush=True)


def main(argv: list[str] | None = None) -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.million", description=__doc__.partition(". Run")[0])
    parser.add_argument("jobs", type=int, nargs="*", default=SIZES, help="sizes (default: %(default)s)")
    parser.add_argument("--history", action="store_true", help="also record the jobs in the accounting history")
    parser.add_argument(
        "--directory", default="/var/tmp", help="directory for the controller's state (default: %(default)s)"
    )
    arguments = parser.parse_args(argv)
    print(f"{'jobs':>10}  {'':16}{'us/job':>10}{'KiB/job':>10}", flush=True)
    for jobs in arguments.jobs:
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            pool.submit(measure, jobs, arguments.history, arguments.directory).result()


if __name__ == "__main__":
    main()
