"""The phases of the benchmark, in the order in which they run. Each continues with the site that the last one left."""

import asyncio
import functools
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence

from bench.site_load.copies import copy_backlog
from bench.site_load.driver import Driver
from bench.site_load.isolation import without_delayed_acks
from bench.site_load.load import FULL_PARTITION_JOBS, SteadyLoad
from bench.site_load.processes import SiteError, as_user, memory_mib, run, threads_cpu_s, total_cpu_s, total_pss_mib
from bench.site_load.queries import QUERIES, REST_QUERY
from bench.site_load.site import CORES
from bench.site_load.workload import Job, generate_batches, running_jobs

FILL_CLIENTS = 32
FILL_WAVE = 450
"""Two waves fit in default_queue_depth. slurmctld would leave the jobs beyond it to its next periodic pass."""
CLIENT_SAMPLES = 21
EARLY_QUERIES = ("squeue -j", "sinfo", "sshare", "squeue")
MEMORY_INTERVAL_S = 0.5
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
    driver.record("memory", side.controller_memory_mib(), "MiB")


async def clients(driver: Driver) -> None:
    """Time each side's own squeue and sbatch on an empty queue. No shell or other program runs before them."""
    directory = await driver.side.install_clients()
    await driver.wait_until_idle()
    for name, arguments in (("squeue", ""), ("sbatch", "-H -J held --wrap true")):
        command = f"{directory / name} {arguments}"
        first, *others = [await run(command, driver.request_timeout_s) for _ in range(1 + CLIENT_SAMPLES)]
        driver.record(f"{name}, first", first.seconds * 1000, "ms", first.error)
        driver.record_percentiles(name, others)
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
        await driver.wait_until(lambda: nodes.terminations >= count, "all nodes to be told to end the job", 0.01)
        await driver.wait_until(lambda: not nodes.is_reporting, "the epilog reports to be accepted", 0.01)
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
    """Start the same jobs on the same nodes until no core is free, and queue the backlog behind them."""
    side, nodes, options = driver.side, driver.nodes, driver.options
    driver.srun_job_id = int(await side.retry(as_user(0, SBATCH_SLEEP)))
    jobs = running_jobs(driver.site)
    driver.expected_launches = nodes.launches + len(driver.site.full_nodes) + len(jobs)
    with driver.timed("filling the nodes"):
        for first in range(0, len(jobs), FILL_WAVE):
            await driver.wait_until(functools.partial(_are_running, driver, first - FILL_WAVE), "jobs to start", 0.02)
            await _submit_concurrently(driver, ([job] for job in jobs[first : first + FILL_WAVE]))
        await driver.wait_until(lambda: nodes.utilization_percent() == 100, "the jobs that fill the nodes to start")
    await driver.submit_to_full_partition(FULL_PARTITION_JOBS)
    await driver.wait_until(lambda: nodes.launches >= driver.expected_launches, "the partition `full` to fill")
    await side.retry(f"sh -c 'squeue -h -t R -j {driver.srun_job_id} | grep -q .'")
    driver.record("running jobs", len(nodes.running))

    driver.job_ids.clear()
    with driver.timed("submitting the backlog"):
        await _submit_concurrently(driver, _take(generate_batches(driver.site, seed=1), options.jobs // options.copies))
    if options.copies > 1:
        await _multiply_backlog(driver)
    driver.record("backlog", len(driver.job_ids), "jobs")
    driver.record("distinct resource requests", len(driver.resource_requests))
    driver.require_no_further_starts()
    driver.record("memory", side.controller_memory_mib(), "MiB")


def _are_running(driver: Driver, count: int) -> bool:
    return len(driver.nodes.running) >= count


def _take(batches: Iterator[list[Job]], count: int) -> Iterator[list[Job]]:
    """Yield batches with `count` jobs in all."""
    while count > 0:
        yield (batch := next(batches)[:count])
        count -= len(batch)


async def _submit_concurrently(driver: Driver, batches: Iterator[Sequence[Job]]) -> None:
    async def run_client() -> None:
        for batch in batches:
            await driver.submit(batch)

    await asyncio.gather(*(run_client() for _ in range(FILL_CLIENTS)))


async def _multiply_backlog(driver: Driver) -> None:
    """Restart FLURM with copies of the backlog, and wait until it has evaluated the whole queue once."""
    side, start = driver.side, time.monotonic()
    side.kill_controllers()
    driver.job_ids += copy_backlog(driver.site, side.directory / "ctl1", driver.job_ids)
    driver.record("copying the backlog", time.monotonic() - start, "s")
    await side.start_controllers()
    with driver.timed("first backfill cycle"):
        await side.wait_for_backfill(after_s=0)
    driver.record("scheduler threads' CPU", threads_cpu_s(side.pid, await side.scheduler_threads()), "s")


async def idle(driver: Driver) -> None:
    """Measure the daemons while there are no requests and no job ends."""
    side, node_processes = driver.side, driver.side.node_processes()
    controller_s, node_s = side.controller_cpu_s(), total_cpu_s(node_processes)
    await asyncio.sleep(IDLE_S)
    driver.record("CPU, controller", (side.controller_cpu_s() - controller_s) / IDLE_S * 100, "%")
    driver.record("CPU, real node", (total_cpu_s(node_processes) - node_s) / IDLE_S * 100, "%")
    driver.record("memory, real node", total_pss_mib(node_processes), "MiB")


async def requests(driver: Driver) -> None:
    """Measure the CPU time of each query alone: the first time, and the cheapest of three repetitions.

    Before that, some queries run while the controller still has work from the backlog, which then counts for them.
    """
    threads = await driver.side.scheduler_threads()
    for name in filter(driver.query_names().__contains__, EARLY_QUERIES):
        cpu_ms, error = await _query_cpu_ms(driver, name, threads)
        driver.record(f"{name}, right after the backlog, controller CPU", cpu_ms, "ms", error)
    with driver.timed("settling"):  # Work that the backlog has caused must not count for a query.
        await driver.wait_until_idle(window_s=1)
    for name in driver.query_names():
        if name != REST_QUERY:
            costs_ms, errors = zip(*[await _query_cpu_ms(driver, name, threads) for _ in range(4)], strict=True)
            driver.record(f"{name}, first, controller CPU", costs_ms[0], "ms", errors[0])
            driver.record(f"{name}, repeated, controller CPU", min(costs_ms[1:]), "ms", max(errors[1:]))


async def rest(driver: Driver) -> None:
    """Measure the CPU time of the first listing of all jobs through REST, which takes slurmrestd half a minute."""
    side, threads = driver.side, await driver.side.scheduler_threads()
    await driver.wait_until_idle(window_s=1)
    helpers_s = side.helpers_cpu_s()
    cpu_ms, error = await _query_cpu_ms(driver, REST_QUERY, threads)
    driver.record("CPU, controller", cpu_ms, "ms", error)
    for label, cpu_s in side.helpers_cpu_s().items():
        driver.record(f"CPU, {label}", (cpu_s - helpers_s[label]) * 1000, "ms", error)


async def _query_cpu_ms(driver: Driver, name: str, scheduler_threads: list[int]) -> tuple[float, str]:
    """Return the CPU time of the controller's processes during a query, without scheduling, and the query's error."""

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
        await driver.wait_until_idle()  # The controller may still be working on it.
    return max(read_cpu_s() - cpu_s, 0) * 1000, error


async def churn(driver: Driver) -> None:
    """Submit and end jobs at a steady rate, without steps or queries."""
    await SteadyLoad(driver, driver.options.seconds / 2, is_busy=False).run()


async def busy(driver: Driver) -> None:
    """Submit and end jobs at a steady rate while steps run and users poll."""
    side, memory_samples_mib = driver.side, list[float]()
    for name in driver.query_names():  # The load finds the same caches, whichever phases have run before.
        if QUERIES[name].lists_all_jobs and name != REST_QUERY:
            outcome = await driver.query(name)
            driver.record(f"{name}, before the load", outcome.seconds * 1000, "ms", outcome.error)
    outcome = await run(as_user(0, str(await side.install_clients() / "squeue")), driver.request_timeout_s)
    driver.record("own squeue, before the load", outcome.seconds * 1000, "ms", outcome.error)
    load = asyncio.create_task(SteadyLoad(driver, driver.options.seconds, is_busy=True).run())
    while not load.done():  # A child may exit before its peak could be read.
        memory_samples_mib.append(await asyncio.to_thread(side.controller_memory_mib))
        await asyncio.wait([load], timeout=MEMORY_INTERVAL_S)
    await load
    # The default load lasts longer than bf_interval, so each side has backfilled the full queue by now.
    starts = (await side.retry("squeue -h -t PD -o %S")).split()
    driver.record("pending jobs", len(starts))
    driver.record("jobs with an expected start", sum(start[0].isdigit() for start in starts))
    driver.record("nodes not responding", len(await driver.unresponsive_nodes()))
    driver.record("peak memory, controller", max(memory_samples_mib), "MiB")
    driver.record("peak resident memory, main process", memory_mib(side.pid, "VmHWM"), "MiB")
    if slurmrestd := side.daemons.get("slurmrestd"):
        driver.record("peak memory, slurmrestd", memory_mib(slurmrestd.pid, "VmHWM"), "MiB")


async def account(driver: Driver) -> None:
    """Time an accounting change that affects no job, and the job listing after it."""
    await driver.wait_until_idle()
    with driver.timed("new account, then squeue"):
        await driver.side.retry("sacctmgr -i add account new")
        await driver.side.retry(as_user(0, "squeue"))


async def reconfigure(driver: Driver) -> None:
    """Time `scontrol reconfigure` and the first job start after it."""
    await driver.wait_until_idle()
    start, cpu_s = time.monotonic(), driver.side.controller_cpu_s()
    reply = await run("scontrol reconfigure", driver.request_timeout_s)
    launch = await driver.time_start(driver.probe_job("debug"), since=start)
    await driver.wait_until_idle()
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


async def repeat_busy(driver: Driver, sched_min_interval: int) -> None:
    """Reconfigure the controller with another `sched_min_interval`, and repeat the phase `busy`."""
    driver.side.write_slurm_config(sched_min_interval)
    await driver.side.retry("scontrol reconfigure")
    await driver.side.retry(f"sh -c 'scontrol show config | grep -qw sched_min_interval={sched_min_interval}'")
    if (await driver.time_start(driver.probe_job("debug"))).error:
        raise SiteError("no job started after the reconfiguration")
    await driver.wait_until(lambda: not driver.nodes.is_reporting, "the nodes' registrations to be accepted")
    await busy(driver)
