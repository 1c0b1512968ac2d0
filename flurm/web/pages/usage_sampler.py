"""Sampling of a job's CPU, GPU and memory use for the charts on its page.

When the page is first opened, the usage recorded so far is fetched from the job's nodes. They are then polled with
sstat's RPC, at increasing intervals, until the job ends. That RPC has only a mean for GPUs, so their recorded usage is
fetched again instead.
"""

import asyncio
import re
import time
from collections import OrderedDict
from typing import NamedTuple

import anyio.to_thread

from flurm.controller.environment import ControllerEnvironment
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.registry import CPU, MEMORY
from flurm.node.usage_history import GPU_PREFIX
from flurm.slurm import step_ids
from flurm.slurm.step_usage import from_wire
from flurm.web.pages.probes import MAX_WAIT_S, NodeProbes, NodeQueryError, RefreshingCache
from protocol.constants import BATCH_STEP, MessageType
from protocol.messages import StepStat

MAX_JOBS, MAX_JOBS_PER_USER = 128, 32
"""Beyond these limits, the least recently viewed job is dropped."""
MAX_SAMPLES, MAX_HISTORY_SAMPLES = 240, 120
MAX_SOURCES = 32
"""The number of (step, node) pairs queried for one sample. A larger job's usage is extrapolated."""
MIN_INTERVAL_S, MAX_INTERVAL_S = 2.0, 60.0
GPU_TTL_S, FINISHED_GPU_TTL_S = 5.0, 300.0
_HISTORY_LINE = rb"([0-9]{1,12}\.[0-9]) ([0-9]{1,12}\.[0-9]) ([0-9]{1,18}) ([0-9]{1,18})\n"


class UsageSample(NamedTuple):
    """The mean number of busy CPUs, or else GPUs, from `since_s` to `at_s`, and the memory in use."""

    since_s: float
    at_s: float
    cpus: float
    memory_mib: float


class _StepOnNode(NamedTuple):
    """A job step on one node, which is queried for its usage."""

    step: int
    node: str
    start_s: int


class _WatchedJob(NamedTuple):
    """The owner, CPU and memory samples, and sampling tasks of a job viewed in the web UI."""

    uid: int
    samples: list[UsageSample]
    task: asyncio.Task[None]
    history_task: asyncio.Task[None]


class UsageSampler:
    """A collector of usage samples for the jobs that users are viewing.

    Use it from one event loop. Only `samples` may be called from other threads.
    """

    def __init__(self, env: ControllerEnvironment, probes: NodeProbes) -> None:
        """Prepare to sample jobs' CPU and memory use from nodes; nothing starts before `watch`."""
        self._env, self._probes = env, probes
        self._watched: OrderedDict[tuple[int, int], _WatchedJob] = OrderedDict()
        self._gpu_histories = RefreshingCache()

    def watch(self, job: Job) -> None:
        """Start collecting a job's past and ongoing CPU and memory use, if the job has started.

        At the limit on sampled jobs, the least recently viewed one is dropped.
        """
        key, uid = (job.id, job.start_s), job.spec.user_id
        if key in self._watched:
            self._watched.move_to_end(key)
        elif job.state is not JobState.PENDING and job.node_names:
            user_keys = [other_key for other_key, watched in self._watched.items() if watched.uid == uid]
            if len(user_keys) >= MAX_JOBS_PER_USER or len(self._watched) >= MAX_JOBS:
                dropped = self._watched.pop(
                    user_keys[0] if len(user_keys) >= MAX_JOBS_PER_USER else next(iter(self._watched))
                )
                dropped.history_task.cancel()
                dropped.task.cancel()
            samples: list[UsageSample] = []
            history_task = asyncio.create_task(self._fetch_history(job, samples))
            self._watched[key] = _WatchedJob(
                uid, samples, asyncio.create_task(self._sample_until_finished(job, samples, history_task)), history_task
            )

    async def wait_for_history(self, job: Job) -> None:
        """Wait briefly for the job's past CPU and memory use to arrive, if `watch` requested it."""
        if watched := self._watched.get((job.id, job.start_s)):
            await asyncio.wait([watched.history_task], timeout=MAX_WAIT_S)

    def samples(self, job: Job) -> list[UsageSample]:
        """Return the CPU and memory samples of the job's latest run, or [] if it is not being sampled."""
        watched = self._watched.get((job.id, job.start_s))
        return list(watched.samples) if watched else []

    async def gpu_samples(self, job: Job) -> list[UsageSample]:
        """Return the GPU use that the nodes have recorded for the job's latest run. It may be slightly out of date."""

        async def fetch(previous: list[UsageSample] | None) -> list[UsageSample] | None:
            return await self._read_history(job, GPU_PREFIX) or previous

        if job.state is JobState.PENDING or not job.node_names:
            return []
        ttl_s = FINISHED_GPU_TTL_S if job.state.is_finished else max(GPU_TTL_S, min(len(job.node_names), MAX_SOURCES))
        return await self._gpu_histories.get((job.id, job.start_s, job.state.is_finished), fetch, ttl_s) or []

    async def _fetch_history(self, run: Job, samples: list[UsageSample]) -> None:
        """Append the usage that the job's nodes have recorded to `samples`."""
        samples += await self._read_history(run, "")

    async def _read_history(self, run: Job, prefix: str) -> list[UsageSample]:
        names = run.node_names[:MAX_SOURCES]
        recorded = b"".join(await asyncio.gather(*(self._probes.fetch_usage_history(run, name) for name in names)))
        if not recorded:
            return []
        scale = len(run.node_names) / len(names)
        return await anyio.to_thread.run_sync(parse_usage_history, recorded, run.start_s, scale, prefix)

    async def _sample_until_finished(
        self, run: Job, samples: list[UsageSample], history_task: asyncio.Task[None]
    ) -> None:
        """Poll the job's nodes for CPU and memory use, appending to `samples` until this run ends.

        First wait for `history_task`, which fetches the usage that the nodes recorded earlier.
        """
        await history_task
        started_s, previous = time.time(), dict[_StepOnNode, tuple[float, int]]()
        while (job := self._env.published.cluster.jobs.get(run.id)) and job.start_s == run.start_s:
            if job.state not in (JobState.RUNNING, JobState.SUSPENDED):
                return
            sources = self._running_steps(job)
            queried = sources[:MAX_SOURCES]
            results = await asyncio.gather(*(self._query_usage(job, source) for source in queried))
            now_s, usage = time.time(), {source: used for source, used in zip(queried, results, strict=True) if used}
            if usage:
                cpus, scale = 0.0, len(sources) / len(queried)
                for source, (cpu_ms, _) in usage.items():
                    previous_s, previous_ms = previous.get(source, (source.start_s, 0))
                    cpus += max(0, cpu_ms - previous_ms) / 1000 / max(1.0, now_s - previous_s)
                # The first reading is the mean since the start. The history is more precise.
                if samples and not previous:
                    cpus = samples[-1].cpus / scale
                previous = {source: (now_s, cpu_ms) for source, (cpu_ms, _) in usage.items()}
                mib = sum(memory_bytes for _, memory_bytes in usage.values()) / (1 << 20)
                samples.append(
                    UsageSample(samples[-1].at_s if samples else job.start_s, now_s, cpus * scale, mib * scale)
                )
                samples[:] = merge_shortest_pair(samples) if len(samples) > MAX_SAMPLES else samples
            await asyncio.sleep(min(MAX_INTERVAL_S, max(MIN_INTERVAL_S, len(queried) / 2, (now_s - started_s) / 60)))

    def _running_steps(self, job: Job) -> list[_StepOnNode]:
        """Return an entry for the batch script and for each node of each running step."""
        steps = self._env.published.cluster.steps.get(job.id)
        script = [_StepOnNode(BATCH_STEP, job.batch_host, job.start_s)] if job.is_batch and job.batch_host else []
        running = steps.running if steps else ()
        return script + [_StepOnNode(step.id, share.node, step.start_s) for step in running for share in step.shares]

    async def _query_usage(self, job: Job, source: _StepOnNode) -> tuple[int, int] | None:
        """Return a step's (CPU milliseconds, memory bytes) on one node, or None if unavailable."""
        step = step_ids.to_wire(job.id, source.step)
        try:
            response = await self._probes.call_node(source.node, MessageType.REQUEST_JOB_STEP_STAT, step, job)
        except NodeQueryError:
            return None
        gauges = from_wire(response.jobacct).gauges if isinstance(response, StepStat) and response.jobacct else ()
        totals = {gauge.tres: gauge.total for gauge in gauges if gauge.direction == "in"}
        return (totals[CPU], totals.get(MEMORY, 0)) if CPU in totals else None


def parse_usage_history(recorded: bytes, start_s: int, scale: float = 1.0, prefix: str = "") -> list[UsageSample]:
    """Parse the step usage that nodes have recorded, and sum it into equal intervals from `start_s`.

    `scale` multiplies the usage, to extrapolate from some of a job's nodes to all of them. `prefix` selects the kind of
    line.
    """
    matches = re.findall(b"^" + prefix.encode() + _HISTORY_LINE, recorded, re.MULTILINE)
    parsed = (
        (max(float(since), start_s), float(at), int(cpu_ms), int(memory_bytes))
        for since, at, cpu_ms, memory_bytes in matches
    )
    lines = [line for line in parsed if line[1] > line[0]]
    if not lines:
        return []
    span_s = max(line[1] for line in lines) - start_s
    count = max(1, min(MAX_HISTORY_SAMPLES, int(span_s)))
    width_s, cpus, mib = span_s / count, [0.0] * count, [0.0] * count
    for since_s, at_s, cpu_ms, memory_bytes in lines:
        first, last = (since_s - start_s) / width_s, (at_s - start_s) / width_s
        for at in range(int(first), min(count, int(last) + 1)):
            share = scale * (min(last, at + 1) - max(first, at))
            cpus[at] += share * cpu_ms / 1000 / (at_s - since_s)
            mib[at] += share * memory_bytes / (1 << 20)
    return [UsageSample(start_s + at * width_s, start_s + (at + 1) * width_s, cpus[at], mib[at]) for at in range(count)]


def merge_shortest_pair(samples: list[UsageSample]) -> list[UsageSample]:
    """Merge the two adjacent samples that span the least time, using their mean CPUs and peak memory."""
    index = min(range(len(samples) - 1), key=lambda index: samples[index + 1].at_s - samples[index].since_s)
    first, second = samples[index : index + 2]
    busy_s = sum(sample.cpus * (sample.at_s - sample.since_s) for sample in (first, second))
    cpus = busy_s / max(second.at_s - first.since_s, 1e-3)
    merged = UsageSample(first.since_s, second.at_s, cpus, max(first.memory_mib, second.memory_mib))
    return [*samples[:index], merged, *samples[index + 2 :]]
