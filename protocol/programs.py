"""From a record's WIRE table and a version to a program for the native core: a flat row of steps.

The core knows no message. It knows numbers, texts, lists, records in records, and how to skip steps; for all else a
step names a Python function: the expressions of the table, and the values of `protocol.wire`. A table with something
that no step expresses has no program, and is left to the code of `protocol.compiler`; so is every message that its
program declines. A program is made when it is first needed, in a seventh of the time that such code takes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from protocol import versions, wire
from protocol.forms import text_form
from protocol.layout import minimum_size, names, resolve
from protocol.native import core
from protocol.schema import (
    EXPRESSION_NAMES,
    Array,
    Entry,
    Field,
    If,
    ListOf,
    Nested,
    Record,
    Repeat,
    Scalar,
    Simple,
    Switch,
    Vector,
    Versioned,
    WireType,
)

if TYPE_CHECKING:
    from protocol.native._core import Program

__all__ = ["program_of"]

_programs: dict[tuple[type[Record], int], Program | None] = {}


def program_of(record: type[Record], version: int) -> Program | None:
    """The program of `record` in `version`; None where there is no native core, or no program for this table."""
    if core is None:
        return None
    try:
        return _programs[record, version]
    except KeyError:
        pass
    program = _programs[record, version] = _made(record, version)
    return program


class _Step(NamedTuple):
    """What the parts mean for each operation is said in native/program.h."""

    operation: str
    field: int = 0
    number: int = 0
    with_: Any = None
    arguments: tuple[int, ...] = ()


class _Inexpressible(Exception):
    """No step does this, or the table is wrong: the compiler will say which."""


def _made(record: type[Record], version: int) -> Program | None:
    entries = resolve(record, version)
    present = list(names(entries))
    if len(set(present).intersection(record.__struct_fields__)) != len(present):
        return None
    fields = tuple(
        (getattr(record, name), getattr(default, "factory", default), hasattr(default, "factory"))
        for name, default in zip(record.__struct_fields__, record.__struct_defaults__, strict=True)
    )
    try:
        return core.Program(record, fields, tuple(_Steps(record, version).block(entries, set())), _pause)
    except (_Inexpressible, ValueError):
        return None


class _Steps:
    """Makes the steps of one table. `known` are the fields that have their value by then."""

    def __init__(self, record: type[Record], version: int) -> None:
        self.version = version
        self.places = {name: place for place, name in enumerate(record.__struct_fields__)}

    def block(self, entries: tuple[Entry, ...], known: set[str]) -> list[_Step]:
        steps: list[_Step] = []
        known = set(known)
        for entry in entries:
            match entry:
                case Field(name, of):
                    steps += self.value(self.places[name], of, known)
                case If(condition, then, otherwise):
                    steps += self.choice(condition, self.block(then, known), self.block(otherwise, known), known)
                case Switch(field, cases):
                    others: list[_Step] = []
                    for values, then in reversed(cases):
                        others = self.choice(f"{field} in {values!r}", self.block(then, known), others, known)
                    steps += others
            known.update(names((entry,)))
        return steps

    def choice(self, condition: str, then: list[_Step], otherwise: list[_Step], known: set[str]) -> list[_Step]:
        if otherwise:
            then = [*then, _Step("skip", number=len(otherwise))]
        return [_Step("if", 0, len(then), *self.expression(condition, known)), *then, *otherwise]

    def value(self, field: int, of: WireType, known: set[str]) -> Iterator[_Step]:
        match of:
            case Simple(name=name) if name in _BY_PYTHON:
                yield _Step("call", field, with_=_BY_PYTHON[name])
            case Scalar(name=name) | Simple(name=name):
                yield _Step("string" if name == "longdouble" else name, field)
            case Nested(record=record) if (program := program_of(record, self.version)) is not None:
                yield _Step("record", field, with_=program)
            case Versioned(record=record, version_field=name) if name in known:
                functions = (partial(_read_versioned, record), partial(_versioned_form, record), None)
                yield _Step("call", field, with_=functions, arguments=(self.places[name],))
            case Vector(of=element) | ListOf(of=element) | Array(of=element) | Repeat(of=element):
                smallest = max(minimum_size(element, self.version), 1)
                yield _Step(_list_operation(of), field, smallest, *self.count(of, known))
                yield from self.value(field, element, known)
            case _:
                raise _Inexpressible

    def count(self, of: WireType, known: set[str]) -> tuple[Any, tuple[int, ...]]:
        """The expression for a list's length, if it has one, and for which of its elements are absent."""
        if not isinstance(of, Repeat):
            return None, ()
        if of.absent is None:
            return self.expression(of.count, known)
        return self.expression(f"({of.count}, _flags({of.absent}))", known)

    def expression(self, text: str, known: set[str]) -> tuple[Callable[..., Any] | None, tuple[int, ...]]:
        """A function, and the fields to call it with; no function where the expression is just a field."""
        if text in known:
            return None, (self.places[text],)
        used = [name for name in compile(text, "<protocol>", "eval").co_names if name in known]
        others = {**EXPRESSION_NAMES, "_flags": wire.flags_of}
        function = eval(f"lambda {', '.join(used)}: {text}", others)  # noqa: S307 from the tables
        return function, tuple(self.places[name] for name in used)


def _list_operation(of: WireType) -> str:
    if isinstance(of, Array):
        return f"array{8 * of.count.width}"
    return "list" if isinstance(of, ListOf) else "repeat" if isinstance(of, Repeat) else "array32"


def _pause() -> None:
    """Called now and then within a long message: here the interpreter gives other threads their turn."""


def _inner(record: type[Record], version: int) -> Program | None:
    return program_of(record, version) if versions.is_supported(version) else None


def _read_versioned(record: type[Record], data: bytes, offset: int, version: int) -> tuple[Record, int] | None:
    program = _inner(record, version)
    return None if program is None else program.unpack(data, offset)


def _versioned_form(record: type[Record], value: Record, version: int) -> bytes | None:
    program = _inner(record, version)
    return None if program is None else program.pack(value)


def _address_form(address: wire.Address) -> bytes:
    out = bytearray()
    wire.write_address(out, address)
    return bytes(out)


def _read_token(data: bytes, offset: int) -> tuple[str | None, int] | None:
    size = int.from_bytes(data[offset : offset + 4], "big")
    if not size or not data.startswith(wire.TOKEN_START, offset + 4):
        return None, offset
    end = offset + 4 + size
    return None if data[end - 1] else (data[offset + 4 : end - 1].decode("utf-8", "surrogateescape"), end)


def _token_form(token: str | None) -> bytes:
    return b"" if token is None else text_form(token)


_BY_PYTHON = {
    "bits": (wire.read_bits, wire.bits_form, wire.bits_form(None)),
    "addr": (wire.read_address, _address_form, None),
    "token": (_read_token, _token_form, None),
}
"""How a value is read, how it is written, and the bytes of None where the core may know it by them."""
