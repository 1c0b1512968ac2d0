"""Inject exceptions into the message handlers of actors, on any runtime.

`find_handled_messages(actor)` reads an actor's source to list the messages that it handles. `inject_exceptions(choose)`
wraps the handlers of every process that starts within the context. `choose(process, kind)` is called before each
message is handled, and returns when the handler should raise, or None.

A `MessageKind` identifies a message by its class and the class of its payload, or by its value if it is a string.
"""

import ast
import enum
import inspect
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple, get_args, get_type_hints

import msgspec
import pytest

from flurm.controller.worker import Worker
from flurm.otp import GenServer
from flurm.otp.runtime.process import Process

HANDLER_TYPES = ("call", "cast", "info", "continue")
ANY_HANDLER = "any"
"""The handler type of a `Worker`'s messages, which may arrive as casts or as infos."""


class InjectionPoint(enum.Enum):
    """When to raise: before the handler runs, or after it has run but before its result is returned."""

    BEFORE = "before"
    AFTER = "after"


class InjectedError(Exception):
    """The exception that a test injects into a message handler."""


class MessageKind(NamedTuple):
    """A category of messages that one process handles in the same way."""

    process: str
    """The name of the process, or its class name if it is unnamed."""
    handler_type: str
    message: str

    def __str__(self) -> str:
        return " ".join(self)


def describe_message(message: Any) -> str:
    """Return a label for a message, such as `Tick`, `Request(SubmitJob)`, `clock` or `Response(plan)`."""
    if isinstance(message, str):
        return message
    name = type(message).__name__
    if isinstance(message, tuple | msgspec.Struct):
        fields = message if isinstance(message, tuple) else msgspec.structs.astuple(message)
        first = fields[0] if fields else None
        if isinstance(first, msgspec.Struct):
            return f"{name}({type(first).__name__})"
        if isinstance(first, str) and name in ("Response", "ResponseDown", "AdminRequest"):
            return f"{name}({first})"
    return name


def find_handled_messages(actor: type[GenServer]) -> set[tuple[str, str]]:
    """Return (handler type, message name) for each message that an actor's source code matches on.

    The name is `*` for a handler that names no message.
    """
    messages = set()
    if issubclass(actor, Worker):
        union = get_type_hints(actor.handle)["message"]
        messages = {(ANY_HANDLER, kind.__name__) for kind in get_args(union) or (union,)}
    for handler_type in HANDLER_TYPES:
        handler = vars(actor).get(f"handle_{handler_type}")
        if handler is not None:
            (function,) = ast.parse(textwrap.dedent(inspect.getsource(handler))).body
            names = [_resolve_message_name(expr, handler.__globals__) for expr in _find_matched_exprs(function)]
            messages |= {(handler_type, name) for name in names} or {(handler_type, "*")}
    return messages


def _find_matched_exprs(function: Any) -> Iterator[ast.expr]:
    """Yield the classes and values that a handler compares its message parameter with."""
    message = function.args.args[1].arg
    for node in ast.walk(function):
        match node:
            case ast.Match(subject=ast.Name(id=name)) if name == message:
                for case in node.cases:
                    yield from _flatten_pattern(case.pattern)
            case ast.Call(func=ast.Name(id="isinstance"), args=[ast.Name(id=name), classes]) if name == message:
                yield from _flatten_union(classes)
            case ast.Compare(left=ast.Name(id=name), comparators=[value]) if name == message:
                yield value


def _flatten_pattern(pattern: ast.pattern | None) -> Iterator[ast.expr]:
    """Yield the class and value expressions of a `case` pattern."""
    match pattern:
        case ast.MatchClass(cls=expr) | ast.MatchValue(value=expr):
            yield expr
        case ast.MatchOr(patterns=alternatives):
            for alternative in alternatives:
                yield from _flatten_pattern(alternative)
        case ast.MatchAs(pattern=inner):
            yield from _flatten_pattern(inner)


def _flatten_union(classes: ast.expr) -> Iterator[ast.expr]:
    """Yield the members of an `A | B` expression."""
    if isinstance(classes, ast.BinOp):
        yield from _flatten_union(classes.left)
        yield from _flatten_union(classes.right)
    else:
        yield classes


def _resolve_message_name(name: ast.expr, namespace: dict[str, Any]) -> str:
    """Evaluate an expression and return its string value or its class name."""
    value = eval(ast.unparse(name), namespace)
    return value if isinstance(value, str) else value.__name__


InjectionPolicy = Callable[[Process, MessageKind], InjectionPoint | None]


@contextmanager
def inject_exceptions(choose: InjectionPolicy, *, skippable: bool = False) -> Iterator[None]:
    """Let `choose` inject exceptions into the handlers of processes started within the context.

    Each exception crashes the process. With `skippable`, a `Worker` may skip the message instead, as after a real one.
    """
    with pytest.MonkeyPatch.context() as patch:
        original_init = Process.__init__

        def patched_init(self: Process, system: Any, module: Any, *rest: Any) -> None:
            original_init(self, system, module, *rest)
            methods = {handler_type: f"handle_{handler_type}" for handler_type in HANDLER_TYPES}
            if skippable and isinstance(module, Worker):
                methods = {"call": "handle_call", ANY_HANDLER: "handle"}
            for handler_type, method in methods.items():
                setattr(module, method, _wrap_handler(self, handler_type, getattr(module, method), choose))

        patch.setattr(Process, "__init__", patched_init)
        yield


def _wrap_handler(
    process: Process, handler_type: str, handle: Callable[..., Any], choose: InjectionPolicy
) -> Callable[..., Any]:
    """Wrap a handler so that it raises `InjectedError` at the point that `choose` returns."""

    def handle_or_raise(message: Any, *rest: Any) -> Any:
        kind = MessageKind(process.name or type(process.module).__name__, handler_type, describe_message(message))
        when = choose(process, kind)
        if when is InjectionPoint.BEFORE:
            raise InjectedError(f"{kind}")
        result = handle(message, *rest)
        if when is InjectionPoint.AFTER:
            raise InjectedError(f"{kind}, handled")
        return result

    return handle_or_raise
