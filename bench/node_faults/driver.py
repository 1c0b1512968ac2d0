"""The driver that plays a plan on all sides at the same time, so that other load on the host affects them alike."""

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from bench.load import BenchError
from bench.node_faults.cluster import Cluster
from bench.node_faults.plan import PROBE_NODES, TICK_S, Fault, Job, Plan
from bench.node_faults.scoring import Line, Recovery, Result, find_start, score_job
from bench.node_faults.sides import SIDES

START_TIMEOUT_S = 180


async def measure(plan: Plan, sides: Sequence[str], output: Path | None = None) -> dict[str, Result]:
    """Return the results of the named sides by label. Their logs are saved in `output`, even after an error."""
    # With too few threads, one side's slow commands would delay the faults of another.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(8 * len(sides)))
    with contextlib.ExitStack() as stack:
        clusters = []
        for name in sides:
            clusters.append(cluster := Cluster(SIDES[name], plan.node_without_data))
            stack.enter_context(cluster.sandbox)
            if output:
                stack.callback(cluster.save_logs, output / name)
        await asyncio.gather(*(_prepare(cluster, plan) for cluster in clusters))
        results = await asyncio.gather(*(_play(cluster, plan) for cluster in clusters))
        return {cluster.side.label: result for cluster, result in zip(clusters, results, strict=True)}


async def _prepare(cluster: Cluster, plan: Plan) -> None:
    await asyncio.to_thread(cluster.start)
    for partition in ("work", *PROBE_NODES):
        if not await _poll(partial(cluster.is_idle, partition), time.time() + START_TIMEOUT_S):
            raise BenchError(f"{cluster.side.label}: the nodes did not start; use --output to keep their logs")
    for job in plan.jobs:
        await asyncio.to_thread(cluster.submit, job, "work")


async def _play(cluster: Cluster, plan: Plan) -> Result:
    await asyncio.to_thread(cluster.run_client, "scontrol update PartitionName=work State=UP")
    start_s = time.time()
    end_s = start_s + plan.seconds
    states, recoveries, _ = await asyncio.gather(
        _read_states(cluster, end_s),
        asyncio.gather(*(_probe(cluster, plan, partition, end_s) for partition in PROBE_NODES)),
        asyncio.gather(*(_inject(cluster, fault, start_s, end_s) for fault in plan.faults)),
    )
    names = [f"{job.name}{index}" for job in plan.jobs for index in range(1, job.array_size + 1)]
    names += [job.name for job in plan.jobs if not job.array_size]
    scores = [score_job(cluster.read_log(name), end_s) for name in names]
    return Result(states, scores, dict(zip(PROBE_NODES, recoveries, strict=True)))


async def _read_states(cluster: Cluster, end_s: float) -> Counter[str]:
    await asyncio.sleep(end_s - time.time())
    return Counter((await asyncio.to_thread(cluster.run_client, "squeue -h -r -t all -p work -o %T")).split())


async def _inject(cluster: Cluster, fault: Fault, start_s: float, end_s: float) -> None:
    is_partition = fault.kind == "partition"
    await asyncio.sleep(start_s + fault.start_s - time.time())
    await asyncio.to_thread(cluster.disconnect if is_partition else cluster.power_off, fault.node)
    if start_s + fault.end_s < end_s:
        await asyncio.sleep(start_s + fault.end_s - time.time())
        await asyncio.to_thread(cluster.reconnect if is_partition else cluster.boot, fault.node)


async def _probe(cluster: Cluster, plan: Plan, partition: str, end_s: float) -> list[Recovery]:
    """Repeatedly start a two-node job, power off one of its nodes, and keep that node off until the job runs again."""
    recoveries: list[Recovery] = []
    for number, delay_s in enumerate(plan.probe_delays_s[partition]):
        job = Job(f"{partition}{number}", nodes=2, ticks=int(plan.seconds / TICK_S), user="bob")
        if not await _poll(partial(cluster.is_idle, partition), end_s):
            break
        await asyncio.to_thread(cluster.submit, job, partition)
        if not (ranks := await _wait_for_start(cluster, job, -1, end_s - delay_s)):
            break
        await asyncio.sleep(delay_s)
        victim = ranks[0 if partition == "batch" else 1]
        lost_s = await asyncio.to_thread(cluster.power_off, victim.node)
        if not (ranks := await _wait_for_start(cluster, job, victim.run, end_s)):
            return [*recoveries, Recovery(end_s - lost_s, has_rerun=False)]
        if (rerun_s := max(line.time_s for line in ranks)) < lost_s:
            raise BenchError(f"{cluster.side.label}: job {job.name} ran again without a fault; is the host overloaded?")
        recoveries.append(Recovery(rerun_s - lost_s))
        await asyncio.to_thread(cluster.run_client, f"scancel --name={job.name}")
        await asyncio.to_thread(cluster.boot, victim.node)
    return recoveries


async def _wait_for_start(cluster: Cluster, job: Job, after_run: int, end_s: float) -> list[Line] | None:
    return await _poll(lambda: find_start(cluster.read_log(job.name), after_run), end_s)


async def _poll[T](check: Callable[[], T], end_s: float) -> T | None:
    while time.time() < end_s:
        if value := await asyncio.to_thread(check):
            return value
        await asyncio.sleep(1)
    return None
