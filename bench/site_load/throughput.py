"""The phases that measure a rate: submissions, cancellations and short jobs.

A fixed list of requests is encoded and signed before the clock starts, so both sides get the same bytes and the driver
only moves them. A rate fails if the driver was nevertheless busy for most of the time.
"""

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import replace

from bench.site_load.driver import Driver
from bench.site_load.processes import SiteError
from bench.site_load.rpc import Request, cancellation, job_id_in, submission
from bench.site_load.workload import Job, generate_batches, short_jobs
from protocol import messages as wire

CLIENTS = 8
MAX_DRIVER_CPU_SHARE = 0.7
MAX_BACKFILL_AGE_S = 18
"""This leaves the burst 12 s of the default bf_interval."""


async def empty(driver: Driver) -> None:
    """Submit held jobs to an empty queue, and cancel them."""
    jobs = [replace(job, is_held=True) for job in _burst_jobs(driver)]
    await _submit_and_cancel(driver, jobs, driver.wait_until_idle)


async def burst(driver: Driver) -> None:
    """Submit jobs to the full queue, and cancel them. The nodes are full, so that neither side starts a job."""
    await _submit_and_cancel(driver, _burst_jobs(driver), lambda: _wait_for_backfill_pause(driver))
    driver.require_no_further_starts()


async def short(driver: Driver) -> None:
    """Submit jobs that end as soon as they are launched, and count the completions after a warm-up.

    The clients keep as many jobs in the system as there are nodes.
    """
    nodes, window = driver.nodes, driver.options.nodes
    requests, room = itertools.cycle(map(submission, short_jobs(driver.site))), asyncio.Semaphore(window)
    submitted, is_open = 0, True

    async def run_client() -> None:
        nonlocal submitted
        while await room.acquire() and is_open:
            submitted += 1
            job_id_in(await driver.rpc.send(next(requests)))

    await driver.wait_until_idle()
    nodes.end_jobs_at_launch(on_completion=room.release)
    async with asyncio.TaskGroup() as group:
        for _ in range(CLIENTS):
            group.create_task(run_client())
        await driver.wait_until(lambda: nodes.completions >= window / 2, "the warm-up jobs to complete")
        async with _measuring(driver, "jobs", lambda: nodes.completions):
            await asyncio.sleep(driver.options.short_seconds)
        is_open = False
    # The rate means nothing if the controller lost jobs, or put off the end of their records.
    await driver.wait_until(lambda: nodes.completions == submitted, "all short jobs to complete")
    await driver.side.retry("""sh -c 'jobs=$(squeue -h -o %i) && [ -z "$jobs" ]'""")


def _burst_jobs(driver: Driver) -> list[Job]:
    """Return a fifth as many jobs as the backlog has. None has a dependency, which would need an earlier reply."""
    jobs = itertools.chain.from_iterable(generate_batches(driver.site, seed=3))
    return list(itertools.islice(jobs, max(driver.options.jobs // 5, 1)))


async def _wait_for_backfill_pause(driver: Driver) -> None:
    """Wait until the controller is idle and its next backfill cycle is some time away.

    slurmctld accepts jobs several times more slowly during a cycle, so chance would otherwise decide the result.
    """
    await driver.submit_to_full_partition(1)  # Neither side runs a cycle if nothing has changed.
    await driver.wait_until_idle(window_s=1)
    last_s = await driver.side.last_backfill_s()
    if time.time() - last_s > MAX_BACKFILL_AGE_S:
        await driver.side.wait_for_backfill(after_s=last_s)
        await driver.wait_until_idle(window_s=1)


async def _submit_and_cancel(driver: Driver, jobs: Sequence[Job], wait: Callable[[], Awaitable[None]]) -> None:
    requests = [submission(job) for job in jobs]
    await wait()
    job_ids = map(job_id_in, await _send_all(driver, "submissions", requests))
    requests = [cancellation(job_id, job.user) for job_id, job in zip(job_ids, jobs, strict=True)]
    replies = await _send_all(driver, "cancellations", requests)
    if refusals := [reply for reply in replies if reply != wire.ReturnCode()]:
        raise SiteError(f"{len(refusals)} cancellations were refused: {refusals[0]}")


async def _send_all(driver: Driver, label: str, requests: Sequence[Request]) -> list[object]:
    """Send requests from `CLIENTS` clients, record the rate, and return the replies in order."""
    work, replies = enumerate([driver.rpc.sign(request) for request in requests]), dict[int, object]()

    async def run_client() -> None:
        for number, signed in work:
            replies[number] = await driver.rpc.send(requests[number], signed)

    async with _measuring(driver, label, replies.__len__):
        await asyncio.gather(*(run_client() for _ in range(CLIENTS)))
    return [replies[number] for number in range(len(requests))]


@contextlib.asynccontextmanager
async def _measuring(driver: Driver, label: str, read_count: Callable[[], int]) -> AsyncIterator[None]:
    """Record the rate at which a count grows during a block, and the CPU time of each part for each job."""
    threads = await driver.side.scheduler_threads()
    before, count, start = driver.cpu_by_part_s(threads), read_count(), time.monotonic()
    yield
    duration_s, count = time.monotonic() - start, read_count() - count
    used_s = {part: cpu_s - before[part] for part, cpu_s in driver.cpu_by_part_s(threads).items()}
    if not count:
        raise SiteError(f"no {label} in {duration_s:.0f} s")
    share = used_s["driver"] / duration_s
    error = f"the driver was busy {share:.0%} of the time" if share > MAX_DRIVER_CPU_SHARE else ""
    driver.record(f"{label}, rate", count / duration_s, "/s", error, samples=count)
    for part, cpu_s in used_s.items():
        driver.record(f"{label}, CPU per job, {part}", cpu_s * 1000 / count, "ms")
