"""The pauses between scheduling cycles, which share the controller's CPU between scheduling and requests."""

import msgspec

from flurm.sched.results import Plan

SHORT_CYCLE_S = 0.005
"""A shorter cycle that started jobs has no cooldown, which would leave CPUs idle while the next jobs wait."""
COOLDOWN_FACTOR = 4.0
"""The cooldown after a cycle, as a multiple of its duration. This limits scheduling to a fifth of the time."""
MAX_IDLE_CREDIT_S = 0.1
"""Up to this much earlier idle time counts towards the cooldown of a cycle that started jobs.

On a busy host, one cycle in ten is delayed by unrelated work.
"""
TIMER_COOLDOWN_FACTOR = 49.0
"""The cooldown factor for cycles that only the periodic timer triggers."""
MAX_BATCH_DELAY_S = 0.1
"""The timer's cooldown also applies, up to this limit, after a cycle that only updated pending reasons, while no node
changes.

This avoids a commit for every few submissions. After a cycle with a time budget, it applies only in a flood.
"""
FLOOD_COMMANDS_PER_S = 60
"""Above this rate of other commands, such as a stream of submissions, work that starts no job makes way for them."""
FLOOD_WINDOW_S = 0.25
"""The period over which that rate is measured, and the longest pause between cycles that a flood causes."""
FLOOD_PAUSE_FACTOR = 10
MAX_COOLDOWN_S = 10.0
PRIORITY_BATCH_PAUSE_S = 0.1
"""The pause between the batches of a priority recalculation, which leaves most of the time to other work."""
FLOOD_PRIORITY_PAUSE_S = 0.5


class CyclePacing(msgspec.Struct):
    """The earliest times of the next cycle, on a monotonic clock."""

    resume_s: float = 0.0
    """The earliest start of the next cycle."""
    timer_resume_s: float = 0.0
    """The earliest start of a cycle that the periodic timer triggers."""
    batch_until_s: float = 0.0
    """The earliest start of the next cycle if no node has changed since the last one."""
    is_flooded: bool = False
    measured_s: float = 0.0
    expected_version: int = 0
    """The cluster's version at `measured_s`, plus the number of plans since."""

    @property
    def priority_pause_s(self) -> float:
        """The pause before the next batch of a priority recalculation."""
        return FLOOD_PRIORITY_PAUSE_S if self.is_flooded else PRIORITY_BATCH_PAUSE_S

    def measure_load(self, version: int, now_s: float) -> None:
        """Set `is_flooded` from the cluster's current version if a measuring period has ended."""
        if (period_s := now_s - self.measured_s) >= FLOOD_WINDOW_S:
            self.is_flooded = version - self.expected_version > FLOOD_COMMANDS_PER_S * period_s
            self.measured_s, self.expected_version = now_s, version

    def record_cycle(self, plan: Plan, start_s: float, end_s: float) -> float | None:
        """Set the times after a cycle. Return the delay until its unfinished work continues, or None."""
        self.expected_version += plan.is_news
        self.resume_s = next_cycle_time_s(self.resume_s, start_s, end_s, has_started=bool(plan.starts))
        self.timer_resume_s = end_s + min(TIMER_COOLDOWN_FACTOR * (end_s - start_s), MAX_COOLDOWN_S)
        has_acted, progress = plan.starts or plan.preemptions, plan.progress
        only_reasons = plan.outlooks and not has_acted
        self.batch_until_s = min(self.timer_resume_s, start_s + MAX_BATCH_DELAY_S) if only_reasons else 0.0
        if progress is None:
            return None
        self.resume_s = end_s if plan.starts else min(self.resume_s, end_s + progress.budget_s)
        pause_s = 0.0
        if self.is_flooded and not has_acted:
            pause_s = min(FLOOD_PAUSE_FACTOR * (end_s - start_s), FLOOD_WINDOW_S)
            self.batch_until_s = max(self.batch_until_s, end_s + pause_s)
        else:
            self.batch_until_s = 0.0
        return None if progress.resume_in_s is None else max(progress.resume_in_s, pause_s)


def next_cycle_time_s(allowed_s: float, start_s: float, end_s: float, *, has_started: bool) -> float:
    """Return the earliest start of the next scheduling cycle, which may be in the past.

    The pause is proportional to the duration of the finished cycle. `allowed_s` is the earliest time at which that
    cycle could have started, and `has_started` is whether it started any job.
    """
    duration_s = end_s - start_s
    cooldown_s = min(COOLDOWN_FACTOR * duration_s, MAX_COOLDOWN_S)
    if not has_started:
        return end_s + cooldown_s
    credit_s = min(max(start_s - allowed_s, 0), MAX_IDLE_CREDIT_S)
    return end_s - credit_s + (0 if duration_s < SHORT_CYCLE_S else cooldown_s)
