"""The supervisor process, which executes the actions that `Supervision` decides on.

This module also has the administrative calls (such as `System.start_child`), the instantiation of start targets, and
the description of a running supervision tree.
"""

from functools import partial
from typing import Any

import msgspec
import pykka
import structlog

import flurm.otp.reports as reports
from flurm.otp.errors import Crash, OtpError, Refused, SpecError, StartError
from flurm.otp.gen_server import Behaviour, GenServer
from flurm.otp.gen_statem import GenStatem, StatemServer
from flurm.otp.messages import Exit, Ignore, NoReply, Ok, Pid, Reply, Stop, StopInit
from flurm.otp.ports import ProcessPort, SystemPort
from flurm.otp.pykka_child import PykkaChild
from flurm.otp.specs import BRUTAL, INFINITY, SUPERVISOR, WORKER, Child, Supervisor, resolve_start
from flurm.otp.supervision import (
    ErrorResult,
    Ignored,
    Plan,
    RetryLater,
    StartChild,
    Started,
    StartFailed,
    StopChild,
    StopChildren,
    Supervision,
    SupervisorReport,
)
from flurm.util.threads import APPLICATION, ThreadCounts

_log = structlog.get_logger(__name__)
_FOREVER_S = float("inf")
MAX_CONCURRENT_STOPS = 32
STOP_WAIT_S = 0.05
MAX_STOP_DELAY_S = 0.5


class AdminRequest(msgspec.Struct, frozen=True):
    """An administrative call to a supervisor: the name of a `Supervision` method and its arguments."""

    method: str
    args: tuple[Any, ...] = ()


class BadReturnError(OtpError):
    """The source of a supervisor's specification produced something other than a Supervisor or Ignore."""

    def __init__(self, start: Any, value: Any) -> None:
        """Report that `start`, the source of a supervisor's specification, produced the invalid `value`."""
        super().__init__(f"{start!r} returned {value!r}, expected a Supervisor")
        self.reason = ("bad_return", (start, "init", value))


class SupervisorServer(GenServer[Any]):
    """The supervisor actor. Its state is a `Supervision`.

    Calls: `AdminRequest`.
    Casts: `RetryLater`, from itself.
    Infos: `Exit`, from its children.
    Effects: starts and stops children, and logs reports.
    """

    max_mailbox = 1_000_000  # This many children may exit at once.
    _source: tuple[Any, dict[str, Any]]
    _handles: dict[Pid, ProcessPort]
    """Each child's process, kept so that its exit reason is available if it exits just before it is stopped."""

    def init(self, args: dict[str, Any]) -> Ok | StopInit | Ignore:
        """Start the children of the supervisor's specification."""
        self.trap_exit(True)
        self._source = (args["start"], args["args"])
        self._handles = {}
        try:
            flags = load_supervisor_spec(*self._source)
        except SpecError as error:
            return StopInit(("start_spec", str(error)), silent=True)
        except BadReturnError as error:
            return StopInit(error.reason, silent=True)
        if flags is None:
            return Ignore()
        machine = Supervision(flags)
        self._process.state = machine
        failure = self._run_plan(machine.init())
        return Ok(machine) if failure is None else StopInit(("shutdown", failure))

    def system_new_module(self, start: Any) -> GenServer[Any]:
        """Return the server for the supervisor specification of a hot upgrade."""
        module = type(self).__new__(type(self))
        module.__dict__.update(self.__dict__)
        module._source = (start, self._source[1])
        return module

    @property
    def spec_source(self) -> Any:
        """The source of the specification: `module:NAME`, or the specification itself."""
        return self._source[0]

    def system_code_change(self, old_vsn: Any, state: Supervision, extra: Any) -> Supervision:
        """Apply the new specification to the running supervisor."""
        flags = load_supervisor_spec(*self._source)
        changed = state.with_spec(flags) if flags is not None else state
        if isinstance(changed, ErrorResult):
            raise Refused(self.name or self.pid, changed.reason)
        return changed

    def children(self) -> list[tuple[str, pykka.ActorRef[Any]]]:
        """Return the ID and pykka reference of each running child, in start order. Call this through a proxy."""
        children = [(id, self._handles.get(pid)) for id, pid, _ in self._process.state.which_children()]
        return [(id, process.actor.actor_ref) for id, process in children if process and not process.exited]

    def format_status(self, state: Supervision) -> Any:
        """Return a summary of the children for reports."""
        return {"strategy": state.flags.strategy, "children": state.which_children() if not state.simple else "dynamic"}

    def handle_call(self, request: Any, sender: Any, state: Supervision) -> Reply:
        """Serve a request to manage or inspect the children."""
        if not isinstance(request, AdminRequest):
            raise NotImplementedError(f"a supervisor does not handle the call {request!r}")
        if request.method == "get_callback_module":
            return Reply(self._source[0], state)
        result = getattr(state, request.method)(*request.args)
        return Reply(self._run_plan(result) if hasattr(result, "send") else result, state)

    def handle_cast(self, message: Any, state: Supervision) -> NoReply | Stop:
        """Retry a restart that failed."""
        if not isinstance(message, RetryLater):
            raise NotImplementedError(f"a supervisor does not handle the cast {message!r}")
        return self._continue_or_stop(self._run_plan(state.retry(message.key, self.monotonic_s())), state)

    def handle_info(self, message: Any, state: Supervision) -> NoReply | Stop:
        """Handle the exit of a child."""
        if isinstance(message, Exit):
            if message.pid is not None:
                self._handles.pop(message.pid, None)
            return self._continue_or_stop(
                self._run_plan(state.child_exited(message.pid, message.reason, self.monotonic_s())), state
            )
        _log.warning("supervisor received unexpected message", supervisor=self.name, message=repr(message))
        return NoReply(state)

    def terminate(self, reason: Any, state: Supervision) -> None:
        """Stop all children."""
        self._run_plan(state.shutdown())

    def _continue_or_stop(self, alive: bool, state: Supervision) -> NoReply | Stop:
        """Return the handler result that keeps the supervisor running if `alive`, or else shuts it down."""
        return NoReply(state) if alive else Stop("shutdown", state)

    def _run_plan(self, plan: Plan) -> Any:
        """Execute each supervision action that the generator `plan` yields, and return its final value.

        Each action's result is sent back into the generator.
        """
        result = None
        try:
            while True:
                action = plan.send(result)
                self.ensure_alive()
                result = self._perform(action)
        except StopIteration as done:
            return done.value

    def _perform(self, action: Any) -> Any:
        """Execute one supervision action and return its result."""
        match action:
            case StartChild():
                return self._start_child(action)
            case StopChild(pid, spec):
                return self._stop_children([pid], spec)[0][1]
            case StopChildren(pids, spec):
                return self._stop_children(list(pids), spec)
            case RetryLater():
                self.cast(self.pid, action)
            case SupervisorReport():
                self._log_report(action)
        return None

    def _start_child(self, action: StartChild) -> Started | Ignored | StartFailed:
        """Start a child actor linked to this supervisor, wait for its `init`, and return the outcome."""
        try:
            process = self.system.launch(action.spec.start, action.args, action.name, self._process)
        except StartError as error:
            return StartFailed(error.reason)
        except Exception as error:  # The module cannot be imported, or it lacks the named attribute.
            return StartFailed(Crash.of(error))
        if process is None:
            return Ignored()
        self._handles[process.pid] = process
        return Started(process.pid)

    def _stop_children(self, pids: list[Pid], spec: Child) -> list[tuple[Pid, Any]]:
        """Ask children to exit and kill those that miss the shared deadline. Return `(pid, reason)` pairs."""
        shutdown = spec.deadline_ms
        processes = [self._handles.pop(pid) for pid in pids]
        self._signal_shutdown(processes, brutal=shutdown == BRUTAL)
        deadline_s = _FOREVER_S if isinstance(shutdown, str) else self.monotonic_s() + shutdown / 1000
        for process in processes:
            remaining_s = None if shutdown == INFINITY else max(deadline_s - self.monotonic_s(), 0)
            if shutdown != BRUTAL and not self.system.await_exit(process, remaining_s):
                self.system.kill(process.pid)
        return [(process.pid, process.reason) for process in processes]

    def _signal_shutdown(self, processes: list[ProcessPort], brutal: bool) -> None:
        """Unlink each process and send it a shutdown signal, or kill it if `brutal` is set.

        Signals are paced so that about MAX_CONCURRENT_STOPS processes exit at a time, because more would only cause
        contention. Slow processes delay the others only briefly.
        """
        delay_budget_s = MAX_STOP_DELAY_S
        for index, process in enumerate(processes):
            self.system.unlink(self._process, process.pid)
            if brutal:
                self.system.kill(process.pid)
                continue
            if (
                index >= MAX_CONCURRENT_STOPS
                and delay_budget_s > 0
                and not self.system.await_exit(processes[index - MAX_CONCURRENT_STOPS], STOP_WAIT_S)
            ):
                delay_budget_s -= STOP_WAIT_S
            process.put_exit(self.pid, "shutdown", from_parent=True)

    def _log_report(self, report: SupervisorReport) -> None:
        """Log a supervisor report, and notify the system's observers of a restart."""
        name = self.name or repr(self.pid)
        if report.kind == "restarted":
            child = self.system.find(report.pid)
            if child is not None:
                self.system.emit("restarted", child, supervisor=self.name)
            reports.log_child_started(name, report.spec, report.pid, restarted=True)
        elif report.kind == "progress":
            reports.log_child_started(name, report.spec, report.pid, restarted=False)
        else:
            reports.log_supervisor_error(name, report.kind, report.reason, report.spec, report.pid)


def load_supervisor_spec(start: Any, args: dict[str, Any]) -> Supervisor | None:
    """Return the supervisor specification that `start` currently gives, or None for Ignore.

    `start` is a Supervisor, a function that builds one from `args`, or a `module:NAME` string for either. Raises
    SpecError or BadReturnError.
    """
    target = resolve_start(start)
    if not isinstance(target, Supervisor | Ignore) and callable(target):
        target = target(**args)
    if isinstance(target, Ignore):
        return None
    if not isinstance(target, Supervisor):
        raise BadReturnError(start, target)
    return target


def instantiate_server(start: Any, args: dict[str, Any]) -> tuple[GenServer[Any], dict[str, Any]]:
    """Create the GenServer that runs `start`, and return it with the arguments for its `init`.

    `start` is an actor class, a Supervisor, a function that builds one, or a `module:Name` string for any of these.
    """
    target = resolve_start(start)
    if isinstance(target, type) and issubclass(target, GenServer):
        return target(), args
    if isinstance(target, type) and issubclass(target, GenStatem):
        return StatemServer(target()), args
    cls = target.func if isinstance(target, partial) else target
    if isinstance(cls, type) and issubclass(cls, pykka.Actor) and not issubclass(cls, Behaviour):
        return PykkaChild(partial(target, **args)), args
    if isinstance(target, Supervisor) or callable(target):
        server = SupervisorServer()
        server._source = (start, args)  # An upgrade may read this before `init` runs.
        return server, {"start": start, "args": args}
    raise SpecError(
        f"cannot start a supervised actor: {start!r} is {target!r}, expected a GenServer class or a Supervisor"
    )


class SupervisorCallsMixin:
    """The `System` methods that manage a supervisor's children.

    A rejected request raises `Refused` with OTP's reason. An actor may call these methods on its own supervisor, but
    not from `init`, because the supervisor is waiting for `init` to return.
    """

    lock: Any

    def call(self, target: Any, request: Any, timeout_s: float = 5.0) -> Any:
        """Send a request and wait for the reply. Implemented by the system."""
        raise NotImplementedError

    def start_child(self, supervisor: Any, child: Child | dict[str, Any], name: str | None = None) -> Pid | None:
        """Add and start a child. Return its pid, or None if its `init` returned Ignore.

        For simple_one_for_one, `child` holds the extra arguments, and `name` is an optional name to register.
        """
        pid: Pid | None = self._call_supervisor(supervisor, "start_child", child, name)
        return pid

    def terminate_child(self, supervisor: Any, id: Any) -> None:
        """Stop a child by ID (by pid for simple_one_for_one) and wait for it to exit."""
        self._call_supervisor(supervisor, "terminate_child", id)

    def restart_child(self, supervisor: Any, id: str) -> Pid | None:
        """Start a terminated child again."""
        pid: Pid | None = self._call_supervisor(supervisor, "restart_child", id)
        return pid

    def delete_child(self, supervisor: Any, id: str) -> None:
        """Remove the specification of a terminated child."""
        self._call_supervisor(supervisor, "delete_child", id)

    def which_children(self, supervisor: Any) -> list[tuple[str, Any, str]]:
        """Return `(id, pid | None | "restarting", kind)` for each child, in start order."""
        children: list[tuple[str, Any, str]] = self._call_supervisor(supervisor, "which_children")
        return children

    def which_child(self, supervisor: Any, id: Any) -> tuple[str, Any, str]:
        """Return one child's `which_children` entry, by ID (by pid for simple_one_for_one)."""
        child: tuple[str, Any, str] = self._call_supervisor(supervisor, "which_child", id)
        return child

    def get_callback_module(self, supervisor: Any) -> Any:
        """Return the source of the supervisor's specification: a string, a Supervisor or a function."""
        return self._call_supervisor(supervisor, "get_callback_module")

    def count_children(self, supervisor: Any) -> dict[str, int]:
        """Return the supervisor's child counts: specs, active, supervisors and workers."""
        counts: dict[str, int] = self._call_supervisor(supervisor, "count_children")
        return counts

    def get_childspec(self, supervisor: Any, id: Any) -> Child:
        """Return a child's specification, by ID or pid."""
        spec: Child = self._call_supervisor(supervisor, "get_childspec", id)
        return spec

    def _call_supervisor(self, supervisor: Any, method: str, *args: Any) -> Any:
        """Have a supervisor run a child management `method`, and wait for the result without a timeout.

        Raises Refused if it rejects the request.
        """
        with self.lock:  # Once the lock is free, any exit that the caller has seen is queued at the supervisor.
            pass
        reply = self.call(supervisor, AdminRequest(method, args), timeout_s=_FOREVER_S)
        if isinstance(reply, ErrorResult):
            raise Refused(supervisor, reply.reason)
        return reply


def describe_tree(system: SystemPort[Any], process: ProcessPort, thread_counts: ThreadCounts) -> dict[str, Any]:
    """Return an actor and its descendants in the supervision tree as nested dictionaries.

    The entries of these actors are removed from `thread_counts`, which counts background threads by owner.
    """
    return _describe_process(system, thread_counts, process.name or "", process, process.name, 0, None)


def flatten_thread_counts(thread_counts: ThreadCounts) -> dict[str, int]:
    """Return thread counts by label, for threads of the application and of processes that have exited.

    Pass the entries that `describe_tree` left in `thread_counts`.
    """
    return {
        purpose if owner == APPLICATION else f"{owner}: {purpose}": count
        for owner, purposes in thread_counts.items()
        for purpose, count in purposes.items()
    }


def _describe_process(
    system: SystemPort[Any],
    thread_counts: ThreadCounts,
    id: str,
    process: ProcessPort | None,
    name: str | None,
    restarts: int,
    kind: str | None,
) -> dict[str, Any]:
    """Return the supervision tree entry of a process and its children. `process` is None if stopped."""
    machine = process.state if process is not None and isinstance(process.module, SupervisorServer) else None
    node: dict[str, Any] = {
        "id": id,
        "name": name,
        "pid": str(process.pid) if process is not None else None,
        "kind": SUPERVISOR if machine is not None else kind or WORKER,
        "strategy": machine.flags.strategy if machine is not None else None,
        "description": machine.flags.description if machine is not None else "",
        "status": process.status if process is not None else "stopped",
        "restarts": restarts,
        "uptime_s": system.monotonic_s() - process.started_s if process is not None else 0.0,
        "mailbox": process.mailbox if process is not None else 0,
        "handled": process.handled if process is not None else 0,
        "dispatched": process is not None and process.cpu_s is not None,
        "threads": dict(thread_counts.pop(process.label, {})) if process is not None else {},
        "children": [],
    }
    if process is not None and (os_pid := process.module.os_pid(process.state)) is not None:
        node["os_pid"] = os_pid
    if machine is not None:
        node["children"] = [_describe_child(system, thread_counts, child) for child in list(machine.children.values())]
    return node


def _describe_child(system: SystemPort[Any], thread_counts: ThreadCounts, child: Any) -> dict[str, Any]:
    """Return the supervision tree entry of a supervisor's child."""
    process = system.find(child.pid) if child.pid is not None else None
    node = _describe_process(system, thread_counts, child.id, process, child.name, child.restarts, child.spec.kind)
    node["description"] = node["description"] or child.spec.description
    if child.restarting:
        node["status"] = "restarting"
    return node
