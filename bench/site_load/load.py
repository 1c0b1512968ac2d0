"""The steady load: jobs arrive and end, steps run and users poll, while probes measure the start latency.

The load is open-loop. Each operation starts at a fixed time, whether or not earlier ones have finished, so a slow
controller gets as much work as a fast one. The event loop also timestamps job launches, so nothing here may block it.
The row "driver's timer delay" shows how late the loop ran.
"""

import asyncio
import functools
import gc
import math
import random
import shlex
import statistics
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable

from bench.site_load.driver import Driver
from bench.site_load.processes import Outcome, SiteError, as_user, run
from bench.site_load.queries import QUERIES

FULL_PARTITION_JOBS = 100
MAX_DEBUG_JOBS = 128  # Half of the partition, so that it has free cores however long the load lasts.
SRUN_INTERVAL_S = 2.1
Operation = Callable[[], Awaitable[Outcome | None]]


def start_times(name: str, interval_s: float, duration_s: float) -> list[float]:
    """Return the times at which an operation starts: at least once, and with an offset seeded by its name."""
    first_s = random.Random(name).uniform(0, min(interval_s, duration_s / 2))
    return [first_s + n * interval_s for n in range(int((duration_s - first_s) / interval_s) + 1)]


class SteadyLoad:
    """One period of load. Unless `is_busy` is set, there are no steps and no queries."""

    def __init__(self, driver: Driver, duration_s: float, is_busy: bool) -> None:
        self._driver, self._nodes, self._duration_s, self._is_busy = driver, driver.nodes, duration_s, is_busy
        self._outcomes: defaultdict[str, list[Outcome]] = defaultdict(list)
        self._utilization: list[float] = []
        self._jobs_with_step: set[int] = set()
        # By name, so that both sides end the same jobs whatever else their schedulers have started.
        running = self._nodes.running
        self._jobs_to_end = sorted(self._nodes.jobs_on(driver.site.workload_nodes), key=lambda job: running[job].name)
        random.Random(1).shuffle(self._jobs_to_end)

    async def run(self) -> None:
        """Apply the load, wait for its last operations, and record the results."""
        driver = self._driver
        await self._reset_probe_partitions()
        threads = await driver.side.scheduler_threads()
        gc.freeze()  # Keep the driver's garbage collections short.
        before, launches, start = driver.cpu_by_part_s(threads), self._nodes.launches, time.monotonic()
        async with asyncio.TaskGroup() as group:
            for name, (interval_s, operation) in self._operations().items():
                for offset_s in start_times(name, interval_s, self._duration_s):
                    group.create_task(self._run_at(start + offset_s, name, operation))
            await asyncio.sleep(self._duration_s)
            after, launches = await asyncio.to_thread(driver.cpu_by_part_s, threads), self._nodes.launches - launches
        for label in before:
            driver.record(f"CPU, {label}", (after[label] - before[label]) / self._duration_s * 100, "%")
        driver.record("jobs started", launches)
        driver.record("utilization", statistics.mean(self._utilization), "%")
        for name, outcomes in sorted(self._outcomes.items()):
            driver.record_percentiles(name, outcomes)

    def _operations(self) -> dict[str, tuple[float, Operation]]:
        """Return the operations and their intervals in seconds."""
        options = self._driver.options
        operations: dict[str, tuple[float, Operation]] = {
            "sbatch": (1 / options.rate, self._sbatch),
            "ends": (1 / options.rate, self._end_job),
            "job end to next start": (options.probe_interval, self._probe_job_end),
            "submission to start": (options.probe_interval, self._probe_submission),
        }
        if self._is_busy:
            operations["srun"] = SRUN_INTERVAL_S, self._srun
            operations["emulated step"] = 1 / options.rate, self._emulate_step
            for name in self._driver.query_names():
                factor = options.listing_factor if QUERIES[name].lists_all_jobs else 1
                operations[name] = QUERIES[name].interval_s * factor, functools.partial(self._driver.query, name)
        return operations

    async def _reset_probe_partitions(self) -> None:
        """Empty the partition `debug`, and queue enough jobs in `full` for all probes."""
        driver = self._driver
        for job_id in self._nodes.jobs_on(driver.site.debug_nodes):
            self._nodes.end_job(job_id)
        needed = math.ceil(self._duration_s / driver.options.probe_interval) + len(driver.site.full_nodes)
        await driver.submit_to_full_partition(max(needed, FULL_PARTITION_JOBS) - driver.full_partition_jobs)

    async def _run_at(self, due: float, name: str, operation: Operation) -> None:
        await asyncio.sleep(due - time.monotonic())
        start = time.monotonic()
        self._outcomes["driver's timer delay"].append(Outcome(start - due))
        try:
            outcome = await operation()
        except (TimeoutError, SiteError) as error:
            outcome = Outcome(time.monotonic() - start, str(error) or "timed out")
        if outcome:
            self._outcomes[name].append(outcome)

    def _next_job(self, *, to_end: bool) -> int:
        """Return the next job to end, or for a step the job that would end last."""
        running = self._nodes.jobs_on(self._driver.site.workload_nodes)  # For a load that outlasts the first jobs.
        order = [*self._jobs_to_end, *running] if to_end else [*reversed(self._jobs_to_end), *running]
        for job_id in order:
            if job_id in self._nodes.running and job_id not in self._jobs_with_step:
                return job_id
        raise SiteError("no job is running")

    async def _sbatch(self) -> Outcome:
        job = next(self._driver.arrivals)
        env = dict(entry.split("=", 1) for entry in job.environment())
        return await run(as_user(job.user, shlex.join(job.sbatch_argv())), self._driver.request_timeout_s, env=env)

    async def _end_job(self) -> None:
        self._utilization.append(self._nodes.utilization_percent())
        self._nodes.end_job(self._next_job(to_end=True))

    async def _probe_job_end(self) -> Outcome:
        """End a job in the partition `full`, and time until its node receives the next one."""
        find_jobs = functools.partial(self._nodes.jobs_on, self._driver.site.full_nodes)
        await self._driver.wait_until(lambda: bool(find_jobs()), "a node on which no earlier probe is waiting")
        jobs = find_jobs()
        start, launch = time.monotonic(), self._nodes.expect_launch(self._nodes.running[jobs[0]].node)
        self._nodes.end_job(jobs[0])
        self._driver.full_partition_jobs -= 1
        return Outcome(await asyncio.wait_for(launch, 2 * self._driver.request_timeout_s) - start)

    async def _probe_submission(self) -> Outcome:
        """Submit a job to the partition `debug`, and time until a node receives it."""
        if len(jobs := self._nodes.jobs_on(self._driver.site.debug_nodes)) > MAX_DEBUG_JOBS:
            self._nodes.end_job(jobs[0])
        return await self._driver.time_start(self._driver.probe_job("debug", minutes=30))

    async def _srun(self) -> Outcome:
        command = f"srun --jobid={self._driver.srun_job_id} --overlap -n 1 true"
        return await run(as_user(0, command), self._driver.request_timeout_s)

    async def _emulate_step(self) -> Outcome:
        job_id = self._next_job(to_end=False)
        start, uid = time.monotonic(), self._nodes.running[job_id].uid
        self._jobs_with_step.add(job_id)  # Ending the job now would fail the step.
        try:
            await asyncio.wait_for(self._driver.rpc.run_step(job_id, uid), self._driver.request_timeout_s)
        finally:
            self._jobs_with_step.remove(job_id)
        return Outcome(time.monotonic() - start)
