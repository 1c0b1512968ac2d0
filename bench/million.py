"""Submit, list, run and purge up to a million jobs on one controller. Run: python -m bench.million [JOBS ...]

Each size runs a real controller in a new process, with its managers, scheduler, log, snapshots and checkpoints on a
real disk. Sockets and credentials are omitted, and so is accounting unless --history is given. Their cost per job is
constant, and they have their own benchmarks. Two actors replace the outside world:

- `Clients` submits single jobs for 100 users, 256 at a time, each with its own name and output file. No node has
  registered yet, so all jobs are pending at once.
- `Nodes` replaces the node manager. It immediately reports each job's launch, end and epilog, the same three commands
  as with flurmd. No job is purged until all have ended.

Times are the CPU time of the whole process per job, so equal times at different sizes mean linear scaling.
"""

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

from bench.load import BenchError
from flurm.app.application import Application
from flurm.bridge.context import Context
from flurm.bridge.jobs import queries
from flurm.cli.daemons import logs
from flurm.config import load
from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.core import commands as c
from flurm.core.effects import LaunchBatch, Rejected, TerminateJob
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import JobSpec, Script
from flurm.core.records.nodes import NodeFacts
from flurm.otp import GenServer, NoReply, Ok, Response
from flurm.util.gc_tuning import tune_controller_gc, tune_gc
from protocol.chunked_body import Body, iter_blocks
from protocol.messages import JobInfoRequest
from protocol.versions import NEWEST
from tests.support.controller.in_process import write_config

SIZES = (10_000, 100_000, 1_000_000)
NODES, CPUS, MEMORY_MIB = 1000, 32, 64_000
USERS, MAX_IN_FLIGHT = 100, 256
MIN_JOB_AGE_S, STALL_TIMEOUT_S = 86_400, 300.0
CONSENSUS, JOB_MANAGER = "flurm_consensus", "flurm_job_manager"


class PhaseResult(NamedTuple):
    """The cost per job of one benchmark phase, such as submitting or purging all jobs.

    It holds the phase's CPU time and the growth of resident memory since startup.
    """

    phase: str
    cpu_us: float
    memory_kib: float


class _CommandSender(GenServer[ControllerEnvironment]):
    """Base actor that sends commands to the job manager, at most `MAX_IN_FLIGHT` at a time.

    Its state holds the unsent work. Each response triggers more commands, and a rejection raises `BenchError`.
    """

    dispatched = True
    _in_flight = 0

    def handle_info(self, message: Any, state: Any) -> NoReply:
        """Take the job manager's response and send more commands. Raises `BenchError` if it is an error."""
        if not isinstance(message, Response) or isinstance(message.value, Rejected | m.Unavailable):
            raise BenchError(f"the controller rejected a benchmark command: {message}")
        self._in_flight -= 1
        return self._send_pending(state)

    def _send_pending(self, state: Any) -> NoReply:
        """Send commands until `MAX_IN_FLIGHT` are outstanding or none remain."""
        while self._in_flight < MAX_IN_FLIGHT and (command := self._next_command(state, int(self.now_s()))) is not None:
            self._in_flight += 1
            self.send_request(JOB_MANAGER, m.Request(command), None)
        return NoReply(state)

    def _next_command(self, state: Any, now_s: int) -> c.AnyCommand | None:
        """Return the next command to send, or None if there is none."""
        raise NotImplementedError


class Clients(_CommandSender):
    """An actor that submits `args["jobs"]` jobs to the job manager."""

    def init(self, args: dict[str, Any]) -> Ok:
        """Start submitting `args["jobs"]` jobs. The actor's state iterates over the unsent job numbers."""
        self._specs = [JobSpec(user_id=1000 + user, group_id=100, time_limit_min=60) for user in range(USERS)]
        return Ok(self._send_pending(iter(range(args["jobs"]))).state)

    def _next_command(self, state: Iterator[int], now_s: int) -> c.AnyCommand | None:
        """Return the submission for the next job number in `state`, or None if all were sent."""
        if (number := next(state, None)) is None:
            return None
        script = Script(name=f"job-{number}", work_dir="/tmp", std_out=f"/tmp/out-{number}")
        return c.SubmitJob(self._specs[number % USERS], script, now_s=now_s, request_id=f"{number:022}")


class Nodes(_CommandSender):
    """A fake node agent that completes every job immediately.

    It receives launch and terminate effects as casts, and sends the nodes' reports to the job manager.
    """

    def init(self, args: dict[str, Any]) -> Ok:
        """Start the fake node agent with an empty queue of node reports as its state."""
        return Ok(deque())

    def handle_cast(self, message: Any, state: deque[c.AnyCommand]) -> NoReply:
        """Answer job launch and terminate requests at once with the reports that nodes would send."""
        for effect in message.effects if isinstance(message, m.ExecuteEffects) else ():
            state.extend(self._node_reports(effect, int(self.now_s())))
        return self._send_pending(state)

    def _next_command(self, state: deque[c.AnyCommand], now_s: int) -> c.AnyCommand | None:
        """Remove and return the oldest queued node report, or None if there is none."""
        return state.popleft() if state else None

    def _node_reports(self, effect: object, now_s: int) -> Iterator[c.AnyCommand]:
        """Yield the commands that nodes would send in response to a launch or terminate effect."""
        if isinstance(effect, LaunchBatch):
            job = self.system.env.published.cluster.jobs[effect.job_id]
            yield c.LaunchDone(now_s=now_s, job_id=job.id, restarts=job.restarts)
            yield c.BatchEnded(now_s=now_s, job_id=job.id, node=job.node_names[0], exit_status=0)
        elif isinstance(effect, TerminateJob):
            yield from (c.EpilogDone(now_s=now_s, job_id=effect.job_id, node=name) for name in effect.nodes)


class ScaleBenchmark:
    """One controller that takes a given number of jobs from submission to purging."""

    def __init__(self, directory: Path, jobs: int, has_history: bool) -> None:
        """Configure an in-process controller in `directory` for `jobs` jobs, without starting it.

        `has_history` enables accounting storage.
        """
        self.jobs = jobs
        path = write_config(directory, max_job_count=jobs, min_job_age=MIN_JOB_AGE_S, http_port=0)
        nodes = (f'[[flurm.nodes]]\nname = "n{i}"\ncpus = {CPUS}\nmemory = {MEMORY_MIB}\n' for i in range(NODES))
        path.write_text(path.read_text() + "".join(nodes))
        self._config = replace(load(path), accounting_storage_type=None if has_history else "accounting_storage/none")
        self._application = Application(self._config, read_config=lambda: self._config)

    def run_phases(self) -> Iterator[PhaseResult]:
        """Start the controller, then submit, list, run, list and purge all jobs, yielding each cost.

        Raises `BenchError` on failure.
        """
        with mock.patch("actors.nodes.agent.NodeAgent", Nodes):
            self._application.start()
        assert self._application.system is not None
        self._system, baseline_rss = self._application.system, psutil.Process().memory_info().rss
        self._published = self._system.env.published
        phases = {
            "submitted": self._submit_jobs,
            "listed, pending": self._list_jobs,
            "run": self._run_jobs,
            "listed, ended": self._list_jobs,
            "purged": self._purge_jobs,
        }
        try:
            for name, run_phase in phases.items():
                start_s = time.process_time()
                run_phase()
                cpu_s, growth = time.process_time() - start_s, psutil.Process().memory_info().rss - baseline_rss
                yield PhaseResult(name, cpu_s / self.jobs * 1e6, growth / self.jobs / 1024)
        finally:
            self._application.stop()

    def _submit_jobs(self) -> None:
        """Submit all the benchmark's jobs and wait until the controller has accepted them."""
        self._system.spawn(Clients, {"jobs": self.jobs})
        self._wait_for_zero("jobs to be accepted", lambda: self.jobs - len(self._published.cluster.jobs))

    def _list_jobs(self) -> None:
        """Build the response to REQUEST_JOB_INFO, raising `BenchError` unless it has every job."""
        context = Context(
            self._published.cluster, NEWEST, 0, 0, int(time.time()), response_cache=self._published.response_cache
        )
        _, body = queries.job_info(JobInfoRequest(), context)
        if not isinstance(body, Body) or int.from_bytes(next(iter_blocks(body))[:4], "big") != self.jobs:
            raise BenchError("jobs are missing from the listing")

    def _run_jobs(self) -> None:
        """Register the nodes and wait until all jobs have completed."""
        facts = NodeFacts(cpus=CPUS, real_memory_mib=MEMORY_MIB)
        for name in self._published.cluster.node_order:
            registration = c.RegisterNode(now_s=int(time.time()), name=name, facts=facts)
            self._system.cast(CONSENSUS, m.propose(registration))
        self._wait_for_zero("jobs to end", lambda: self.jobs - len(self._published.cluster.ended))
        if any(job.state is not JobState.COMPLETED for job in self._published.cluster.jobs.values()):
            raise BenchError("some jobs ended in a state other than COMPLETED")

    def _purge_jobs(self) -> None:
        """Lower MinJobAge to one second and wait until the controller has purged all jobs."""
        self._config = replace(self._config, min_job_age=1)
        self._application.reconfigure()
        self._wait_for_zero("jobs to be purged", lambda: len(self._published.cluster.jobs))

    def _wait_for_zero(self, description: str, count_remaining: Callable[[], int]) -> None:
        """Wait until `count_remaining()` returns 0. Raises `BenchError` if progress stalls."""
        previous, last_progress_s = 0, time.monotonic()
        while remaining := count_remaining():
            if remaining != previous:
                previous, last_progress_s = remaining, time.monotonic()
            elif time.monotonic() - last_progress_s > STALL_TIMEOUT_S:
                raise BenchError(f"no progress for {STALL_TIMEOUT_S:g} s while waiting for {remaining:,} {description}")
            time.sleep(0.1)


def measure(jobs: int, has_history: bool, parent_dir: str) -> None:
    """Submit, list, run and purge `jobs` jobs on one controller, printing the cost of each phase.

    `has_history` enables accounting storage. Call this in a fresh process. Raises `BenchError`.
    """
    tune_gc()
    tune_controller_gc()
    logs.start_logging("warning")
    with tempfile.TemporaryDirectory(prefix="flurm-bench-", dir=parent_dir) as directory:
        for result in ScaleBenchmark(Path(directory), jobs, has_history).run_phases():
            print(f"{jobs:>10,}  {result.phase:16}{result.cpu_us:10.1f}{result.memory_kib:10.2f}", flush=True)


def main(argv: list[str] | None = None) -> None:
    """Print the controller's CPU time and memory per job at each queue size, one process per size."""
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
