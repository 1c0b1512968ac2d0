"""The pure policy that decides when an actor is stuck and how to escalate.

An actor *stalls* while it has queued messages and its count of handled messages does not change. It is *stuck* once the
stall exceeds its timeout. A stuck actor is first reported, then restarted. If an essential actor cannot be restarted
yet, or is stuck again after a restart, the controller steps down. If no restart is possible, the daemon fails.

The caller supplies the elapsed time, which should count only the time in which the actors could have run.
"""

import enum
from collections.abc import Hashable, Mapping

import msgspec

MAX_RESTARTS = 3
RESTART_PERIODS = 30
"""A restart counts toward MAX_RESTARTS for this many times the actor's `recover_s`."""
STEP_DOWN_COOLDOWN_S = 60.0
WAITING_WEIGHT = 0.1
"""Time in `init` or in a call counts less, so that the callee is dealt with first but a deadlock still ends."""


class Action(enum.Enum):
    """A response to a stuck actor."""

    REPORT = "report"
    STEP_DOWN = "step down"
    RESTART = "restart"
    FAIL = "fail"


class StallRule(msgspec.Struct, frozen=True):
    """The timeouts and permitted remedies for one kind of actor."""

    stuck_s: float
    """The stall after which the actor is reported as stuck."""
    recover_s: float = float("inf")
    """The stall after which the actor is restarted, or else the daemon fails if the actor is essential."""
    can_restart: bool = True
    """Whether a successor is safe even if the old thread later completes the system call that it is blocked in."""
    is_essential: bool = False
    """Whether the daemon cannot do its work without the actor."""
    affects_health: bool = True


class Sample(msgspec.Struct, frozen=True):
    """One observation of an actor that has queued messages."""

    name: str
    """The name that the actor shares with its successors."""
    rule: StallRule
    handled: int
    is_waiting: bool = False
    """Whether the actor is in `init` or waits for the reply to a call."""
    is_suspended: bool = False
    awaits_service: bool = False
    """Whether the actor waits for an external service, such as a name service, which no restart can repair."""


class Stall(msgspec.Struct, frozen=True):
    """An actor's latest sample and the time for which it has made no progress."""

    sample: Sample
    duration_s: float = 0.0
    has_failed: bool = False
    """Whether only a restart of the daemon can help."""

    @property
    def is_stuck(self) -> bool:
        """Whether the stall has exceeded the actor's timeout."""
        return self.duration_s >= self.sample.rule.stuck_s


class StallPolicy:
    """The current stalls of a daemon's actors and the recent attempts to end them."""

    def __init__(self) -> None:
        """Start with no stalls and no restarts."""
        self.stalls: Mapping[Hashable, Stall] = {}
        """The stalls by actor. The mapping is replaced as a whole, so other threads may read it."""
        self._now_s = 0.0
        self._next_step_down_s = 0.0
        self._restarts: list[tuple[str, float]] = []
        """The actor's name and the expiry time of each recent restart."""

    def step(
        self, samples: Mapping[Hashable, Sample], elapsed_s: float, *, is_leader: bool = False
    ) -> list[tuple[Action, Hashable]]:
        """Take the samples of all actors that have queued messages, and return the actions with their actors."""
        self._now_s += elapsed_s
        self._restarts = [(name, until_s) for name, until_s in self._restarts if until_s > self._now_s]
        stalls: dict[Hashable, Stall] = {}
        actions: list[tuple[Action, Hashable]] = []
        for actor, sample in samples.items():
            before = self.stalls.get(actor)
            stall = _extend(before, sample, elapsed_s)
            if before is not None and stall.is_stuck and not before.is_stuck:
                actions.append((Action.REPORT, actor))
            elif stall.is_stuck and not sample.is_suspended:  # A restart would undo a deliberate suspension.
                remedies = self._escalate(stall, is_leader)
                actions += [(remedy, actor) for remedy in remedies]
                if Action.FAIL in remedies:
                    stall = msgspec.structs.replace(stall, has_failed=True)
            stalls[actor] = stall
        self.stalls = stalls
        return actions

    def _escalate(self, stall: Stall, is_leader: bool) -> list[Action]:
        """Return the remedies that are due for a stuck actor, and record them."""
        name, rule = stall.sample.name, stall.sample.rule
        restarts = sum(restarted == name for restarted, _ in self._restarts)
        is_overdue = stall.duration_s >= rule.recover_s
        should_restart = is_overdue and rule.can_restart and restarts < MAX_RESTARTS
        is_first_restart = should_restart and not restarts
        is_unfit = rule.is_essential and stall.duration_s >= 2 * rule.stuck_s and not is_first_restart
        remedies = []
        if is_leader and is_unfit and self._now_s >= self._next_step_down_s:
            self._next_step_down_s = self._now_s + STEP_DOWN_COOLDOWN_S
            remedies.append(Action.STEP_DOWN)
        if should_restart:
            self._restarts.append((name, self._now_s + RESTART_PERIODS * rule.recover_s))
            remedies.append(Action.RESTART)
        elif is_overdue and rule.is_essential and not stall.has_failed:
            remedies.append(Action.FAIL)
        return remedies


def _extend(stall: Stall | None, sample: Sample, elapsed_s: float) -> Stall:
    """Add `elapsed_s` to a stall, or begin a new one if the actor has progressed, been suspended or resumed."""
    if stall is None or (stall.sample.handled, stall.sample.is_suspended) != (sample.handled, sample.is_suspended):
        return Stall(sample)
    duration_s = stall.duration_s + elapsed_s * (WAITING_WEIGHT if sample.is_waiting else 1)
    if sample.awaits_service:  # This time leads to a report, but to no remedy.
        duration_s = max(stall.duration_s, min(duration_s, sample.rule.stuck_s))
    return Stall(sample, duration_s, stall.has_failed)
