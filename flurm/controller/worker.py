"""The base class of controller actors that each look after one concern of the replicated state.

An exception in such an actor may be caused by one unusual job or node. It would then recur after every restart and on
every controller. A worker therefore crashes, and is restarted, only the first time. If it fails again within a minute,
it skips the message, and the log and `flurm status` report its task (`FailureTracker`).

The cause may also be local. If every `essential` message of one kind fails for a while, the leader therefore transfers
leadership, and the next leader repeats the work that was lost.
"""

from collections.abc import Callable, Iterable
from typing import Any, ClassVar

import msgspec
import structlog

from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.ha.step_down import FAILURE_THRESHOLD_S
from flurm.controller.mailbox_depth import is_keeping_up
from flurm.controller.names import CONSENSUS
from flurm.controller.published import Published
from flurm.core.commands import AnyCommand
from flurm.core.records.cluster import Cluster
from flurm.otp import GenServer, NoReply, Ok, Sender, TimerRef
from flurm.raft.events import TransferLeadership

TIMER_SLACK_S = 0.001
"""A tick that arrives this early, because of rounding, still counts as the tick that was due."""

log = structlog.get_logger(__name__)


class CheckFailures(msgspec.Struct, frozen=True):
    """Timer message: transfer leadership if no message of this kind has succeeded since one failed at `since_s`."""

    kind: type
    since_s: float


class Worker[MessageT, StateT](GenServer[ControllerEnvironment]):
    """An actor that passes its casts and timer messages to `handle`, and cannot crash in a loop.

    A subclass names its `task` and implements `handle`, and `initial_state` if it has a state.
    """

    dispatched = True
    task: ClassVar[str]
    """The name under which the log and `flurm status` report repeated failures."""
    tick_s: ClassVar[float | None] = None
    """The interval at which the actor receives `Tick`, if it does."""
    takes_over: ClassVar[bool] = False
    """Whether the actor receives `BecameActiveLeader` if it starts on a controller that already leads."""
    essential: ClassVar[tuple[type, ...]] = ()
    """The kinds of messages without which no job starts or ends."""

    def initial_state(self) -> Any:
        """Return the state of a newly started actor."""
        return None

    def handle(self, message: MessageT, state: StateT) -> None:
        """Handle one message, and update `state` in place."""
        raise NotImplementedError

    def task_of(self, message: MessageT) -> str:
        """Return the task that a message belongs to. Each task may crash the actor once."""
        return self.task

    def init(self, args: dict[str, Any]) -> Ok:
        """Build the state, start the periodic timer and catch up with the controller's role."""
        state = self.initial_state()
        for kind in self.essential:  # A restart repeats the lost work, and has lost the timer.
            self.system.env.failures.streaks[kind].record_success()
        self._schedule_tick()
        if self.takes_over and self.published.is_configured_leader:
            self.cast(self.pid, m.BecameActiveLeader())
        return Ok(state)

    def handle_cast(self, message: MessageT, state: StateT) -> NoReply:
        """Pass a cast to `handle`."""
        return self._handle_or_skip(message, state)

    def handle_info(self, message: MessageT, state: StateT) -> NoReply:
        """Pass a timer message or a result to `handle`. The next tick does not depend on its success."""
        if isinstance(message, m.Tick):
            self._schedule_tick()
        elif isinstance(message, CheckFailures):
            self._check_failures(message)
            return NoReply(state)
        return self._handle_or_skip(message, state)

    def _handle_or_skip(self, message: MessageT, state: StateT) -> NoReply:
        failures = self.system.env.failures
        try:
            self.handle(message, state)
        except m.UnknownMessageError:
            raise
        except Exception as error:
            if not failures.record_exception(self.task_of(message), error):
                raise
            if isinstance(message, self.essential):
                self._record_skip(type(message))
        else:
            if streak := failures.streaks.get(type(message)):
                streak.record_success()
        return NoReply(state)

    def _record_skip(self, kind: type) -> None:
        streak = self.system.env.failures.streaks[kind]
        if streak.since_s is None:
            streak.since_s = self.monotonic_s()
            # Once all jobs are stuck, no further message of this kind may arrive.
            self.send_after(FAILURE_THRESHOLD_S + TIMER_SLACK_S, CheckFailures(kind, streak.since_s))

    def _check_failures(self, check: CheckFailures) -> None:
        streak = self.system.env.failures.streaks[check.kind]
        if streak.since_s != check.since_s:
            return
        if not self.published.is_active_leader:
            streak.record_success()
            return
        if len(self.published.members.voters) > 1 and streak.record_failure(self.monotonic_s()):
            log.error("internal task keeps failing on this controller; transferring leadership", work=self.task)
            self.cast(CONSENSUS, TransferLeadership())
        self.send_after(FAILURE_THRESHOLD_S, check)  # The transfer may fail, or have to wait for its cooldown.

    def for_each[T](self, items: Iterable[T], handle: Callable[[T], object]) -> None:
        """Handle every item even if some fail, and then raise the first exception, if there was one."""
        errors: list[Exception] = []
        for item in items:
            try:
                handle(item)
            except Exception as error:
                errors.append(error)
        if errors:
            errors[0].add_note(f"number of items that failed: {len(errors)}")
            raise errors[0]

    def _schedule_tick(self) -> None:
        # Ticks fall on multiples of their interval, so that an idle controller wakes once for all workers.
        if self.tick_s is not None:
            elapsed_s = (self.monotonic_s() + TIMER_SLACK_S) % self.tick_s - TIMER_SLACK_S
            self.send_after(self.tick_s - elapsed_s, m.Tick())

    def shorten_timer(self, timer: TimerRef, within_s: float, message: MessageT) -> TimerRef:
        """Make a pending timer deliver `message` within `within_s`, so that a shorter interval applies promptly."""
        remaining_s = self.cancel_timer(timer)
        return timer if remaining_s is None else self.send_after(min(remaining_s, within_s), message)

    @property
    def published(self) -> Published:
        """The values that the controller's actors publish."""
        return self.system.env.published

    @property
    def cluster(self) -> Cluster:
        """The latest published cluster state."""
        return self.system.env.published.cluster

    @property
    def can_propose_periodic(self) -> bool:
        """Whether this controller leads, and consensus has room for commands that the next tick would repeat."""
        return self.published.is_configured_leader and is_keeping_up(self.system, CONSENSUS)

    def propose(self, command: AnyCommand, reply_to: Sender | None = None) -> None:
        """Propose a command to consensus. `reply_to`, if given, gets the reply after the commit."""
        self.cast(CONSENSUS, m.propose(command, reply_to))
