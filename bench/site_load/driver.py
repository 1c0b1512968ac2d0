"""The state of one side's run, and the operations that its phases share."""

import asyncio
import contextlib
import itertools
import math
import random
import sys
import time
from collections.abc import Callable, Iterator, Sequence

from bench.site_load.nodes import EmulatedNodes
from bench.site_load.processes import Outcome, SiteError, as_user, foreign_cpu_s, run, threads_cpu_s
from bench.site_load.queries import QUERIES
from bench.site_load.report import format_cell
from bench.site_load.results import Measurement, RunResults, percentiles
from bench.site_load.rpc import RpcClient
from bench.site_load.sides import Side
from bench.site_load.site import CORES
from bench.site_load.workload import Job, generate_batches

_IDLE_CPU_SHARE = 0.06
_WAIT_TIMEOUT_S = 120


class Driver:
    """The users and nodes of the site, and the results that they have measured so far."""

    def __init__(self, side: Side, results: RunResults) -> None:
        self.side, self.site, self.options, self.results = side, side.site, side.options, results
        self.rpc = RpcClient()
        self.nodes = EmulatedNodes(self.site, self.rpc)
        self.rng = random.Random(1)
        self.arrivals = (job for batch in generate_batches(self.site, seed=2) for job in batch[:3])
        self.job_ids: list[int] = []
        self.resource_requests: set[tuple[object, ...]] = set()
        self.srun_job_id = 0
        self.full_partition_jobs = 0  # Those that are pending or running.
        self.expected_launches = 0  # Those that have filled the nodes.
        self.phase = ""
        self.request_timeout_s = self.options.scale_timeout(30)
        self._start, self._probe_numbers = time.monotonic(), itertools.count()

    def record(self, label: str, value: float, unit: str = "", error: str = "", samples: int = 0) -> None:
        """Save and log a row of the current phase."""
        row = self.results.rows[f"{self.phase}: {label}"] = Measurement(round(value, 6), unit, samples, error)
        self.results.save(self.side.directory)
        prefix = f"[{self.results.side} {time.monotonic() - self._start:3.0f} s]"
        print(f"{prefix} {self.phase}: {label}: {format_cell([row])} {error}".rstrip(), file=sys.stderr)

    def record_percentiles(self, label: str, outcomes: Sequence[Outcome]) -> None:
        """Record the median and the 99th percentile of timed operations."""
        for name, row in percentiles(outcomes).items():
            self.record(f"{label}, {name}", row.value, row.unit, row.error, row.samples)

    @contextlib.contextmanager
    def timed(self, label: str) -> Iterator[None]:
        """Record the duration of a block and the controller's CPU time during it."""
        start, cpu_s = time.monotonic(), self.side.controller_cpu_s()
        yield
        self.record(label, time.monotonic() - start, "s")
        self.record(f"{label}, controller CPU", self.side.controller_cpu_s() - cpu_s, "s")

    async def wait_until(self, condition: Callable[[], bool], awaited: str, interval_s: float = 0.1) -> None:
        """Poll a condition. Raise SiteError, with the description `awaited`, if it does not become true in time."""
        deadline = time.monotonic() + (timeout_s := self.options.scale_timeout(_WAIT_TIMEOUT_S))
        while not condition():
            self.nodes.raise_failure()
            if time.monotonic() > deadline:
                raise SiteError(f"waited {timeout_s:g} s for {awaited}")
            await asyncio.sleep(interval_s)

    async def wait_until_idle(self, window_s: float = 0.3) -> None:
        """Wait until the controller's processes use almost no CPU time for `window_s`, or raise SiteError."""
        last_s = -math.inf

        def is_idle() -> bool:
            nonlocal last_s
            before_s, last_s = last_s, self.side.controller_cpu_s()
            return last_s - before_s < _IDLE_CPU_SHARE * window_s

        await self.wait_until(is_idle, "the controller to become idle", window_s)

    def require_no_further_starts(self) -> None:
        """Raise SiteError if a job has started since the nodes were filled, because the sides' work would differ."""
        if extra := self.nodes.launches - self.expected_launches:
            raise SiteError(f"{extra} jobs started although all nodes were full")

    def cpu_by_part_s(self, scheduler_threads: list[int]) -> dict[str, float]:
        """Return the CPU time of the controller as a whole, of its parts, and of the other processes."""
        return {
            "controller": self.side.controller_cpu_s(),
            "controller's scheduler threads": threads_cpu_s(self.side.pid, scheduler_threads),
            **self.side.helpers_cpu_s(),
            "driver": time.process_time(),
            "rest of the host": foreign_cpu_s(),
        }

    def probe_job(self, partition: str, nodes: int = 1, tasks: int = 1, minutes: int = 60) -> Job:
        """Return a uniquely named job of the least active user."""
        user, name = self.options.users - 1, f"{partition}-{next(self._probe_numbers)}"
        return Job(user, self.site.accounts_of(user)[0], name, partition, nodes, tasks, minutes=minutes)

    async def submit(self, batch: Sequence[Job]) -> None:
        """Submit the jobs of a batch in order, by RPC."""
        job_id = 0
        for job in batch:
            job_id = await self.rpc.submit(job, after=job_id if job.is_chained else 0)
            self.job_ids.append(job_id)
            self.resource_requests.add(job.resource_request)

    async def submit_to_full_partition(self, count: int) -> None:
        """Submit jobs that each need a whole node of the partition `full`."""
        for _ in range(count):
            await self.rpc.submit(self.probe_job("full", tasks=CORES))
            self.full_partition_jobs += 1

    async def time_start(self, job: Job, since: float | None = None) -> Outcome:
        """Submit a job, and time until its node receives it."""
        start, launch = since or time.monotonic(), self.nodes.expect_launch(job.name)
        try:
            async with asyncio.timeout(2 * self.request_timeout_s):
                await self.rpc.submit(job)
                return Outcome(await launch - start)
        except TimeoutError:
            return Outcome(time.monotonic() - start, "timed out")

    def query_names(self) -> list[str]:
        """Return the enabled queries that this side supports."""
        supported = (name for name, query in QUERIES.items() if query.command or name in self.side.http_queries())
        return [name for name in supported if name not in self.options.without]

    async def query(self, name: str) -> Outcome:
        """Run a query. Slurm's commands run as a random user, and ask about a recent job."""
        if template := QUERIES[name].command:
            user, job = self.rng.randrange(self.options.users), self.rng.choice(self.job_ids[-1000:])
            return await run(as_user(user, template.format(user=f"u{user}", job=job)), self.request_timeout_s)
        return await run(self.side.http_queries()[name], 3 * self.request_timeout_s)

    async def unresponsive_nodes(self) -> set[str]:
        """Return the emulated nodes that the controller considers not responding."""
        return set((await self.side.retry("sinfo -h -N -d -o %N")).split()) & set(self.site.addresses)
