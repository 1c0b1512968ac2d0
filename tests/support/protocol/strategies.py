"""Hypothesis strategies for wire records, derived from their WIRE tables.

Fields are drawn in table order, so a field that a condition tests is drawn before the fields that depend on it. A
failing record therefore shrinks field by field.
"""

from typing import Any

from hypothesis import strategies as st

from protocol.layout import resolve_layout
from protocol.schema import (
    BODIES,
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
from protocol.wire import TOKEN_START, Address, Bits
from tests.support.protocol.wire_data import control_field_names, evaluate_expression, is_bit_set

__all__ = ["records"]

_NESTED_MSG_TYPE = 8001
"""The message type used wherever one message embeds another: RESPONSE_SLURM_RC."""
_MAX_ELEMENTS = 2
_SPECIAL_RANGES = {"epoch": (-(1 << 63), (1 << 63) - 1)}


@st.composite
def records(draw: st.DrawFn, record: type[Record], version: int) -> Record:
    """Draw a record of the given class that protocol `version` can encode."""
    value = record()
    entries = resolve_layout(record, version)
    _fill(draw, value, entries, control_field_names(entries), version)
    return value


def _fill(draw: st.DrawFn, record: Record, entries: tuple[Entry, ...], control_fields: set[str], version: int) -> None:
    for entry in entries:
        match entry:
            case Field(name, field_type):
                setattr(record, name, _draw_value(draw, record, name, field_type, control_fields, version))
            case If(condition, branch, otherwise):
                _fill(
                    draw,
                    record,
                    branch if evaluate_expression(condition, record) else otherwise,
                    control_fields,
                    version,
                )
            case Switch(field, cases):
                for case_values, branch in cases:
                    if getattr(record, field) in case_values:
                        _fill(draw, record, branch, control_fields, version)


def _draw_value(
    draw: st.DrawFn, record: Record, name: str, field_type: Any, control_fields: set[str], version: int
) -> Any:
    match field_type:
        case Scalar():
            return draw(
                _CONTROL_VALUES
                if name in control_fields and field_type.name != "boolean"
                else _scalar_strategy(field_type)
            )
        case Simple(name=kind):
            return draw(_SIMPLE[kind])
        case Nested(record=inner):
            return draw(records(inner, version))
        case Versioned(record=inner, version_field=field):
            setattr(record, field, version)
            return draw(records(inner, version))
        case Body(type_field=type_field, version_field=version_field):
            setattr(record, type_field, _NESTED_MSG_TYPE)
            if version_field:
                setattr(record, version_field, version)
            return draw(records(BODIES[_NESTED_MSG_TYPE], version))  # type: ignore[arg-type]
        case Chain(flag=flag):
            setattr(record, flag, 0)
            return []
        case Tail(of=inner):
            return draw(_scalar_strategy(inner))
        case ListOf() if draw(st.booleans()):
            return None
        case Repeat(of=inner, count=count, absent=absent):
            hidden = getattr(record, absent) if absent else None
            size = evaluate_expression(count, record)
            return [
                None if is_bit_set(hidden, index) else _draw_value(draw, record, "", inner, set(), version)
                for index in range(size)
            ]
        case Vector(of=inner) | ListOf(of=inner) | Array(of=inner):
            size = draw(st.integers(0, _MAX_ELEMENTS))
            return [_draw_value(draw, record, "", inner, set(), version) for _ in range(size)]
    raise AssertionError(field_type)


def _scalar_strategy(field_type: Scalar) -> st.SearchStrategy[Any]:
    if field_type.name == "boolean":
        return st.booleans()
    if field_type.name == "double":
        return st.integers(-(1 << 30), 1 << 30).map(lambda number: number / 64)
    return st.integers(*_SPECIAL_RANGES.get(field_type.name, (0, (1 << 8 * field_type.width) - 1)))


@st.composite
def _bitmaps(draw: st.DrawFn) -> Bits:
    size = draw(st.integers(0, 40))
    return Bits(size, draw(st.integers(0, (1 << size) - 1)))


_CONTROL_VALUES = st.sampled_from((0, 1, 2, 3, 0xFF))
_TEXT = st.binary(max_size=6).map(lambda raw: raw.decode("utf-8", "surrogateescape"))
"""Strings of arbitrary bytes, including NULs and invalid UTF-8."""
_SIMPLE: dict[str, st.SearchStrategy[Any]] = {
    "string": st.none() | _TEXT,
    "longdouble": st.sampled_from((None, "0.000000", "12.500000")),
    "token": st.sampled_from((None, f"{TOKEN_START.decode()}.e30.c2ln")),
    "mem": st.binary(max_size=6),
    "rest": st.binary(max_size=6),
    "bits": st.none() | _bitmaps(),
    "addr": st.sampled_from((Address(), Address("10.0.0.1", 6817), Address("fe80::1", 6818))),
}
