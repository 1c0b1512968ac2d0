"""The phases of the benchmark, in the order in which they run. Each continues with the site that the last one left."""

from __future__ import annotations

import asyncio
import os
import time
from collections import defaultdict
from collections.abc import Iterator

from bench.site_load.driver import Driver
from bench.site_load.isolation import without_delayed_acks
from bench.site_load.load import FULL_PARTITION_JOBS, SteadyLoad
from bench.site_load.processes import SiteError, as_user, memory_mib, run, threads_cpu_s, total_cpu_s, total_pss_mib
from bench.site_load.site import CORES, MAX_MINUTES
from bench.site_load.workload import Job, generate_batches

BACKLOG_CLIENTS, BURST_CLIENTS = 32, 8
CLIENT_SAMPLES = 9
IDLE_S = 30  # One round of backfill and of heartbeats.
SBATCH_SLEEP = "sbatch --parsable -p real -t 999 -o /dev/null --wrap 'exec sleep 99999'"


async def setup(driver: Driver) -> None:
    """Register the nodes, and create the accounts, users and limits."""
    side, site = driver.side, driver.site
    with driver.timed("node registration"):
        await asyncio.gather(*map(driver.nodes.register, site.addresses))
    side.spawn("node", f"{side.program_prefix} slurmd -D -N real")
    members = defaultdict(list)
    for user in range(driver.options.users):
        for account in site.accounts_of(user):
            members[account].append(f"u{user}")
    max_cpus = CORES * (len(site.addresses) + 2)  # More than the site has, so that the limit never holds back a probe.
    with without_delayed_acks(), driver.timed("adding associations"):
        await side.retry(f"sacctmgr -i add account {','.join(members)} GrpTRES=cpu={max_cpus}")
        await side.retry("sacctmgr -i modify qos normal set MaxJobsPerUser=500")
        for account, users in members.items():  # slurmdbd 22.05 takes minutes for several accounts in one command.
            await side.retry(f"sacctmgr -i add user {','.join(users)} account={account}")
    # slurmdbd updates the controller only when it commits.
    await side.retry(f"sh -c 'sshare -n -a -A {account} -o User | grep -qw {users[-1]}'")
    await side.retry("""sh -c 'scontrol show node real | grep -q "OS=Linux [0-9]"'""")
    # A node that was pinged before it registered counts as not responding.
    await asyncio.gather(*map(driver.nodes.register, await driver.unresponsive_nodes()))
    driver.record("memory", memory_mib(side.pid), "MiB")


async def clients(driver: Driver) -> None:
    """Time each side's own squeue and sbatch on an empty queue."""
    await driver.wait_until_idle(2)
    for name, arguments in (("squeue", ""), ("sbatch", "-H -J held --wrap true")):
        command, before = f"{driver.side.program_prefix} {name} {arguments}", os.times()
        outcomes = [await run(command, driver.request_timeout_s) for _ in range(CLIENT_SAMPLES)]
        after = os.times()
        cpu_s = after.children_user + after.children_system - before.children_user - before.children_system
        driver.record_percentiles(name, outcomes)
        driver.record(f"{name}, client CPU", cpu_s * 1000 / CLIENT_SAMPLES, "ms")
    await driver.side.retry("scancel -n held")


async def wide(driver: Driver) -> None:
    """Start one job on all nodes, and time from its end until the nodes are free."""
    nodes, count = driver.nodes, driver.options.nodes
    with driver.timed("job start"):
        if (await driver.time_start(driver.probe_job("wide", nodes=count, tasks=CORES))).error:
            await driver.side.retry("scancel -p wide")  # Otherwise it would keep all nodes reserved.
            raise SiteError("the job on all nodes did not start")
    with driver.timed("job end"):
        nodes.end_job(*nodes.running)
        if not await driver.wait_until(lambda: nodes.terminations >= count, driver.request_timeout_s, 0.01):
            raise SiteError(f"only {nodes.terminations} of {count} nodes were told to terminate the job")
        await driver.wait_until(lambda: not nodes.is_reporting, driver.request_timeout_s, 0.01)
        await driver.side.retry("""sh -c 'jobs=$(squeue -h -p wide) && [ -z "$jobs" ]'""", interval_s=0.02)


async def node(driver: Driver) -> None:
    """Measure the real node's daemons while a job starts on each core. The jobs keep running for the phase `idle`."""
    side = driver.side
    empty_mib, cpu_s = total_pss_mib(side.node_processes()), total_cpu_s(side.node_processes())
    await side.retry(as_user(0, f"{SBATCH_SLEEP} -a 1-{CORES}"))
    await side.retry(f"sh -c '[ $(pgrep -cx sleep) = {CORES} ]'")
    driver.record("memory without jobs", empty_mib, "MiB")
    driver.record("memory per job", (total_pss_mib(side.node_processes()) - empty_mib) / CORES, "MiB")
    driver.record("CPU per job start", (total_cpu_s(side.node_processes()) - cpu_s) * 1000 / CORES, "ms")


async def fill(driver: Driver) -> None:
    """Fill the nodes, queue the backlog, and time a burst of submissions into the full queue."""
    side, nodes, options = driver.side, driver.nodes, driver.options
    settle_s = 45 * options.timeout_factor * options.nodes / 1000  # slurmctld may need a backfill cycle.
    driver.srun_job_id = int(await side.retry(as_user(0, SBATCH_SLEEP)))
    await driver.submit_to_full_partition(FULL_PARTITION_JOBS)

    # The first jobs fit and are submitted in order, so that both sides begin with nearly the same running jobs.
    batches, free_cpus = generate_batches(driver.site, seed=1), 0.8 * CORES * len(driver.site.cpu_nodes)
    with driver.timed("first jobs"):
        while free_cpus > 0:
            await driver.submit(batch := next(batches))
            free_cpus -= sum(job.cpus for job in batch if not (job.gpus or job.is_chained))
        await driver.wait_until(lambda: nodes.utilization_percent() > 60, settle_s)
    await side.retry(f"sh -c 'squeue -h -t R -j {driver.srun_job_id} | grep -q .'")

    # A low MaxTime keeps the schedulers away from the growing backlog, which saves both sides minutes.
    for partition in MAX_MINUTES:
        await side.retry(f"scontrol update PartitionName={partition} MaxTime=1")
    timeout_s = options.backlog_timeout or options.scale_timeout(180)
    count = await _submit_concurrently(driver, "backlog", batches, options.jobs, BACKLOG_CLIENTS, timeout_s)
    error = f"cut short at {count:,} of {options.jobs:,} jobs after {timeout_s:g} s" if count < options.jobs else ""
    driver.record("backlog", count, "jobs", error)
    for partition, minutes in MAX_MINUTES.items():
        await side.retry(f"scontrol update PartitionName={partition} MaxTime={minutes}")

    await _submit_concurrently(driver, "burst", batches, max(options.jobs // 40, 1), BURST_CLIENTS, 5)
    driver.record("distinct resource requests", len(driver.resource_requests))
    await driver.wait_until(lambda: nodes.utilization_percent() > 85, settle_s)
    await driver.wait_until_idle(4, window_s=1)
    driver.record("running jobs", len(nodes.running))
    driver.record("utilization", nodes.utilization_percent(), "%")
    driver.record("memory", memory_mib(side.pid), "MiB")


async def _submit_concurrently(
    driver: Driver, label: str, batches: Iterator[list[Job]], count: int, client_count: int, duration_s: float
) -> int:
    """Submit whole batches until `count` jobs or `duration_s` is reached, and return the number of jobs."""
    start, cpu_s, submitted = time.monotonic(), driver.side.controller_cpu_s(), 0

    async def run_client() -> None:
        nonlocal submitted
        while submitted < count and time.monotonic() < start + duration_s:
            submitted += len(batch := next(batches))
            await driver.submit(batch)

    await asyncio.gather(*(run_client() for _ in range(client_count)))
    driver.record(f"{label}, rate", submitted / (time.monotonic() - start), "/s")
    cpu_ms = (driver.side.controller_cpu_s() - cpu_s) * 1000
    driver.record(f"{label}, controller CPU per job", cpu_ms / max(submitted, 1), "ms")
    return submitted


async def idle(driver: Driver) -> None:
    """Measure the daemons while there are no requests and no job ends."""
    side, node_processes = driver.side, driver.side.node_processes()
    controller_s, node_s = side.controller_cpu_s(), total_cpu_s(node_processes)
    await asyncio.sleep(IDLE_S)
    driver.record("CPU, controller", (side.controller_cpu_s() - controller_s) / IDLE_S * 100, "%")
    driver.record("CPU, real node", (total_cpu_s(node_processes) - node_s) / IDLE_S * 100, "%")
    driver.record("memory, real node", total_pss_mib(node_processes), "MiB")


async def requests(driver: Driver) -> None:
    """Measure the CPU time of each query alone: the first time, and the cheapest of up to three repetitions."""
    side, threads = driver.side, await driver.side.scheduler_threads()
    await driver.wait_until_idle(20, window_s=1)  # Work that the backlog has caused must not count for a query.
    for name in driver.query_names():
        start, helpers_s = time.monotonic(), side.helpers_cpu_s()
        cpu_ms, error = await _query_cpu_ms(driver, name, threads)
        driver.record(f"{name}, first, controller CPU", cpu_ms, "ms", error)
        if name == "REST jobs":
            for label, cpu_s in side.helpers_cpu_s().items():
                driver.record(f"{name}, first, {label} CPU", (cpu_s - helpers_s[label]) * 1000, "ms", error)
            continue  # It takes many seconds, and the phase `busy` repeats it.
        repeats = [await _query_cpu_ms(driver, name, threads)]
        while len(repeats) < 3 and time.monotonic() < start + 2:
            repeats.append(await _query_cpu_ms(driver, name, threads))
        costs_ms, errors = zip(*repeats, strict=True)
        driver.record(f"{name}, repeated, controller CPU", min(costs_ms), "ms", next(filter(None, errors), ""))


async def _query_cpu_ms(driver: Driver, name: str, scheduler_threads: list[int]) -> tuple[float, str]:
    """Return the controller's CPU time during a query, without that of scheduling, and the query's error."""

    def read_cpu_s() -> float:
        # The kernel updates a running thread's time at each tick. A tick between two readings would distort the result.
        while True:
            scheduler_s, total_s = threads_cpu_s(driver.side.pid, scheduler_threads), driver.side.controller_cpu_s()
            if threads_cpu_s(driver.side.pid, scheduler_threads) == scheduler_s:
                return total_s - scheduler_s

    await driver.submit_to_full_partition(1)  # At a real site, some job has always changed since the last query.
    await asyncio.sleep(0.1)
    cpu_s = read_cpu_s()
    if error := (await driver.query(name)).error:
        await driver.wait_until_idle(10)  # The controller may still be working on it.
    return max(read_cpu_s() - cpu_s, 0) * 1000, error


async def churn(driver: Driver) -> None:
    """Submit and end jobs at a steady rate, without steps or queries."""
    await SteadyLoad(driver, driver.options.seconds / 2, is_busy=False).run()


async def busy(driver: Driver) -> None:
    """Submit and end jobs at a steady rate while steps run and users poll."""
    side = driver.side
    await SteadyLoad(driver, driver.options.seconds, is_busy=True).run()
    # The default load lasts longer than bf_interval, so each side has backfilled the full queue by now.
    starts = (await side.retry("squeue -h -t PD -o %S")).split()
    driver.record("pending jobs", len(starts))
    driver.record("jobs with an expected start", sum(start[0].isdigit() for start in starts))
    driver.record("nodes not responding", len(await driver.unresponsive_nodes()))
    driver.record("memory", memory_mib(side.pid), "MiB")
    driver.record("peak memory, controller", memory_mib(side.pid, "VmHWM"), "MiB")
    driver.record("peak memory, controller's children", driver.children_peak_mib, "MiB")
    if slurmrestd := side.daemons.get("slurmrestd"):
        driver.record("peak memory, slurmrestd", memory_mib(slurmrestd.pid, "VmHWM"), "MiB")


async def account(driver: Driver) -> None:
    """Time an accounting change that affects no job, and the job listing after it."""
    await driver.wait_until_idle(3)
    with driver.timed("new account, then squeue"):
        await driver.side.retry("sacctmgr -i add account new")
        await driver.side.retry(as_user(0, "squeue"))


async def reconfigure(driver: Driver) -> None:
    """Time `scontrol reconfigure` and the first job start after it."""
    await driver.wait_until_idle(3)
    start, cpu_s = time.monotonic(), driver.side.controller_cpu_s()
    reply = await run("scontrol reconfigure", driver.request_timeout_s)
    launch = await driver.time_start(driver.probe_job("debug"), since=start)
    await driver.wait_until_idle(5)
    driver.record("reply", reply.seconds, "s", reply.error)
    driver.record("first job start", launch.seconds, "s", launch.error)
    driver.record("controller CPU", driver.side.controller_cpu_s() - cpu_s, "s")


async def restart(driver: Driver) -> None:
    """Kill all controllers, restart them, and time until a new job starts."""
    driver.side.kill_controllers()
    start = time.monotonic()
    await driver.side.start_controllers()
    driver.record("first reply", time.monotonic() - start, "s")
    launch = await driver.time_start(driver.probe_job("debug"), since=start)
    driver.record("first job start", launch.seconds, "s", launch.error)
    driver.record("controller CPU", driver.side.controller_cpu_s(), "s")


async def cancel(driver: Driver) -> None:
    """Cancel pending jobs for up to 15 seconds. Slurm 22.05's scancel sends one RPC per job."""
    side, list_pending = driver.side, "squeue -h -t PD -o %i"
    pending, cpu_s = (await side.retry(list_pending)).count("\n"), side.controller_cpu_s()
    outcome = await run("scancel -t PD", duration_s := 15 * driver.options.timeout_factor)
    cpu_s = side.controller_cpu_s() - cpu_s
    cancelled = pending - (await side.retry(list_pending)).count("\n")
    if cancelled <= 0:
        raise SiteError(f"no job was cancelled: {outcome.error}")
    driver.record("jobs", cancelled)
    driver.record("rate", cancelled / outcome.seconds, "/s", outcome.error if outcome.seconds < duration_s else "")
    driver.record("controller CPU per job", cpu_s * 1000 / cancelled, "ms")


async def repeat_busy(driver: Driver, sched_min_interval: int) -> None:
    """Reconfigure the controller with another `sched_min_interval`, and repeat the phase `busy`."""
    driver.side.write_slurm_config(sched_min_interval)
    await driver.side.retry("scontrol reconfigure")
    await driver.side.retry(f"sh -c 'scontrol show config | grep -qw sched_min_interval={sched_min_interval}'")
    await driver.time_start(driver.probe_job("debug"))
    await driver.wait_until(lambda: not driver.nodes.is_reporting, driver.request_timeout_s)
    await busy(driver)
