"""Compilation of a record's WIRE table into a flat list of instructions for the C extension.

The extension knows nothing about specific messages. It handles numbers, strings, lists, nested records and skips. For
layout expressions and the values in `protocol.wire`, an instruction calls a Python function. The generated code from
`protocol.compiler` handles layouts that cannot be expressed and messages that a program declines. A program is compiled
on first use, seven times faster than that Python code.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from protocol import versions, wire
from protocol.encode_cache import encode_string
from protocol.layout import iter_field_names, minimum_size, resolve_layout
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


_programs: dict[tuple[type[Record], int], Program | None] = {}


def get_native_program(record: type[Record], version: int) -> Program | None:
    """Return the C extension's codec program for `record` in `version`, compiling it on first use.

    Returns None if the extension is not available or cannot express the layout.
    """
    if core is None:
        return None
    try:
        return _programs[record, version]
    except KeyError:
        pass
    program = _programs[record, version] = _compile_program(record, version)
    return program


class _Instruction(NamedTuple):
    """One step of a native codec program. See native/program.h for the operands of each operation."""

    operation: str
    field: int = 0
    number: int = 0
    operand: Any = None
    arguments: tuple[int, ...] = ()


class _UnsupportedLayoutError(Exception):
    """A record's wire layout is invalid or beyond the C extension, so the Python codec must handle it."""


def _compile_program(record: type[Record], version: int) -> Program | None:
    """Compile a record's wire layout into a codec program for the C extension, or None if impossible."""
    entries = resolve_layout(record, version)
    present = list(iter_field_names(entries))
    if len(set(present).intersection(record.__struct_fields__)) != len(present):
        return None
    fields = tuple(
        (getattr(record, name), getattr(default, "factory", default), hasattr(default, "factory"))
        for name, default in zip(record.__struct_fields__, record.__struct_defaults__, strict=True)
    )
    try:
        program: Program = core.Program(
            record, fields, tuple(_ProgramBuilder(record, version).compile_block(entries, set())), _yield_gil
        )
        return program
    except _UnsupportedLayoutError, ValueError:
        return None


class _ProgramBuilder:
    """Translator of one protocol record's wire layout into instructions for the C extension's codec.

    In each method, `known_fields` are the fields that already have a value at that point.
    """

    def __init__(self, record: type[Record], version: int) -> None:
        """Index a record's fields by name, to compile its layout in `version` for the C extension."""
        self.version = version
        self.field_indexes = {name: index for index, name in enumerate(record.__struct_fields__)}

    def compile_block(self, entries: tuple[Entry, ...], known_fields: set[str]) -> list[_Instruction]:
        """Return the C extension's codec instructions for a sequence of wire fields and conditionals.

        `known_fields` names the earlier fields, which conditions and counts may refer to.
        """
        instructions: list[_Instruction] = []
        known_fields = set(known_fields)
        for entry in entries:
            match entry:
                case Field(name, wire_type):
                    instructions += self.compile_value(self.field_indexes[name], wire_type, known_fields)
                case If(condition, then, otherwise):
                    instructions += self.compile_branch(
                        condition,
                        self.compile_block(then, known_fields),
                        self.compile_block(otherwise, known_fields),
                        known_fields,
                    )
                case Switch(field, cases):
                    fallback: list[_Instruction] = []
                    for values, then in reversed(cases):
                        fallback = self.compile_branch(
                            f"{field} in {values!r}", self.compile_block(then, known_fields), fallback, known_fields
                        )
                    instructions += fallback
            known_fields.update(iter_field_names((entry,)))
        return instructions

    def compile_branch(
        self, condition: str, then: list[_Instruction], otherwise: list[_Instruction], known_fields: set[str]
    ) -> list[_Instruction]:
        """Return C extension instructions that run `then` if `condition` is true, and `otherwise` if not.

        `condition` is a Python expression over the record's earlier fields, which `known_fields` names.
        """
        if otherwise:
            then = [*then, _Instruction("skip", number=len(otherwise))]
        return [_Instruction("if", 0, len(then), *self.compile_expression(condition, known_fields)), *then, *otherwise]

    def compile_value(self, field: int, wire_type: WireType, known_fields: set[str]) -> Iterator[_Instruction]:
        """Yield the C extension's instructions that encode or decode the record field at index `field`.

        `known_fields` names the earlier fields. Raises _UnsupportedLayoutError if the extension cannot handle the type.
        """
        match wire_type:
            case Simple(name=name) if name in _PYTHON_CODECS:
                yield _Instruction("call", field, operand=_PYTHON_CODECS[name])
            case Scalar(name=name) | Simple(name=name):
                yield _Instruction("string" if name == "longdouble" else name, field)
            case Nested(record=record) if (program := get_native_program(record, self.version)) is not None:
                yield _Instruction("record", field, operand=program)
            case Versioned(record=record, version_field=name) if name in known_fields:
                functions = (partial(_read_versioned, record), partial(_encode_versioned, record), None)
                yield _Instruction("call", field, operand=functions, arguments=(self.field_indexes[name],))
            case Vector(of=element) | ListOf(of=element) | Array(of=element) | Repeat(of=element):
                min_size = max(minimum_size(element, self.version), 1)
                yield _Instruction(
                    _list_operation(wire_type), field, min_size, *self.compile_count(wire_type, known_fields)
                )
                yield from self.compile_value(field, element, known_fields)
            case _:
                raise _UnsupportedLayoutError

    def compile_count(self, wire_type: WireType, known_fields: set[str]) -> tuple[Any, tuple[int, ...]]:
        """Compile the length and omitted elements of a list that earlier fields determine (`Repeat`).

        Return (function, indexes of the fields to pass to it). Lists with a count prefix give (None, ()).
        """
        if not isinstance(wire_type, Repeat):
            return None, ()
        if wire_type.absent is None:
            return self.compile_expression(wire_type.count, known_fields)
        return self.compile_expression(f"({wire_type.count}, _flags({wire_type.absent}))", known_fields)

    def compile_expression(
        self, text: str, known_fields: set[str]
    ) -> tuple[Callable[..., Any] | None, tuple[int, ...]]:
        """Compile a layout expression into (function, indexes of the fields to pass to it).

        The function is None if the expression is just a field name.
        """
        if text in known_fields:
            return None, (self.field_indexes[text],)
        used = [name for name in compile(text, "<protocol>", "eval").co_names if name in known_fields]
        namespace = {**EXPRESSION_NAMES, "_flags": wire.to_bit_string}
        function = eval(f"lambda {', '.join(used)}: {text}", namespace)  # noqa: S307 from the tables
        return function, tuple(self.field_indexes[name] for name in used)


def _list_operation(wire_type: WireType) -> str:
    """Return the name of the C extension's instruction that encodes and decodes a list wire type."""
    if isinstance(wire_type, Array):
        return f"array{8 * wire_type.count.width}"
    return "list" if isinstance(wire_type, ListOf) else "repeat" if isinstance(wire_type, Repeat) else "array32"


def _yield_gil() -> None:
    """Do nothing. The C code calls this during long messages so that the interpreter can switch threads."""


def _get_versioned_program(record: type[Record], version: int) -> Program | None:
    """Return the C extension's codec for a record in a version read from a message, or None."""
    return get_native_program(record, version) if versions.is_supported(version) else None


def _read_versioned(record: type[Record], data: bytes, offset: int, version: int) -> tuple[Record, int] | None:
    """Decode a nested record in its own protocol version with the C extension.

    Return (record, end offset), or None to fall back to the Python codec.
    """
    program = _get_versioned_program(record, version)
    return None if program is None else program.unpack(data, offset)


def _encode_versioned(record: type[Record], value: Record, version: int) -> bytes | None:
    """Encode a nested record in its own version, or return None to fall back to Python."""
    program = _get_versioned_program(record, version)
    return None if program is None else program.pack(value)


def _encode_address(address: wire.Address) -> bytes:
    """Return a socket address in Slurm's wire format."""
    out = bytearray()
    wire.write_address(out, address)
    return bytes(out)


def _read_token(data: bytes, offset: int) -> tuple[str | None, int] | None:
    """Decode an auth/slurm token if one starts at `offset`, and return (token or None, end offset).

    Return None instead of a pair if the token is not NUL-terminated.
    """
    size = int.from_bytes(data[offset : offset + 4], "big")
    if not size or not data.startswith(wire.TOKEN_START, offset + 4):
        return None, offset
    end = offset + 4 + size
    return None if data[end - 1] else (data[offset + 4 : end - 1].decode("utf-8", "surrogateescape"), end)


def _encode_token(token: str | None) -> bytes:
    """Encode an optional auth/slurm token as a wire string. None takes no bytes."""
    return b"" if token is None else encode_string(token)


_PYTHON_CODECS = {
    "bits": (wire.read_bits, wire.encode_bits, wire.encode_bits(None)),
    "addr": (wire.read_address, _encode_address, None),
    "token": (_read_token, _encode_token, None),
}
"""By wire type: (decoder, encoder, the encoding of None if the C code can recognize it directly)."""
