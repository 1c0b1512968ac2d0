"""What is to be expected, as `flurm plan` finds it: the cluster run ahead by its own rules (`flurm.sched.replay`).

That may take long, so it is done beside the pages, once for all visitors, and not again before it has been at rest for
many times as long as it took.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import NamedTuple

import anyio.to_thread

from actors.environment import ControllerEnvironment
from actors.sched_plugin import policies_of
from flurm.bridge.shown.jobs import time_limit_min
from flurm.bridge.users import groups_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.sched.replay import Replay

__all__ = ["Foreseen", "Foresight"]

AHEAD_S = 7 * 24 * 3600
MOST_WORK_S = 1.0
REST = 20
WAITED_S = 1.5
OLD_S = 30


class Foreseen(NamedTuple):
    """Jobs as they would be in each of their runs, by start; until when that is complete; what it was made of."""

    runs: list[Job]
    until_s: int
    made_s: int
    version: int


class Foresight:
    """For the coroutines of one event loop."""

    def __init__(self, env: ControllerEnvironment) -> None:
        self._env = env
        self._last: Foreseen | None = None
        self._task: asyncio.Task[None] | None = None
        self._rests_until_s = 0.0

    async def newest(self, cluster: Cluster, now_s: int) -> Foreseen | None:
        """None while the first is being made."""
        last, is_at_work = self._last, self._task is not None and not self._task.done()
        is_old = last is None or last.version != cluster.version or now_s > last.made_s + OLD_S
        if is_old and not is_at_work and time.monotonic() >= self._rests_until_s:
            self._task = asyncio.create_task(
                anyio.to_thread.run_sync(self._make, cluster, now_s, abandon_on_cancel=True)
            )
            await asyncio.wait([self._task], timeout=WAITED_S)
        return self._last

    def _make(self, cluster: Cluster, now_s: int) -> None:
        env, began_s, until_s = self._env, time.thread_time(), now_s + AHEAD_S
        try:
            policies = policies_of(env.config.scheduler_plugins, env.scheduler_plugins)
            replay = Replay(cluster, now_s, policies, groups_of, env.config.fair_share_dampening_factor)
            for moment_s in replay.moments(until_s=until_s):
                if time.thread_time() > began_s + MOST_WORK_S:
                    until_s = moment_s
                    break
            runs = [*replay.runs, *map(replay.cluster.jobs.__getitem__, replay.cluster.active)]
            runs += _promised(cluster, replay.cluster, until_s) if until_s < now_s + AHEAD_S else ()
            self._last = Foreseen(sorted(runs, key=lambda job: (job.start_s, job.id)), until_s, now_s, cluster.version)
        finally:
            self._rests_until_s = time.monotonic() + REST * (time.thread_time() - began_s)


def _promised(cluster: Cluster, ahead: Cluster, after_s: int) -> Iterator[Job]:
    """Beyond where the replay has got to: the places that the real scheduler has in mind."""
    for job in map(cluster.jobs.get, ahead.pending):
        if job is not None and job.planned_nodes and job.start_s > after_s:
            end_s = job.start_s + 60 * time_limit_min(job, cluster.partitions.get(job.partition))
            yield job.with_(end_s=end_s, node_names=tuple(cluster.names_in(job.planned_nodes)))
