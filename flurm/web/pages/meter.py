"""What a job uses over time.

When its page is first opened its nodes tell what they have noted (`flurm.node.course`). From then on until it ends they
are asked what sstat asks: often at first, and more seldom the longer that has gone on.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import OrderedDict
from typing import NamedTuple

import anyio.to_thread

from actors.environment import ControllerEnvironment
from flurm.accounting.measured import from_wire
from flurm.bridge import step_ids
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.registry import CPU, MEMORY
from flurm.web.pages.probes import WAITED_S, NotToBeHad, Probes
from protocol.constants import BATCH_STEP, MessageType
from protocol.messages import StepStat

__all__ = ["Meter", "Sample"]

MOST_JOBS, OF_ONE_USER = 128, 32
"""Beyond, the one that was looked at longest ago is dropped."""
MOST_SAMPLES, OF_THE_PAST = 240, 120
MOST_PLACES = 32
"""Steps on nodes that are asked for one sample; of a job that has more, they stand for the others."""
FIRST_PAUSE_S, LONGEST_PAUSE_S = 2.0, 60.0
_NOTED = re.compile(rb"^([0-9]{1,12}\.[0-9]) ([0-9]{1,12}\.[0-9]) ([0-9]{1,18}) ([0-9]{1,18})\n", re.MULTILINE)


class Sample(NamedTuple):
    """How many CPUs were busy from `since_s` to `at_s`, and the memory that was held then."""

    since_s: float
    at_s: float
    cpus: float
    memory_mib: float


class _Place(NamedTuple):
    step: int
    node: str
    start_s: int


class _Watched(NamedTuple):
    uid: int
    samples: list[Sample]
    task: asyncio.Task[None]
    past: asyncio.Task[None]


class Meter:
    """For the coroutines of one event loop; `samples` may be read by any thread."""

    def __init__(self, env: ControllerEnvironment, probes: Probes) -> None:
        self._env, self._probes = env, probes
        self._watched: OrderedDict[tuple[int, int], _Watched] = OrderedDict()

    def watch(self, job: Job) -> None:
        """Fetch the past of this run of a job, if it has begun, and measure it from now on."""
        key, uid = (job.id, job.start_s), job.spec.user_id
        if key in self._watched:
            self._watched.move_to_end(key)
        elif job.state is not JobState.PENDING and job.node_names:
            his = [each for each, watched in self._watched.items() if watched.uid == uid]
            if len(his) >= OF_ONE_USER or len(self._watched) >= MOST_JOBS:
                dropped = self._watched.pop(his[0] if len(his) >= OF_ONE_USER else next(iter(self._watched)))
                dropped.past.cancel()
                dropped.task.cancel()
            samples: list[Sample] = []
            past = asyncio.create_task(self._recall(job, samples))
            self._watched[key] = _Watched(uid, samples, asyncio.create_task(self._measure(job, samples, past)), past)

    async def recalled(self, job: Job) -> None:
        """Wait a moment for the past of a job that is watched."""
        if watched := self._watched.get((job.id, job.start_s)):
            await asyncio.wait([watched.past], timeout=WAITED_S)

    def samples(self, job: Job) -> list[Sample]:
        """What was measured of its last run."""
        watched = self._watched.get((job.id, job.start_s))
        return list(watched.samples) if watched else []

    async def _recall(self, run: Job, samples: list[Sample]) -> None:
        names = run.node_names[:MOST_PLACES]
        noted = b"".join(await asyncio.gather(*(self._probes.course(run, name) for name in names)))
        if noted:
            samples += await anyio.to_thread.run_sync(past_of, noted, run.start_s, len(run.node_names) / len(names))

    async def _measure(self, run: Job, samples: list[Sample], past: asyncio.Task[None]) -> None:
        await past
        began_s, before = time.time(), dict[_Place, tuple[float, int]]()
        while (job := self._env.published.cluster.jobs.get(run.id)) and job.start_s == run.start_s:
            if job.state not in (JobState.RUNNING, JobState.SUSPENDED):
                return
            places = self._places(job)
            asked = places[:MOST_PLACES]
            answers = await asyncio.gather(*(self._used(job, place) for place in asked))
            now_s, told = time.time(), {place: used for place, used in zip(asked, answers, strict=True) if used}
            if told:
                cpus, scale = 0.0, len(places) / len(asked)
                for place, (cpu_ms, _) in told.items():
                    then_s, then_ms = before.get(place, (place.start_s, 0))
                    cpus += max(0, cpu_ms - then_ms) / 1000 / max(1.0, now_s - then_s)
                if samples and not before:  # that is the mean since the start, and the past has told more
                    cpus = samples[-1].cpus / scale
                before = {place: (now_s, cpu_ms) for place, (cpu_ms, _) in told.items()}
                mib = sum(held for _, held in told.values()) / (1 << 20)
                samples.append(Sample(samples[-1].at_s if samples else job.start_s, now_s, cpus * scale, mib * scale))
                samples[:] = thinned(samples) if len(samples) > MOST_SAMPLES else samples
            await asyncio.sleep(min(LONGEST_PAUSE_S, max(FIRST_PAUSE_S, len(asked) / 2, (now_s - began_s) / 60)))

    def _places(self, job: Job) -> list[_Place]:
        steps = self._env.published.cluster.steps.get(job.id)
        script = [_Place(BATCH_STEP, job.batch_host, job.start_s)] if job.is_batch and job.batch_host else []
        running = steps.running if steps else ()
        return script + [_Place(step.id, share.node, step.start_s) for step in running for share in step.shares]

    async def _used(self, job: Job, place: _Place) -> tuple[int, int] | None:
        """Milliseconds of CPU time so far, and bytes of memory."""
        step = step_ids.to_wire(job.id, place.step)
        try:
            answer = await self._probes.ask(place.node, MessageType.REQUEST_JOB_STEP_STAT, step, job)
        except NotToBeHad:
            return None
        gauges = from_wire(answer.jobacct).gauges if isinstance(answer, StepStat) and answer.jobacct else ()
        totals = {each.tres: each.total for each in gauges if each.way == "in"}
        return (totals[CPU], totals.get(MEMORY, 0)) if CPU in totals else None


def past_of(noted: bytes, start_s: int, scale: float = 1.0) -> list[Sample]:
    """What nodes have noted of a job's steps since it began, added up for times of equal length."""
    found = _NOTED.findall(noted)
    read = ((max(float(since), start_s), float(at), int(cpu_ms), int(held)) for since, at, cpu_ms, held in found)
    lines = [line for line in read if line[1] > line[0]]
    if not lines:
        return []
    span_s = max(line[1] for line in lines) - start_s
    count = max(1, min(OF_THE_PAST, int(span_s)))
    width_s, cpus, mib = span_s / count, [0.0] * count, [0.0] * count
    for since_s, at_s, cpu_ms, held in lines:
        first, last = (since_s - start_s) / width_s, (at_s - start_s) / width_s
        for at in range(int(first), min(count, int(last) + 1)):
            share = scale * (min(last, at + 1) - max(first, at))
            cpus[at] += share * cpu_ms / 1000 / (at_s - since_s)
            mib[at] += share * held / (1 << 20)
    return [Sample(start_s + at * width_s, start_s + (at + 1) * width_s, cpus[at], mib[at]) for at in range(count)]


def thinned(samples: list[Sample]) -> list[Sample]:
    """One fewer: the two neighbours that cover least time become one, with their mean of CPUs and their peak."""
    at = min(range(len(samples) - 1), key=lambda at: samples[at + 1].at_s - samples[at].since_s)
    one, other = samples[at : at + 2]
    busy_s = sum(each.cpus * (each.at_s - each.since_s) for each in (one, other))
    cpus = busy_s / max(other.at_s - one.since_s, 1e-3)
    both = Sample(one.since_s, other.at_s, cpus, max(one.memory_mib, other.memory_mib))
    return [*samples[:at], both, *samples[at + 2 :]]
