"""The web UI's schedule forecast, which simulates the scheduler as `flurm plan` does.

The simulation is expensive. It runs in the background, is shared by all users, and is followed by a cooldown many times
as long as it took. With a long queue, even one simulated scheduling cycle would exceed the time limit, so the forecast
then shows only the running jobs and the real scheduler's backfill reservations.
"""

import asyncio
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import anyio.to_thread

from actors.sched_plugin import create_policies
from flurm.bridge.info.jobs import time_limit_min
from flurm.controller.environment import ControllerEnvironment
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.sched.diagnostics.what_if import WhatIfSimulation
from flurm.slurm.name_service import groups_of
from flurm.util.work_time import work_time_s

HORIZON_S = 7 * 24 * 3600
MAX_COMPUTE_S = 1.0
COOLDOWN_FACTOR = 20
MAX_WAIT_S = 1.5
MAX_AGE_S = 30
MAX_SIMULATED_PENDING, MAX_SIMULATED_PLANNED = 2000, 200


class Forecast(NamedTuple):
    """The predicted job runs in order of start time, complete up to `cut_s` if that is set.

    `version` is that of the cluster state from which the forecast was computed.
    """

    runs: list[Job]
    cut_s: int | None
    created_s: int
    version: int


class ForecastCache:
    """The latest schedule forecast, recomputed in the background. Use it from one event loop."""

    def __init__(self, env: ControllerEnvironment) -> None:
        """Start without a schedule forecast. The first request for one starts the simulation."""
        self._env = env
        self._last: Forecast | None = None
        self._task: asyncio.Task[None] | None = None
        self._cooldown_until_s = 0.0

    async def get_latest(self, cluster: Cluster, now_s: int) -> Forecast | None:
        """Return the latest forecast, refreshing it if it is stale, or None until the first one is ready."""
        last, is_computing = self._last, self._task is not None and not self._task.done()
        is_stale = last is None or last.version != cluster.version or now_s > last.created_s + MAX_AGE_S
        if is_stale and not is_computing and time.monotonic() >= self._cooldown_until_s:
            self._task = asyncio.create_task(
                anyio.to_thread.run_sync(self._compute, cluster, now_s, abandon_on_cancel=True)
            )
            await asyncio.wait([self._task], timeout=MAX_WAIT_S)
        return self._last

    def _compute(self, cluster: Cluster, now_s: int) -> None:
        """Simulate the schedule within a CPU time limit, and store the forecast.

        Then block further simulations for a multiple of the CPU time that this one took.
        """
        started_s = work_time_s()
        try:
            answer = self._env.read_replica.ask(_forecast_in_replica, now_s)
            self._last = (answer and answer.value) or _forecast(self._env, cluster, now_s)
        finally:
            self._cooldown_until_s = time.monotonic() + COOLDOWN_FACTOR * (work_time_s() - started_s)


def _forecast_in_replica(view: Any, now_s: int) -> Forecast:
    return _forecast(view.env, view.cluster, now_s)


def _forecast(env: ControllerEnvironment, cluster: Cluster, now_s: int) -> Forecast:
    """Predict the job runs of a state, as far as a simulation gets within its CPU time limit."""
    runs, simulated, cut_s = _simulate(env, cluster, now_s, time.thread_time() + MAX_COMPUTE_S)
    runs += () if cut_s is None else _backfill_runs(cluster, simulated, cut_s)
    return Forecast(sorted(runs, key=lambda job: (job.start_s, job.id)), cut_s, now_s, cluster.version)


def _simulate(
    env: ControllerEnvironment, cluster: Cluster, now_s: int, cpu_deadline_s: float
) -> tuple[list[Job], Cluster, int | None]:
    """Return the started runs, the last state and the time that the simulation reached if it was cut."""
    if len(cluster.pending) > MAX_SIMULATED_PENDING or len(cluster.planned) > MAX_SIMULATED_PLANNED:
        return [cluster.jobs[job_id] for job_id in cluster.active], cluster, now_s
    policies = create_policies(env.config.scheduler_plugins, env.scheduler_plugins)
    replay = WhatIfSimulation(cluster, now_s, policies, groups_of, env.config.fair_share_dampening_factor)
    cut_s = replay.run_until(now_s + HORIZON_S, lambda: time.thread_time() > cpu_deadline_s)
    return replay.started_runs(), replay.cluster, cut_s


def _backfill_runs(cluster: Cluster, simulated: Cluster, after_s: int) -> Iterator[Job]:
    """Yield the real scheduler's backfill reservations for jobs that the simulation did not reach."""
    for job in map(cluster.jobs.__getitem__, cluster.planned):
        if job.id in simulated.pending and job.start_s > after_s:
            end_s = job.start_s + 60 * time_limit_min(job, cluster.partitions.get(job.partition))
            yield job.with_(end_s=end_s, node_names=tuple(cluster.names_in(job.planned_nodes)))
