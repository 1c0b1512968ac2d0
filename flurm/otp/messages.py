"""Handler results, and the messages that the runtime itself delivers to `handle_info`.

The results are OTP's tuples as records: `{reply, Value, State}` is `Reply(value, state)`. Setting `continue_` runs
`handle_continue` before the next message. Setting `timeout_s` delivers `TIMEOUT` if no message arrives in that time.
"""

from typing import Any, Final

import msgspec


class Pid:
    """The identifier of a process. A restarted process gets a new one."""

    __slots__ = ("number",)

    def __init__(self, number: int) -> None:
        """Identify an actor by its serial number within its actor system; this is not an OS process ID."""
        self.number = number

    def __repr__(self) -> str:
        """Format the actor's identifier in Erlang's style, as in `<0.42>`."""
        return f"<0.{self.number}>"


class NoReplySentinel:
    """The type of `NO_REPLY`, which distinguishes an absent reply from a reply of None."""

    def __repr__(self) -> str:
        return "NO_REPLY"


NO_REPLY: Final = NoReplySentinel()


class Ok(msgspec.Struct):
    """The result of a successful `init`, with the initial state."""

    state: Any
    continue_: Any = None
    timeout_s: float | None = None


class StopInit(msgspec.Struct):
    """The result of a failed `init`. The starter gets `StartError(reason)`.

    `silent` suppresses the crash report, like OTP's `{error, Reason}`.
    """

    reason: Any
    silent: bool = False


class Ignore(msgspec.Struct):
    """The result of an `init` that decides that the process is not needed. This is not an error."""


class Reply(msgspec.Struct):
    """A handler result that replies to the call with `value` and continues with `state`."""

    value: Any
    state: Any
    continue_: Any = None
    timeout_s: float | None = None


class NoReply(msgspec.Struct):
    """A handler result that continues with `state` without replying.

    Any process or thread can reply to the call later with `reply(sender, value)`.
    """

    state: Any
    continue_: Any = None
    timeout_s: float | None = None


class Stop(msgspec.Struct):
    """A handler result that runs `terminate`, sends `reply` if given, and exits with `reason`."""

    reason: Any
    state: Any
    reply: Any = NO_REPLY


class Timeout(msgspec.Struct, frozen=True):
    """The message that `handle_info` receives when no other message arrives within `timeout_s`."""


TIMEOUT: Final = Timeout()


class MonitorRef:
    """A unique reference to one monitor."""

    __slots__ = ("pid", "target")

    def __init__(self, target: Any, pid: Pid | None) -> None:
        """Identify one monitor of `target`, which is an actor's name or pid, or a process group.

        `pid` is the monitored actor's, or None for a group or an actor that does not exist.
        """
        self.target = target
        self.pid = pid


class Down(msgspec.Struct, frozen=True):
    """Notification that a monitored process has exited. `target` is the monitored name or pid."""

    ref: MonitorRef
    target: Any
    pid: Pid | None
    reason: Any


class Exit(msgspec.Struct, frozen=True):
    """Notification that a linked process has exited, for a process that traps exits.

    `pid` is None if the exit signal came from a plain thread.
    """

    pid: Pid | None
    reason: Any


class Response(msgspec.Struct, frozen=True):
    """The reply to a request made with `send_request`."""

    tag: Any
    value: Any


class ResponseDown(msgspec.Struct, frozen=True):
    """Notification that the target of `send_request` did not exist or exited before replying."""

    tag: Any
    reason: Any


class GroupChanged(msgspec.Struct, frozen=True):
    """Notification that a monitored group's membership changed. `kind` is `join` or `leave`."""

    ref: MonitorRef
    kind: str
    group: Any
    pids: tuple[Pid, ...]


class RuntimeEvent(msgspec.Struct, frozen=True):
    """A process lifecycle event, sent to the observers of a system.

    `kind` is `started`, `exited`, `restarted`, `overloaded` or `relieved`.
    """

    kind: str
    pid: Pid
    name: str | None
    reason: Any = None
    supervisor: str | None = None
