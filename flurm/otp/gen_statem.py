"""GenStatem, a process that is a state machine with OTP's events, timeouts and postponing.

An event is a `Call`, `Cast`, `Info`, `Internal` or `TimedOut` record, or `Enter` if `state_enter` is set. Depending on
`callback_mode`, it goes to the method named after the current state or to `handle_event`. The callback returns a
transition (`NextState`, `KeepState`, `RepeatState`, `Halt`) with the actions to perform.

After each event, these steps run in the same order as in OTP:

1. The actions are processed in order. Replies are sent immediately, and the other actions are collected.
2. A new or repeated state gets its `Enter` call, which may add actions but may not postpone or insert events.
3. The event is postponed, if requested.
4. If the state changed, the state timeout is cancelled and postponed events are requeued, oldest first.
5. Events from `NextEvent` go to the front of the queue.
6. Timeouts are armed. A zero timeout fires after the queued events and before the messages in the mailbox.

Every event cancels the event timeout. Timeouts are identified by name, and arming one again replaces it.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, ClassVar, Final

import msgspec

from flurm.otp.gen_server import Behaviour, GenServer
from flurm.otp.messages import Ignore, NoReply, Ok, Stop, StopInit
from flurm.otp.runtime.sender import Sender
from flurm.otp.specs import resolve_start

HANDLE_EVENT: Final = "handle_event"
STATE_FUNCTIONS: Final = "state_functions"

STATE_TIMEOUT: Final = "state_timeout"
EVENT_TIMEOUT: Final = "timeout"


class Unchanged(msgspec.Struct, frozen=True):
    """The type of the `UNCHANGED` sentinel."""


UNCHANGED: Final = Unchanged()
"""Pass this as `data` to keep the current data."""


class Call(msgspec.Struct, frozen=True):
    """The event for a synchronous request. Reply now or later with `ReplyTo(sender, value)`."""

    request: Any
    sender: Sender


class Cast(msgspec.Struct, frozen=True):
    """The event for an asynchronous message sent with `cast`."""

    message: Any


class Info(msgspec.Struct, frozen=True):
    """The event for a Down, Exit or Response message, or for a message sent with `info`."""

    message: Any


class Internal(msgspec.Struct, frozen=True):
    """An event that the state machine sends to itself with `NextEvent`."""

    content: Any


class TimedOut(msgspec.Struct, frozen=True):
    """The event for an expired timeout. `name` is STATE_TIMEOUT, EVENT_TIMEOUT or a custom name."""

    name: Any
    content: Any


class Enter(msgspec.Struct, frozen=True):
    """The event for entering a state. `old` is the previous state."""

    old: Any


Event = Call | Cast | Info | Internal | TimedOut | Enter


class Postpone(msgspec.Struct, frozen=True):
    """An action that defers the current event until the next state change."""


class NextEvent(msgspec.Struct, frozen=True):
    """An action that inserts an event ahead of all queued events. Several keep their given order."""

    event: Any


class ReplyTo(msgspec.Struct, frozen=True):
    """An action that replies to a call."""

    sender: Sender
    value: Any


class Timer(msgspec.Struct, frozen=True):
    """An action that schedules `TimedOut(name, content)`, or cancels it if `after_s` is None."""

    name: Any
    after_s: float | None
    content: Any = None


class Update(msgspec.Struct, frozen=True):
    """An action that replaces the content of a timeout. A timeout that is not armed fires immediately."""

    name: Any
    content: Any


Action = Postpone | NextEvent | ReplyTo | Timer | Update
Actions = Sequence[Any]


def state_timeout(after_s: float | None, content: Any = None) -> Timer:
    """Return an action that arms a timeout which is cancelled when the state changes."""
    return Timer(STATE_TIMEOUT, after_s, content)


def event_timeout(after_s: float | None, content: Any = None) -> Timer:
    """Return an action that arms a timeout which is cancelled by any event."""
    return Timer(EVENT_TIMEOUT, after_s, content)


class Begin(msgspec.Struct):
    """The result of a successful `init`: the initial state, data and actions."""

    state: Any
    data: Any
    actions: Actions = ()


class NextState(msgspec.Struct):
    """A callback result that moves to `state`. Naming the current state is not a state change."""

    state: Any
    data: Any = UNCHANGED
    actions: Actions = ()


class KeepState(msgspec.Struct):
    """A callback result that stays in the current state."""

    data: Any = UNCHANGED
    actions: Actions = ()


class RepeatState(msgspec.Struct):
    """A callback result that stays in the current state and repeats its `Enter` call."""

    data: Any = UNCHANGED
    actions: Actions = ()


class Halt(msgspec.Struct):
    """A callback result that sends `replies`, runs `terminate` and exits with `reason`."""

    reason: Any = "normal"
    data: Any = UNCHANGED
    replies: Sequence[ReplyTo] = ()


Result = NextState | KeepState | RepeatState | Halt


class GenStatem[E](Behaviour[E]):
    """Base class of state machine actors, like OTP's `gen_statem`.

    In STATE_FUNCTIONS mode, each state is a string that names the method which handles its events.
    """

    callback_mode: ClassVar[str] = HANDLE_EVENT
    state_enter: ClassVar[bool] = False

    def init(self, args: dict[str, Any]) -> Begin | StopInit | Ignore:
        """Return the initial state and data. The starter blocks until this returns."""
        raise NotImplementedError(f"state machine actor {type(self).__name__} does not implement init")

    def handle_event(self, event: Any, state: Any, data: Any) -> Result:
        """Handle an event and return the transition. Used for all states in HANDLE_EVENT mode."""
        raise NotImplementedError(
            f"state machine actor {type(self).__name__} does not implement handle_event: {event!r} in state {state!r}"
        )

    def terminate(self, reason: Any, state: Any, data: Any) -> None:
        """Release the process's resources. This runs on every exit except a kill."""

    def code_change(self, old_vsn: Any, state: Any, data: Any, extra: Any) -> tuple[Any, Any]:
        """Return `(state, data)` migrated to this version of the code during a hot upgrade."""
        return state, data

    def runs_code_of(self, state: Any, data: Any) -> tuple[str, ...]:
        """Return the names of other Python modules whose objects the data holds.

        A hot upgrade of any of those modules also calls this process's `code_change`.
        """
        return ()

    def format_status(self, state: Any, data: Any) -> Any:
        """Return a short view of the state and data, without secrets, for status and crash reports."""
        return state, data


class StatemState(msgspec.Struct, eq=False):
    """The current state, data, queued events and timeouts of a running GenStatem."""

    state: Any
    data: Any
    queued: deque[Any] = msgspec.field(default_factory=deque)
    postponed: list[Any] = msgspec.field(default_factory=list)
    armed: dict[Any, _ArmedTimeout] = msgspec.field(default_factory=dict)
    due: deque[_ArmedTimeout] = msgspec.field(default_factory=deque)
    """Zero-second timeouts, in the order in which they were armed."""


class _ArmedTimeout(msgspec.Struct, eq=False):
    """A pending timeout of a state machine actor; `timer` is None for a zero-second timeout."""

    name: Any
    content: Any
    timer: Any = None


class _TimerFired(msgspec.Struct, frozen=True):
    """The message that the runtime's timer sends to a state machine actor when a timeout expires."""

    armed: _ArmedTimeout


class _Transition(msgspec.Struct):
    """The deferred actions collected while a state machine actor handles one event."""

    postpone: bool = False
    events: list[Any] = msgspec.field(default_factory=list)
    timers: list[Any] = msgspec.field(default_factory=list)


class BadAction(TypeError):
    """A state machine callback returned an invalid action, or one that its event does not allow."""


class StatemServer(GenServer[Any]):
    """An adapter that runs a GenStatem as a GenServer whose state is a `StatemState`."""

    def __init__(self, module: GenStatem[Any]) -> None:
        """Wrap the state machine actor `module` as a GenServer, adopting its mailbox settings."""
        self.module = module
        self.max_mailbox, self.coalesced = module.max_mailbox, module.coalesced

    def init(self, args: dict[str, Any]) -> Ok | StopInit | Ignore:
        """Run the state machine's `init` and set up its first state."""
        inner = self.module
        inner.system, inner.name, inner.pid, inner._process = self.system, self.name, self.pid, self._process
        result = inner.init(args)
        if not isinstance(result, Begin):
            return result
        machine = StatemState(result.state, result.data)
        return Ok(machine, continue_=result.actions or _NOTHING)

    def handle_continue(self, what: Any, state: StatemState) -> NoReply | Stop:
        """Enter the first state and run the actions that `init` returned."""
        transition = _Transition()
        self._collect_actions(() if what is _NOTHING else what, transition, None)
        return self._complete_transition(state, transition, entered_from=state.state) or self._drain(state)

    def handle_call(self, request: Any, sender: Any, state: StatemState) -> NoReply | Stop:
        """Pass a call to the state machine as an event."""
        return self._enqueue_and_drain(Call(request, sender), state)

    def handle_cast(self, message: Any, state: StatemState) -> NoReply | Stop:
        """Pass a cast to the state machine as an event."""
        return self._enqueue_and_drain(Cast(message), state)

    def handle_info(self, message: Any, state: StatemState) -> NoReply | Stop:
        """Pass a timeout or another message to the state machine as an event."""
        if not isinstance(message, _TimerFired):
            return self._enqueue_and_drain(Info(message), state)
        armed = message.armed
        if state.armed.get(armed.name) is not armed:
            return NoReply(state)
        del state.armed[armed.name]
        return self._enqueue_and_drain(TimedOut(armed.name, armed.content), state)

    def terminate(self, reason: Any, state: StatemState) -> None:
        """Run the state machine's `terminate`."""
        for name in list(state.armed):
            self._cancel_timeout(state, name)
        self.module.terminate(reason, state.state, state.data)

    def coalesce(self, waiting: Any, arrived: Any) -> Any:
        """Let the state machine merge a queued and a new message."""
        return self.module.coalesce(waiting, arrived)

    def code_class(self) -> type[Behaviour[Any]]:
        """Return the state machine's class instead of this adapter's."""
        return type(self.module)

    def runs_code_of(self, state: StatemState) -> tuple[str, ...]:
        """Return the other modules whose code the state machine runs."""
        return self.module.runs_code_of(state.state, state.data)

    def format_status(self, state: StatemState) -> Any:
        """Return the state machine's status for reports."""
        return self.module.format_status(state.state, state.data)

    def system_actor(self, state: StatemState | None) -> GenStatem[Any]:
        """Return the state machine, which is the pykka actor."""
        return self.module

    def system_get_state(self, state: StatemState) -> Any:
        """Return the state machine's state and data."""
        return state.state, state.data

    def system_replace_state(self, change: Callable[[Any], Any], state: StatemState) -> StatemState:
        """Replace the state machine's state and data with the result of `change`."""
        state.state, state.data = change((state.state, state.data))
        return state

    def system_code_change(self, old_vsn: Any, state: StatemState, extra: Any) -> StatemState:
        """Migrate the state and data with the state machine's `code_change`."""
        name, data = self.module.code_change(old_vsn, state.state, state.data, extra)
        # A copy, so that a failed upgrade can restore the old state.
        return msgspec.structs.replace(state, state=name, data=data)

    def system_new_module(self, start: Any) -> GenServer[Any]:
        """Return an adapter for the state machine class of a hot upgrade."""
        cls = resolve_start(start)
        module = cls.__new__(cls)
        module.__dict__.update(self.module.__dict__)
        server = StatemServer(module)
        server.__dict__.update({key: value for key, value in self.__dict__.items() if key != "module"})
        return server

    def _enqueue_and_drain(self, event: Any, machine: StatemState) -> NoReply | Stop:
        """Queue an event, then handle all queued events."""
        machine.queued.append(event)
        return self._drain(machine)

    def _drain(self, machine: StatemState) -> NoReply | Stop:
        """Handle queued events and zero-second timeouts until none remain or the machine stops."""
        while True:
            if machine.queued:
                event = machine.queued.popleft()
            elif machine.due:
                armed = machine.due.popleft()
                if machine.armed.get(armed.name) is not armed:
                    continue
                del machine.armed[armed.name]
                event = TimedOut(armed.name, armed.content)
            else:
                return NoReply(machine)
            stop = self._process_event(event, machine)
            if stop is not None:
                return stop

    def _process_event(self, event: Any, machine: StatemState) -> Stop | None:
        """Run one event's callback and transition. Return Stop if the machine halts, otherwise None."""
        self._cancel_timeout(machine, EVENT_TIMEOUT)
        transition = _Transition()
        old_state = machine.state
        result = self._invoke_callback(event, machine)
        if isinstance(result, Halt):
            return self._halt(result, machine)
        entered = self._apply_result(result, machine)
        self._collect_actions(result.actions, transition, event)
        return self._complete_transition(machine, transition, old_state if entered else _NOTHING, event)

    def _invoke_callback(self, event: Any, machine: StatemState) -> Any:
        """Pass an event to the state's method or to `handle_event`, and return the result."""
        module = self.module
        if module.callback_mode == STATE_FUNCTIONS:
            return getattr(module, machine.state)(event, machine.data)
        return module.handle_event(event, machine.state, machine.data)

    def _apply_result(self, result: Any, machine: StatemState) -> bool:
        """Store a callback's new state and data. Return whether a state is entered or repeated."""
        if not isinstance(result, NextState | KeepState | RepeatState):
            raise TypeError(f"{self.module_name()}: bad return value {result!r} from a state machine callback")
        if result.data is not UNCHANGED:
            machine.data = result.data
        if isinstance(result, NextState) and result.state != machine.state:
            machine.state = result.state
            return True
        return isinstance(result, RepeatState)

    def _collect_actions(self, actions: Actions, transition: _Transition, event: Any) -> None:
        """Send replies and collect the other actions in `transition`. Raises BadAction."""
        for action in actions if isinstance(actions, Sequence) else (actions,):
            match action:
                case ReplyTo(sender, value):
                    self.reply(sender, value)
                case Timer() | Update():
                    transition.timers.append(action)
                case NextEvent(inserted) if not isinstance(event, Enter):
                    transition.events.append(inserted)
                case Postpone() if not isinstance(event, Enter | None):
                    transition.postpone = True
                case _:
                    raise BadAction(
                        f"{self.module_name()}: action {action!r} is not allowed after event {type(event).__name__}"
                    )

    def _complete_transition(
        self, machine: StatemState, transition: _Transition, entered_from: Any, event: Any = None
    ) -> Stop | None:
        """Finish a state machine's transition: make the `Enter` call, requeue events and arm timeouts.

        `entered_from` is the previous state, or `_NOTHING` if no state is entered. `event` is postponed if `transition`
        requests it. A state change cancels the state timeout and requeues the postponed events. Return Stop if the
        `Enter` call halts the machine, otherwise None.
        """
        entered = entered_from is not _NOTHING
        changed = entered and event is not None and entered_from != machine.state
        if changed:
            self._cancel_timeout(machine, STATE_TIMEOUT)
            self._process.trace_event(("state", machine.state))
        if entered and self.module.state_enter:
            stop = self._enter_state(machine, transition, entered_from)
            if stop is not None:
                return stop
        if transition.postpone:
            self._process.trace_event(("postpone", event, machine.state))
            machine.postponed.append(event)
        if changed:
            machine.queued.extendleft(reversed(machine.postponed))
            machine.postponed.clear()
        machine.queued.extendleft(reversed(transition.events))
        for timer in transition.timers:
            self._arm_timeout(machine, timer)
        return None

    def _enter_state(self, machine: StatemState, transition: _Transition, old_state: Any) -> Stop | None:
        """Send a state machine's new state the `Enter` event, again for as long as it returns RepeatState.

        Its actions are collected in `transition`. Return Stop if it halts, otherwise None.
        """
        event = Enter(old_state)
        while True:
            entered_state = machine.state
            result = self._invoke_callback(event, machine)
            if isinstance(result, Halt):
                return self._halt(result, machine)
            repeat = self._apply_result(result, machine)
            if machine.state != entered_state:
                raise BadAction(
                    f"{self.module_name()}: the Enter callback of state {entered_state!r} may not change the state to "
                    f"{machine.state!r}"
                )
            self._collect_actions(result.actions, transition, event)
            if not repeat:
                return None
            event = Enter(machine.state)

    def _halt(self, result: Halt, machine: StatemState) -> Stop:
        """Store the final data, send the final replies and return the matching Stop result."""
        if result.data is not UNCHANGED:
            machine.data = result.data
        for reply in result.replies:
            self.reply(reply.sender, reply.value)
        return Stop(result.reason, machine)

    def _arm_timeout(self, machine: StatemState, action: Any) -> None:
        """Start, replace, update or cancel a timeout according to a Timer or Update action."""
        name = action.name
        if isinstance(action, Update):
            armed = machine.armed.get(name)
            if armed is not None:
                armed.content = action.content
                return
            action = Timer(name, 0, action.content)
        self._cancel_timeout(machine, name)
        if action.after_s is None:
            return
        armed = machine.armed[name] = _ArmedTimeout(name, action.content)
        if action.after_s > 0:
            armed.timer = self.send_after(action.after_s, _TimerFired(armed))
        else:
            machine.due.append(armed)

    def _cancel_timeout(self, machine: StatemState, name: Any) -> None:
        """Cancel a state machine's timeout with this name, if it is armed."""
        armed = machine.armed.pop(name, None)
        if armed is not None and armed.timer is not None:
            self.cancel_timer(armed.timer)


_NOTHING: Final = ("nothing",)
