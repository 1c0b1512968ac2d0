"""The scheduler plugin interface and the built-in scheduling policies.

A policy is a class with a `name` and a `plan(cluster, order, now_s)` method. Other packages register policies in the
entry point group `flurm.schedulers`. `order` is the queue manager's order, which a policy may change. A policy may
cache data to save work, but the same cluster, order and time must always give the same plan.

The exception is an `incremental` policy inside the controller. Its built-in planner spreads the work over many short
cycles, so one plan covers only part of the queue.
"""

import time
from collections.abc import Callable
from typing import ClassVar, cast

import msgspec

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.sched.backfill import backfill_depth
from flurm.sched.incremental.lazy import LazyPlanner
from flurm.sched.incremental.planner import IncrementalPlanner
from flurm.sched.incremental.walk import Clock
from flurm.sched.plan import Plan
from flurm.sched.planner import Planner, scheduling_inputs
from flurm.sched.priority import per_user_fairshare
from flurm.sched.queue import PackedOrder, unpacked

MAX_SITE_FACTOR = 0x7FFFFFFD


class Policy:
    """Base class of scheduling policies. Subclasses implement `decide`."""

    name: ClassVar[str] = ""
    incremental: ClassVar[bool] = False
    """Whether `decide` may get partial plans from the built-in policy that it extends.

    Set this if `decide` calls `super().decide` once and returns its plan. A subclass that overrides `decide` or `plan`
    does not inherit it.
    """

    def __init_subclass__(cls, **kwargs: object) -> None:
        """Give a subclass with scheduling logic of its own complete plans, unless it asks otherwise."""
        super().__init_subclass__(**kwargs)
        nearest = next(vars(base) for base in cls.__mro__ if vars(base).keys() & {"incremental", "decide", "plan"})
        cls.incremental = nearest.get("incremental", False)

    def __init__(self) -> None:
        """Set up the caches through which a scheduling cycle reuses the work of the previous one."""
        self._seen: tuple[object, ...] = ()
        self._order: tuple[int, ...] = ()
        self._quiet_until_s: int | None = None
        self._planner: Planner | IncrementalPlanner = Planner()

    def limit_cycle_time(self, clock: Clock) -> None:
        """Switch to short cycles if the policy is `incremental`. `clock` returns monotonic seconds."""
        if self.incremental:
            self._planner = IncrementalPlanner(
                clock, reads_whole_queue=self._has_site_factor, cpu_clock=time.thread_time
            )
        self.use_controller_defaults()

    def give_way_to_events(self, latest_state: Callable[[], Cluster]) -> None:
        """End a short cycle early if a job is submitted or ends meanwhile. Call this after `limit_cycle_time`."""
        if isinstance(self._planner, IncrementalPlanner):
            self._planner.latest_state = latest_state

    def plan_lazily(self) -> None:
        """Decide as in the controller, but without a time budget or pending reasons. Workload replays call this."""
        if self.incremental:
            self._planner = LazyPlanner()
        self.use_controller_defaults()

    def use_controller_defaults(self) -> None:
        """Decide as this policy would if the controller ran it. Forecasts and simulations call this."""

    @property
    def _has_site_factor(self) -> bool:
        """Whether a subclass overrides `site_factor`."""
        return type(self).site_factor is not Policy.site_factor

    def plan(self, cluster: Cluster, order: tuple[int, ...], now_s: int) -> Plan | None:
        """Return the jobs to start and the pending reasons of the rest, or None to defer to the next plugin.

        If nothing has changed since the last cycle, return an empty plan without calling `decide`.
        """
        inputs = scheduling_inputs(cluster)
        if self._can_skip_cycle(inputs, now_s) and order == self._order:
            return Plan(wake_s=self._quiet_until_s)
        result = self.decide(cluster, order, now_s)
        if result is None:
            return None
        if self._has_site_factor:
            jobs = [cluster.jobs[job_id] for job_id in order]
            factors = (
                (job, max(-MAX_SITE_FACTOR, min(int(self.site_factor(cluster, job)), MAX_SITE_FACTOR))) for job in jobs
            )
            if changed := {job.id: factor for job, factor in factors if factor != job.spec.site_factor}:
                result = msgspec.structs.replace(result, site_factors=changed)
        self._seen, self._order = (() if result.is_news or result.progress else inputs), order
        self._quiet_until_s = result.wake_s
        return result

    def decide(self, cluster: Cluster, order: tuple[int, ...], now_s: int) -> Plan | None:
        """Compute the plan for one cycle. This must be a pure function.

        Args:
            cluster: The current cluster state.
            order: The IDs of the pending jobs, highest precedence first.
            now_s: The current time in seconds since the epoch.

        Returns:
            The plan, or None to defer to the next plugin.
        """
        raise NotImplementedError

    def site_factor(self, cluster: Cluster, job: Job) -> int:
        """Return the amount to add to a pending job's priority."""
        return job.spec.site_factor

    def _can_skip_cycle(self, inputs: tuple[object, ...], now_s: int) -> bool:
        """Return whether the last cycle changed nothing, had the same inputs, and no wake-up time is due."""
        if len(inputs) != len(self._seen) or any(new is not old for new, old in zip(inputs, self._seen, strict=True)):
            return False
        return self._quiet_until_s is None or now_s < self._quiet_until_s


class Fifo(Policy):
    """Strict queue order: a job that does not fit blocks its partition."""

    name = "fifo"
    incremental = True

    def decide(self, cluster: Cluster, order: tuple[int, ...], now_s: int) -> Plan:
        """Plan a cycle without backfill."""
        return self._planner.plan(cluster, order, now_s, depth=0)


class Backfill(Policy):
    """Backfill: later jobs may start if they do not delay a partition's first `depth` blocked jobs."""

    name = "backfill"
    incremental = True

    def __init__(self, depth: int | None = None) -> None:
        """Create a policy that reserves resources for the first `depth` blocked jobs of each partition.

        The default is 1, because a complete cycle plans all reservations after every event. If the controller runs
        the policy and it is `incremental`, only their total is limited. A configured depth takes precedence.

        Raise ValueError if `depth` is less than 1.
        """
        super().__init__()
        if depth is not None and depth < 1:
            raise ValueError(
                f"backfill depth must be at least 1 job per partition, not {depth}; use fifo to disable backfill"
            )
        self.depth, self._has_default_depth = depth or 1, depth is None

    def use_controller_defaults(self) -> None:
        """Remove the default limit of one reservation per partition if the policy is `incremental`."""
        if self.incremental and self._has_default_depth and self.depth == 1:
            self.depth = UNLIMITED

    def decide(self, cluster: Cluster, order: tuple[int, ...], now_s: int) -> Plan:
        """Plan a cycle with the cluster's configured backfill depth, or else the policy's."""
        depth = backfill_depth(cluster, self.depth)
        return self._planner.plan(cluster, order, now_s, depth=depth)


class Fairshare(Backfill):
    """Backfill over a queue in which users with less recent usage come first."""

    name = "fairshare"
    incremental = True

    def __init__(self, depth: int | None = None, half_life_s: int = per_user_fairshare.HALF_LIFE_S) -> None:
        """Create a policy in which a user's past usage loses half its weight every `half_life_s`.

        `depth` is the number of blocked jobs per partition that get a backfill reservation.
        """
        super().__init__(depth)
        self.half_life_s = half_life_s

    def decide(self, cluster: Cluster, order: tuple[int, ...], now_s: int) -> Plan:
        """Sort the queue by per-user fair share and plan a backfill cycle."""
        return super().decide(cluster, per_user_fairshare.reorder(cluster, order, now_s, self.half_life_s), now_s)


def run_policy(policy: Policy, cluster: Cluster, order: tuple[int, ...] | PackedOrder, now_s: int) -> Plan | None:
    """Return a policy's plan. Only the built-in policies that do not read the order get it packed."""
    if type(policy) in (Fifo, Backfill) and isinstance(policy._planner, IncrementalPlanner):
        return policy.plan(cluster, cast("tuple[int, ...]", order), now_s)
    return policy.plan(cluster, unpacked(order), now_s)


BUILT_IN: dict[str, type[Policy]] = {policy.name: policy for policy in (Fifo, Backfill, Fairshare)}
"""The policies that come with FLURM, by name."""
