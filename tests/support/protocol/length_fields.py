"""Locate the length and count fields in an encoded message body.

This is a second interpreter of the WIRE tables, independent of the compiler. It walks a well-formed body field by field
and records every field that determines whether, or how much, data follows.
"""

from typing import Any

from protocol.layout import resolve_layout
from protocol.schema import (
    BODIES,
    EXPRESSION_NAMES,
    Array,
    Body,
    Chain,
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
    Tail,
    Vector,
    Versioned,
)
from protocol.wire import TOKEN_START, read_bits
from tests.support.protocol.wire_data import control_field_names, is_bit_set

__all__ = ["FieldSpan", "find_length_fields"]

FieldSpan = tuple[int, int]
"""The offset and width of a length or count field."""

_NO_LIST = 0xFFFFFFFE


def find_length_fields(record: type[Record], data: bytes, version: int) -> list[FieldSpan]:
    """Return the (offset, width) of every length, count and presence flag in a well-formed body, in order."""
    walker = _BodyWalker(data)
    walker.read_record(record, version)
    assert walker.offset == len(data), f"{record.__name__}: {walker.offset} of {len(data)} bytes walked"
    return walker.spans


class _BodyWalker:
    """A cursor over an encoded body that collects the spans of its length fields."""

    def __init__(self, data: bytes) -> None:
        self.data, self.offset = data, 0
        self.spans: list[FieldSpan] = []

    def read_record(self, record: type[Record], version: int) -> dict[str, Any]:
        entries = resolve_layout(record, version)
        values: dict[str, Any] = {}
        self._read_entries(entries, values, control_field_names(entries), version)
        return values

    def _read_entries(
        self, entries: tuple[Entry, ...], values: dict[str, Any], control_fields: set[str], version: int
    ) -> None:
        for entry in entries:
            match entry:
                case Field(name, field_type):
                    if name in control_fields and isinstance(field_type, Scalar):
                        self.spans.append((self.offset, field_type.width))
                    values[name] = self._read_value(field_type, values, version)
                case If(condition, branch, otherwise):
                    self._read_entries(
                        branch if _evaluate(condition, values) else otherwise, values, control_fields, version
                    )
                case Switch(field, cases):
                    for case_values, branch in cases:
                        if values[field] in case_values:
                            self._read_entries(branch, values, control_fields, version)

    def _read_int(self, width: int) -> int:
        self.offset += width
        return int.from_bytes(self.data[self.offset - width : self.offset], "big")

    def _read_count(self, width: int = 4) -> int:
        """Read a length or count and record its span."""
        self.spans.append((self.offset, width))
        return self._read_int(width)

    def _skip(self, size: int) -> None:
        self.offset += size

    def _read_value(self, field_type: Any, values: dict[str, Any], version: int) -> Any:
        match field_type:
            case Scalar(width=width):
                return self._read_int(width)
            case Simple(name=name):
                return self._read_simple(name)
            case Nested(record=record):
                return self.read_record(record, version)
            case Versioned(record=record, version_field=field):
                return self.read_record(record, values[field])
            case Vector(of=field_type):
                return self._read_elements(field_type, self._read_count(), values, version)
            case ListOf(of=field_type):
                count = self._read_count()
                return None if count == _NO_LIST else self._read_elements(field_type, count, values, version)
            case Array(of=field_type, count=count):
                return self._read_elements(field_type, self._read_count(count.width), values, version)
            case Repeat(of=field_type, count=count, absent=absent):
                present = [not absent or not is_bit_set(values[absent], i) for i in range(_evaluate(count, values))]
                return self._read_elements(field_type, sum(present), values, version)
            case Tail(of=field_type):
                return None if self.offset == len(self.data) else self._read_value(field_type, values, version)
            case Chain(record=record, flag=flag, next_flag=next_flag, value=value):
                continuation = values[flag]
                while continuation == value:
                    continuation = self.read_record(record, version)[next_flag]
                return None
            case Body(type_field=field, version_field=version_field):
                inner = BODIES[values[field]]
                return inner and self.read_record(inner, values[version_field] if version_field else version)
        raise AssertionError(field_type)

    def _read_elements(self, element_type: Any, count: int, values: dict[str, Any], version: int) -> list[Any]:
        return [self._read_value(element_type, values, version) for _ in range(count)]

    def _read_simple(self, name: str) -> Any:
        if name == "rest":
            self.offset = len(self.data)
        elif name == "token":
            absent = self.data.startswith(bytes(4), self.offset)
            if absent or not self.data.startswith(TOKEN_START, self.offset + 4):
                return None
            self._skip(self._read_count())
            return "token"
        elif name == "bits":
            self.spans.append((self.offset, 4))
            if self.data[self.offset : self.offset + 4] != _NO_LIST.to_bytes(4, "big"):
                self.spans.append((self.offset + 4, 4))
            bitmap, self.offset = read_bits(self.data, self.offset)
            return bitmap
        elif name == "addr":
            family = self._read_int(2)
            if family == 10:
                self._skip(self._read_count())
            self.offset += {2: 6, 10: 2}.get(family, 0)
        else:
            self._skip(self._read_count())
        return None


def _evaluate(expression: str, values: dict[str, Any]) -> Any:
    return eval(expression, dict(EXPRESSION_NAMES), _ExpressionScope(values))


class _ExpressionScope(dict[str, Any]):
    """Field values for evaluating schema expressions, with attribute access to nested records."""

    def __getitem__(self, name: str) -> Any:
        value = super().__getitem__(name)
        return _AttributeView(value) if isinstance(value, dict) else value


class _AttributeView:
    def __init__(self, values: dict[str, Any]) -> None:
        self.__dict__.update(values)
