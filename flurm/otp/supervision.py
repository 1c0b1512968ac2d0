"""The supervisor's decision logic, with no threads and no clock.

It keeps the children in start order and follows OTP's `supervisor` exactly. Each operation is a generator that yields
an action, receives the action's result and finally returns a value. The code therefore reads in execution order. A
runtime executes the actions on threads or in virtual time, and a test can supply the results from a table.

    action                          result
    StartChild(spec, args, name)    Started(pid) | Ignored() | StartFailed(reason)
    StopChild(pid, spec)            its exit reason
    StopChildren(pids, spec)        [(pid, reason)], stopped in parallel
    RetryLater(key)                 none; call `retry(key, now_s)` after the messages that are already queued
    SupervisorReport(...)           none; goes to the log and the observers

`child_exited` and `retry` return True to keep running, or False to shut down because of the restart intensity or
auto_shutdown. Administrative operations return the same values as in OTP, with errors as `ErrorResult(reason)`.
"""

from collections import deque
from collections.abc import Generator, Hashable
from typing import Any

import msgspec

import flurm.otp.specs as specs
from flurm.otp.errors import is_normal_exit
from flurm.otp.specs import (
    ALL_SIGNIFICANT,
    BRUTAL,
    NEVER,
    PERMANENT,
    SIMPLE_ONE_FOR_ONE,
    SUPERVISOR,
    TEMPORARY,
    TRANSIENT,
    Child,
    Supervisor,
)


class StartChild(msgspec.Struct, frozen=True):
    """A supervisor action that starts a child actor and waits for its `init`."""

    spec: Child
    args: dict[str, Any]
    name: str | None


class Started(msgspec.Struct, frozen=True):
    """The result of `StartChild` when the child is running."""

    pid: Any


class Ignored(msgspec.Struct, frozen=True):
    """The result of `StartChild` when the child's `init` returned Ignore."""


class StartFailed(msgspec.Struct, frozen=True):
    """The result of `StartChild` when the child's `init` failed."""

    reason: Any


class StopChild(msgspec.Struct, frozen=True):
    """An action that stops one child according to its `shutdown_ms` and waits for it to exit."""

    pid: Any
    spec: Child


class StopChildren(msgspec.Struct, frozen=True):
    """An action that stops all children of a simple_one_for_one supervisor in parallel."""

    pids: tuple[Any, ...]
    spec: Child


class RetryLater(msgspec.Struct, frozen=True):
    """An action that queues a retry of a failed restart behind the supervisor's other messages."""

    key: Hashable


class SupervisorReport(msgspec.Struct, frozen=True):
    """An action that logs an OTP supervisor or progress report.

    `kind` is child_terminated, start_error, shutdown_error, shutdown, progress or restarted.
    """

    kind: str
    id: str
    pid: Any
    reason: Any = None
    spec: Child | None = None


class ErrorResult(msgspec.Struct, frozen=True):
    """The result of a rejected administrative request, like OTP's `{error, Reason}`."""

    reason: Any


class ChildState(msgspec.Struct, eq=False):
    """The supervisor's record of one child.

    `restarting` is set while a failed restart is being retried. `restarts` counts the child's restarts, alone or with
    its group. `extra` holds the arguments that a simple_one_for_one child adds to those of the template. A temporary
    child is never restarted, so its arguments are not kept.
    """

    key: Hashable
    spec: Child
    extra: dict[str, Any]
    name: str | None
    pid: Any = None
    restarting: bool = False
    restarts: int = 0

    @property
    def id(self) -> str:
        """The child's ID, or the registered name of a simple_one_for_one child that has one."""
        return self.name or self.spec.id

    @property
    def args(self) -> dict[str, Any]:
        """The arguments for the child's `init`: those of its specification, plus `extra`."""
        return {**self.spec.args, **self.extra} if self.extra else self.spec.args


Action = StartChild | StopChild | StopChildren | RetryLater | SupervisorReport
Plan = Generator[Action, Any, Any]


class Supervision:
    """The state and restart logic of one supervisor."""

    def __init__(self, flags: Supervisor) -> None:
        """Record the children of the supervisor specification `flags`, without starting them."""
        self.flags = flags
        self.simple = flags.strategy == SIMPLE_ONE_FOR_ONE
        self.children: dict[Hashable, ChildState] = {}
        self._key_by_pid: dict[Any, Hashable] = {}
        self._restart_times_s: deque[float] = deque()
        self._serial = 0
        if not self.simple:
            for spec in flags.children:
                self.children[spec.id] = ChildState(spec.id, spec, {}, spec.id)

    def init(self) -> Plan:
        """Start all children in order and return None.

        If one fails, stop those that have started and return the failure reason.
        """
        failed = yield from self._start_children(list(self.children.values()))
        if failed is None:
            return None
        child, reason = failed
        yield from self._stop_children(list(self.children.values()))
        return ("failed_to_start_child", child.id, reason)

    def child_exited(self, pid: Any, reason: Any, now_s: float) -> Plan:
        """Handle a child's exit, restarting it if required. Return False if the supervisor must shut down."""
        child = self.children.get(self._key_by_pid.get(pid))
        # An unknown pid means that the exit has already been handled.
        if child is None or child.pid != pid:
            return True
        restart = child.spec.restart
        if restart == PERMANENT or (restart == TRANSIENT and not is_normal_exit(reason)):
            yield SupervisorReport("child_terminated", child.id, pid, reason, child.spec)
            return (yield from self._restart(child, now_s))
        if not is_normal_exit(reason):
            yield SupervisorReport("child_terminated", child.id, pid, reason, child.spec)
        self._mark_stopped(child)
        return self._should_outlive(child)

    def retry(self, key: Hashable, now_s: float) -> Plan:
        """Retry a failed restart. Return False if the supervisor must shut down."""
        child = self.children.get(key)
        if child is None or not child.restarting:
            return True
        return (yield from self._restart(child, now_s))

    def shutdown(self) -> Plan:
        """Stop all children in reverse start order, or in parallel for simple_one_for_one."""
        if self.simple:
            pids = tuple(self._key_by_pid)
            if pids:
                spec = self.flags.children[0]
                for pid, reason in (yield StopChildren(pids, spec)):
                    yield from self._report_stop(spec, pid, reason)
            self.children.clear()
            self._key_by_pid.clear()
            return
        yield from self._stop_children(list(self.children.values()))

    def start_child(self, child: Child | dict[str, Any], name: str | None = None) -> Plan:
        """Add and start a child. Return its pid, None if it was ignored, or an ErrorResult.

        For simple_one_for_one, `child` holds the extra arguments instead of a specification.
        """
        if self.simple:
            return (yield from self._start_dynamic(child, name))
        if not isinstance(child, Child):
            return ErrorResult(("invalid_child_spec", child))
        if name is not None:
            return ErrorResult(("invalid_name", name))
        existing = self.children.get(child.id)
        if existing is not None:
            return ErrorResult("already_present" if existing.pid is None else ("already_started", existing.pid))
        if child.significant and self.flags.auto_shutdown == NEVER:
            return ErrorResult(("bad_combination", "auto_shutdown", NEVER, "significant", True))
        state = ChildState(child.id, child, {}, child.id)
        self.children[child.id] = state
        reason = yield from self._start(state)
        if reason is not None:
            self.children.pop(child.id, None)
            return ErrorResult(reason)
        if child.restart == TEMPORARY:
            state.spec = msgspec.structs.replace(child, args={})
        return state.pid

    def terminate_child(self, id: Any) -> Plan:
        """Stop a child by ID (by pid for simple_one_for_one). Return None or an ErrorResult.

        The specification is kept unless the child is temporary or dynamic.
        """
        child = self.children.get(self._key_by_pid.get(id, id) if self.simple else id)
        if child is None:
            return ErrorResult(SIMPLE_ONE_FOR_ONE if self.simple and isinstance(id, str) else "not_found")
        yield from self._stop(child)
        return None

    def restart_child(self, id: str) -> Plan:
        """Start a terminated child again. Return its pid or an ErrorResult."""
        child, error = self._find_stopped_child(id)
        if child is None:
            return error
        reason = yield from self._start(child)
        return child.pid if reason is None else ErrorResult(reason)

    def delete_child(self, id: str) -> Plan:
        """Remove a terminated child's specification from the supervisor; return None or an ErrorResult."""
        child, error = self._find_stopped_child(id)
        if child is None:
            return error
        del self.children[id]
        return None
        yield  # Makes this a generator, although it has no actions.

    def which_children(self) -> list[tuple[str, Any, str]]:
        """Return `(id, pid | None | "restarting", kind)` for each child, in start order."""
        return [
            (child.id, "restarting" if child.restarting else child.pid, child.spec.kind)
            for child in list(self.children.values())
        ]

    def which_child(self, id: Any) -> tuple[str, Any, str] | ErrorResult:
        """Return a child's `(id, pid | None | "restarting", kind)`, by ID (by pid for simple_one_for_one)."""
        child = self.children.get(self._key_by_pid.get(id, id) if self.simple else id)
        if child is None:
            return ErrorResult(SIMPLE_ONE_FOR_ONE if self.simple and isinstance(id, str) else "not_found")
        return child.id, "restarting" if child.restarting else child.pid, child.spec.kind

    def count_children(self) -> dict[str, int]:
        """Return OTP's child counts: specs, active, supervisors and workers."""
        children = list(self.children.values())
        supervisors = sum(child.spec.kind == SUPERVISOR for child in children)
        return {
            "specs": 1 if self.simple else len(children),
            "active": sum(child.pid is not None for child in children),
            "supervisors": supervisors,
            "workers": len(children) - supervisors,
        }

    def get_childspec(self, id: Any) -> Child | ErrorResult:
        """Return a child's specification, by ID or pid."""
        child = self.children.get(self._key_by_pid.get(id, id))
        return child.spec if child is not None else ErrorResult("not_found")

    def with_spec(self, flags: Supervisor) -> Supervision | ErrorResult:
        """Return a copy of this state that uses a new specification, leaving the original for a rollback.

        Running processes are not affected. Children that the new specification omits are kept, after those that it
        lists. New children are not started until `restart_child` or a restart of their group. Children of a
        simple_one_for_one keep their own arguments and take the rest from the new template. Switching to or from
        simple_one_for_one returns an ErrorResult.
        """
        if self.simple != (flags.strategy == SIMPLE_ONE_FOR_ONE):
            return ErrorResult(("bad_strategy", self.flags.strategy, flags.strategy))
        new = Supervision(flags)
        new._key_by_pid, new._restart_times_s, new._serial = (
            dict(self._key_by_pid),
            deque(self._restart_times_s),
            self._serial,
        )
        for key, child in self.children.items():
            spec = child.spec
            if self.simple:
                # A temporary child stays temporary, because its arguments were not kept.
                overrides = {"restart": TEMPORARY} if spec.restart == TEMPORARY else {}
                spec = msgspec.structs.replace(flags.children[0], **overrides)
            elif key in new.children:
                spec = new.children[key].spec
            new.children[key] = msgspec.structs.replace(child, spec=spec)
        return new

    def _find_stopped_child(self, id: str) -> tuple[ChildState | None, ErrorResult | None]:
        """Return `(child, None)` if the child is neither running nor restarting, else `(None, error)`."""
        if self.simple:
            return None, ErrorResult(SIMPLE_ONE_FOR_ONE)
        child = self.children.get(id)
        if child is None:
            return None, ErrorResult("not_found")
        if child.restarting:
            return None, ErrorResult("restarting")
        return (child, None) if child.pid is None else (None, ErrorResult("running"))

    def _restart(self, child: ChildState, now_s: float) -> Plan:
        """Restart a child and the siblings that the strategy includes.

        Return False if the restart intensity is exceeded.
        """
        if not self._record_restart(now_s):
            yield SupervisorReport("shutdown", child.id, child.pid, "reached_max_restart_intensity", child.spec)
            self._mark_stopped(child)
            return False
        match self.flags.strategy:
            case specs.REST_FOR_ONE:
                group = self._children_from(child)
            case specs.ONE_FOR_ALL:
                group = list(self.children.values())
            case _:
                group = [child]
        self._clear_pid(child)
        yield from self._stop_children([other for other in group if other is not child])
        group = [other for other in group if other.key in self.children]
        failed = yield from self._start_children(group, is_restart=True)
        for other in group:
            if other.pid is not None:
                yield SupervisorReport("restarted", other.id, other.pid, None, other.spec)
        if failed is not None:
            self._clear_pid(failed[0])
            failed[0].restarting = True
            yield RetryLater(failed[0].key)
        return True

    def _record_restart(self, now_s: float) -> bool:
        """Record a restart. Return False if there were more than `intensity` in the last `period_s`."""
        self._restart_times_s.append(now_s)
        while self._restart_times_s[0] < now_s - self.flags.period_s:
            self._restart_times_s.popleft()
        return len(self._restart_times_s) <= self.flags.intensity

    def _children_from(self, child: ChildState) -> list[ChildState]:
        """Return `child` and all children after it in start order."""
        children = list(self.children.values())
        return children[children.index(child) :]

    def _start_children(self, children: list[ChildState], is_restart: bool = False) -> Plan:
        """Start children in order. Stop at the first failure and return `(child, reason)`, otherwise None."""
        for child in children:
            reason = yield from self._start(child, is_restart)
            if reason is not None:
                return child, reason
        return None

    def _start(self, child: ChildState, is_restart: bool = False) -> Plan:
        """Start one child. Return the reason if it fails, otherwise None."""
        outcome = yield StartChild(child.spec, child.args, child.name)
        child.restarting = False
        match outcome:
            case Started(pid):
                # Count first, so that a concurrent reader of the tree never sees the new pid with the old count.
                child.restarts += is_restart
                child.pid = pid
                self._key_by_pid[pid] = child.key
                yield SupervisorReport("progress", child.id, pid, None, child.spec)
            case Ignored():
                if self.simple or child.spec.restart == TEMPORARY:
                    self.children.pop(child.key, None)
            case StartFailed(reason):
                yield SupervisorReport("start_error", child.id, child.pid, reason, child.spec)
                return reason
        return None

    def _start_dynamic(self, extra: Any, name: str | None) -> Plan:
        """Start a simple_one_for_one child. Return its pid, None if it was ignored, or an ErrorResult."""
        if not isinstance(extra, dict):
            return ErrorResult(("invalid_extra_args", extra))
        self._serial += 1
        child = ChildState(self._serial, self.flags.children[0], extra, name)
        outcome = yield StartChild(child.spec, child.args, child.name)
        match outcome:
            case Started(pid):
                child.pid = pid
                if child.spec.restart == TEMPORARY:
                    child.extra = {}
                self.children[child.key] = child
                self._key_by_pid[pid] = child.key
                yield SupervisorReport("progress", child.id, pid, None, child.spec)
                return pid
            case StartFailed(reason):
                return ErrorResult(reason)
        return None

    def _stop_children(self, children: list[ChildState]) -> Plan:
        """Stop the given children in reverse order."""
        for child in reversed(children):
            yield from self._stop(child)

    def _stop(self, child: ChildState) -> Plan:
        """Mark a supervised child as stopped and, if it is running, yield the action that stops it.

        An unexpected exit reason is reported. A temporary or simple_one_for_one child is also removed.
        """
        pid = child.pid
        self._mark_stopped(child)
        if pid is not None:
            reason = yield StopChild(pid, child.spec)
            yield from self._report_stop(child.spec, pid, reason)

    def _report_stop(self, spec: Child, pid: Any, reason: Any) -> Plan:
        """Yield a shutdown_error report if a stopped child exited with an unexpected reason."""
        expected = is_normal_exit(reason) and (reason != "normal" or spec.restart != PERMANENT)
        if not expected and not (reason == "killed" and spec.shutdown_ms == BRUTAL):
            yield SupervisorReport("shutdown_error", spec.id, pid, reason, spec)

    def _mark_stopped(self, child: ChildState) -> None:
        """Clear a child's pid, and remove the child if it is temporary or dynamic."""
        self._clear_pid(child)
        child.restarting = False
        if self.simple or child.spec.restart == TEMPORARY:
            self.children.pop(child.key, None)

    def _clear_pid(self, child: ChildState) -> None:
        """Forget a supervised child's pid, so that a later exit message from that pid is ignored."""
        self._key_by_pid.pop(child.pid, None)
        child.pid = None

    def _should_outlive(self, child: ChildState) -> bool:
        """Return whether auto_shutdown lets the supervisor keep running after the final exit of `child`."""
        if self.flags.auto_shutdown == NEVER or not child.spec.significant:
            return True
        if self.flags.auto_shutdown != ALL_SIGNIFICANT:
            return False
        return any(
            other.spec.significant and (other.pid is not None or other.restarting) for other in self.children.values()
        )
