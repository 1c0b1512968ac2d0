"""Evaluation of console input and administrative requests in a separate thread, with a time limit and captured output.

After a timeout, an exception is raised in the thread repeatedly until it exits. A thread that is blocked in a system
call is abandoned, and new input is rejected while too many are. A bounded number of sessions keep their variables
between lines.
"""

import contextlib
import ctypes
import io
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable
from types import CodeType
from typing import Any

import msgspec

from flurm.config.errors import closest_match
from flurm.console.source import GUARDS, ConsoleSyntaxError, compile_input
from flurm.util.os_errors import describe_error
from flurm.util.threads import background_thread
from protocol.admin_requests import AdminRequest

DEFAULT_TIMEOUT_S = 10.0
MAX_TIMEOUT_S = 24 * 3600.0
INTERRUPT_TIMEOUT_S = 1.0
MAX_ABANDONED_THREADS = 4
MAX_SESSIONS = 16
MAX_OUTPUT = 1 << 20
THREAD_PURPOSE = "evaluates a console expression"

Work = Callable[[dict[str, Any]], Any]


class EvalResult(msgspec.Struct):
    """The value or error of an admin console expression, and the output that it printed."""

    value: Any = None
    error: str | None = None
    printed: str = ""


class EvalTimeoutError(BaseException):
    """The exception raised asynchronously in a console thread that exceeds its time limit."""


class Evaluator:
    """An evaluator of console input that keeps a namespace per session, created by `make_namespace`."""

    def __init__(self, make_namespace: Callable[[], dict[str, Any]]) -> None:
        """Start with no console sessions. `make_namespace` returns a new session's global names."""
        self._make_namespace = make_namespace
        self._sessions: OrderedDict[str, dict[str, Any]] = OrderedDict()
        self._lock = threading.Lock()
        self._abandoned: list[threading.Thread] = []

    def evaluate(self, source: str, session: str | None = None, timeout_s: float = DEFAULT_TIMEOUT_S) -> EvalResult:
        """Evaluate one console input. Errors are returned in the result, not raised."""
        try:
            statements, value = compile_input(source)
        except ConsoleSyntaxError as error:
            return EvalResult(error=f"syntax error: {error}")
        return self._run(lambda names: _execute(statements, value, names), session, timeout_s)

    def serve(self, request: AdminRequest[Any]) -> EvalResult:
        """Make the console call that serves an administrative request. Errors are returned, not raised."""
        arguments = msgspec.structs.asdict(request)
        return self._run(lambda names: find_call(names, request.call_name())(**arguments), None, request.time_limit_s)

    def _run(self, work: Work, session: str | None, timeout_s: float) -> EvalResult:
        """Run `work` on a session's namespace in its own thread, and interrupt it after `timeout_s`."""
        with self._lock:
            self._abandoned = [thread for thread in self._abandoned if thread.is_alive()]
            if len(self._abandoned) >= MAX_ABANDONED_THREADS:
                return EvalResult(
                    error=f"the console cannot evaluate more input while {MAX_ABANDONED_THREADS} timed-out "
                    "expressions are "
                    "still running"
                )
        run = _Evaluation(work, self.namespace(session))
        if run.wait(max(0.1, min(timeout_s, MAX_TIMEOUT_S))):
            return run.result
        stopped = run.interrupt()
        if not stopped:
            with self._lock:
                self._abandoned.append(run.thread)
        detail = "it was stopped" if stopped else "it could not be stopped and still runs"
        return EvalResult(error=f"no result in {timeout_s:g} s; {detail}", printed=run.printed())

    def namespace(self, session: str | None) -> dict[str, Any]:
        """Return the session's variables, or a new namespace if `session` is None.

        At the session limit, the least recently used session is evicted.
        """
        if session is None:
            return {**self._make_namespace(), **GUARDS}
        with self._lock:
            variables = self._sessions.pop(session, None) or {**self._make_namespace(), **GUARDS}
            self._sessions[session] = variables
            while len(self._sessions) > MAX_SESSIONS:
                self._sessions.popitem(last=False)
            return variables

    def complete(self, text: str, session: str | None = None) -> list[str]:
        """Return completions for the dotted name at the end of `text`, without evaluating it."""
        dotted = _trailing_dotted_name(text)
        head, _, start = dotted.rpartition(".")
        names = self.namespace(session)
        if not head:
            return sorted(name for name in names if name.startswith(start) and not name.startswith("_"))
        value: Any = names.get(head.split(".")[0])
        for part in head.split(".")[1:]:
            value = vars(value).get(part) if hasattr(value, "__dict__") else None
        matches = [] if value is None else [name for name in dir(value) if name.startswith(start)]
        return [f"{head}.{name}" for name in matches if not name.startswith("_")]


class _Evaluation:
    """The execution of one admin console input, which starts in its own thread on construction."""

    def __init__(self, work: Work, names: dict[str, Any]) -> None:
        """Start a thread that runs `work` on the console's global variables."""
        self.result = EvalResult()
        self._work, self._names = work, names
        self._output = _BoundedOutput()
        self._done = threading.Event()
        self.thread = background_thread(THREAD_PURPOSE, self._run)
        self.thread.start()

    def wait(self, timeout_s: float) -> bool:
        """Wait for the evaluation to finish. Return False on timeout."""
        return self._done.wait(timeout_s)

    def printed(self) -> str:
        """Return the output that the console code has printed so far."""
        return self._output.getvalue()

    def interrupt(self) -> bool:
        """Raise EvalTimeoutError in the thread repeatedly, and return whether it exited in time."""
        deadline_s = time.monotonic() + INTERRUPT_TIMEOUT_S
        thread_id = ctypes.c_ulong(self.thread.ident or 0)
        while self.thread.is_alive() and time.monotonic() < deadline_s:
            ctypes.pythonapi.PyThreadState_SetAsyncExc(thread_id, ctypes.py_object(EvalTimeoutError))
            self.thread.join(0.02)
        return not self.thread.is_alive()

    def _run(self) -> None:
        """Do the work and store its result or error."""
        try:
            self._names["print"] = self._print
            self.result.value = self._work(self._names)
            if self.result.value is not None:
                self._names["_"] = self.result.value
        except EvalTimeoutError:
            return
        except BaseException as error:
            self.result.error = _format_error(error, self._names)
        with contextlib.suppress(EvalTimeoutError):
            self.result.printed = self.printed()
            self._done.set()

    def _print(self, *values: Any, sep: str = " ", end: str = "\n", **_: Any) -> None:
        """Stand in for `print` in console code, capturing the output and ignoring `file` and `flush`."""
        self._output.write(sep.join(map(str, values)) + end)


class _BoundedOutput(io.StringIO):
    """A text buffer that keeps only the first `MAX_OUTPUT` characters."""

    def write(self, text: str, /) -> int:
        """Append as much of `text` as fits under the size limit, and return that length."""
        return super().write(text[: max(0, MAX_OUTPUT - self.tell())])


def find_call(names: dict[str, Any], dotted_name: str) -> Any:
    """Return the console call with a name such as "drain" or "scheduler.status"."""
    first, _, method = dotted_name.partition(".")
    return getattr(names[first], method) if method else names[first]


def _execute(statements: CodeType | None, value: CodeType | None, names: dict[str, Any]) -> Any:
    """Execute the statements of console input, and return the value of its final expression."""
    if statements is not None:
        exec(statements, names)  # noqa: S102  # the console exists to run code
    return None if value is None else eval(value, names)  # noqa: S307  # the console exists to run code


def _format_error(error: BaseException, names: Iterable[str]) -> str:
    """Format an error as one line, suggesting a close match for an unknown name or attribute."""
    if not isinstance(error, NameError | AttributeError) or not error.name:
        return describe_error(error)
    kind, known = ("attribute", dir(error.obj)) if isinstance(error, AttributeError) else ("name", names)
    suggestion = closest_match(error.name, [name for name in known if not name.startswith("_")])
    return f"there is no {kind} {error.name!r}" + (f"; did you mean {suggestion!r}?" if suggestion else "")


def _trailing_dotted_name(text: str) -> str:
    """Return the dotted Python name at the end of `text`, such as "scheduler.sta", or ""."""
    end = len(text)
    start = end
    while start and (text[start - 1].isalnum() or text[start - 1] in "._"):
        start -= 1
    return text[start:end]
