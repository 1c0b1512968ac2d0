"""Rendering of wire records as text and JSON, for debugging only.

`describe` follows a record's layout in one protocol version, so fields appear in wire order and only if they are sent.
It returns a tree, which `format_tree` renders as text and `to_json` converts to plain data. After a decoding error,
`describe_partial` builds the tree of the fields decoded so far.
"""

import json
from collections.abc import Iterator, Mapping
from enum import Enum
from typing import Any

import msgspec

from protocol.codec import message_name
from protocol.compiler import recover_partial_records, resolve_layout
from protocol.dbd_nested import unpack_messages, unpack_relay
from protocol.describe_values import decode_enum_names, format_epoch, format_scalar, sentinel_name
from protocol.errors import DecodeError
from protocol.messages import DbdMessages, DbdRelay
from protocol.schema import (
    EXPRESSION_NAMES,
    Body,
    Entry,
    Field,
    If,
    Nested,
    Record,
    Scalar,
    Simple,
    Switch,
    Vector,
    Versioned,
    WireType,
)
from protocol.wire import Address, Bits

MAX_LIST_RECORDS, MAX_LIST_SCALARS, MAX_TEXT_LENGTH = 4, 16, 100
"""Output limits of `format_tree` without `show_all`: records per list, plain values per list and characters per
value.
"""


class DisplayNode(msgspec.Struct):
    """A named node in the display tree of a message.

    A leaf has `text` and a plain `value`, and an inner node has `children`. `is_list` marks numbered children.
    """

    name: str
    text: str = ""
    value: Any = None
    children: list[DisplayNode] | None = None
    is_list: bool = False


def describe(record: Record | None, version: int, name: str = "body") -> DisplayNode:
    """Return a tree of a protocol record's fields in the wire order of `version`, for debugging output.

    An empty body has no children.
    """
    if record is None:
        return DisplayNode(name, "empty", None, [])
    children = list(_describe_fields(resolve_layout(type(record), version), _field_values(record), version))
    children += _describe_nested_messages(record, version)
    return DisplayNode(name, type(record).__name__, None, children)


def describe_partial(error: BaseException, version: int, name: str = "body") -> DisplayNode | None:
    """Return the display tree of the fields decoded before `error`, or None if there are none."""
    root: DisplayNode | None = None
    parent: DisplayNode | None = None
    for record, values in recover_partial_records(error):
        if root is None or parent is None:
            child = DisplayNode(name, record.__name__, None, [])
            root = parent = child
        else:
            assert parent.children is not None
            child = DisplayNode("...", f"{record.__name__} (decoding failed here)", None, [])
            parent.children.append(child)
            parent = child
        assert child.children is not None
        child.children += _describe_fields(resolve_layout(record, version), values, version)
    return root


def format_tree(node: DisplayNode, *, show_all: bool = False, indent: int = 0) -> Iterator[str]:
    """Yield a display tree as indented lines, truncating long lists and values unless `show_all` is set."""
    pad = "  " * indent
    if node.children is None:
        yield _escape_invalid_utf8(f"{pad}{node.name}: {_truncate_text(node, show_all)}")
        return
    yield _escape_invalid_utf8(f"{pad}{node.name}{': ' if node.name and node.text else ''}{node.text}")
    visible = node.children if show_all or not node.is_list else node.children[:MAX_LIST_RECORDS]
    for child in visible:
        yield from format_tree(child, show_all=show_all, indent=indent + 1)
    if len(visible) < len(node.children):
        yield f"{pad}  ... {len(node.children) - len(visible)} more (--all shows them)"


def to_json(node: DisplayNode) -> Any:
    """Convert a display tree to JSON-compatible data, with keys in wire order.

    A number with symbolic names becomes `{"value": number, "name": [names]}`.
    """
    if node.children is None:
        return node.value
    if node.is_list:
        return [to_json(child) if child.name[:1] in "[." else {child.name: to_json(child)} for child in node.children]
    return {child.name: to_json(child) for child in node.children}


def _describe_nested_messages(record: Record, version: int) -> list[DisplayNode]:
    """Return display nodes for the messages embedded in a slurmdbd batch or relay message."""
    try:
        if isinstance(record, DbdMessages):
            messages = unpack_messages(record, version)
        elif isinstance(record, DbdRelay):
            messages = [unpack_relay(record, version)]
        else:
            return []
    except DecodeError as error:
        return [DisplayNode("inside", f"cannot be decoded: {error}")]
    children = [
        describe(message.record, version, f"{message_name(message.number, version)} ({message.number})")
        for message in messages
    ]
    return [DisplayNode("inside", f"{len(children)} messages", None, children, True)]


def _field_values(record: Record) -> dict[str, Any]:
    """Return a protocol record's field values by name, without converting nested records."""
    return {name: getattr(record, name) for name in record.__struct_fields__}


def _describe_fields(entries: tuple[Entry, ...], values: Mapping[str, Any], version: int) -> Iterator[DisplayNode]:
    """Yield a display node per field of a layout, stopping at the first field that was not decoded."""
    for entry in entries:
        match entry:
            case Field(name):
                if name not in values:
                    return
                yield _describe_value(name, values[name], entry.type, entry, values, version)
            case If(condition, then, otherwise):
                try:
                    # from our own tables
                    is_true = eval(condition, {"__builtins__": {}, **EXPRESSION_NAMES}, dict(values))  # noqa: S307
                except NameError:
                    return
                yield from _describe_fields(then if is_true else otherwise, values, version)
            case Switch(field, cases):
                if field not in values:
                    return
                for numbers, then in cases:
                    if values[field] in numbers:
                        yield from _describe_fields(then, values, version)


def _describe_value(
    name: str, value: Any, wire_type: WireType, field: Field, values: Mapping[str, Any], version: int
) -> DisplayNode:
    """Return the display node for a field value, which may be a record, a list or a plain value."""
    if isinstance(value, Record):
        inner_version, label = version, name
        if isinstance(wire_type, Versioned):
            inner_version = values.get(wire_type.version_field, version)
        elif isinstance(wire_type, Body):
            inner_version = values.get(wire_type.version_field, version) if wire_type.version_field else version
            label = f"{name} ({message_name(values.get(wire_type.type_field, 0), version)})"
        node = describe(value, inner_version, label)
        node.name = name if not isinstance(wire_type, Body) else label
        return node
    if isinstance(value, list):
        return _describe_list(name, value, wire_type, field, values, version)
    return _describe_leaf(name, value, wire_type, field.means, field.unit)


def _describe_list(
    name: str, value: list[object], wire_type: WireType, field: Field, values: Mapping[str, Any], version: int
) -> DisplayNode:
    """Return the debugging output's tree node for a list field of a protocol record.

    Plain values share one line, and records become numbered children. `values` holds all fields of the enclosing
    record.
    """
    element = getattr(wire_type, "of", None) or Simple("string")
    if isinstance(wire_type, Vector) or isinstance(element, Scalar | Simple):
        leaves = [_describe_leaf("", item, element, field.means, field.unit) for item in value]
        return DisplayNode(
            name, f"[{', '.join(item.text for item in leaves)}]", [item.value for item in leaves], None, True
        )
    if hasattr(wire_type, "record"):
        element = Nested(wire_type.record)
    children = [
        _describe_value(f"[{index}]", item, element, field, values, version) for index, item in enumerate(value)
    ]
    return DisplayNode(name, f"{len(value)} element{'s' if len(value) != 1 else ''}", None, children, True)


def _describe_leaf(name: str, value: Any, wire_type: WireType, enum_type: type[Enum] | None, unit: str) -> DisplayNode:
    """Return the display node for a scalar, string, byte string, bitmap or address."""
    wire_type = getattr(wire_type, "of", None) or wire_type
    if value is None:
        return DisplayNode(name, "NULL")
    if isinstance(wire_type, Scalar):
        return DisplayNode(
            name, format_scalar(value, wire_type, enum_type, unit), _scalar_to_json(value, wire_type, enum_type)
        )
    if isinstance(value, bytes | bytearray):
        return DisplayNode(name, f"{len(value)} bytes{' ' if value else ''}{value.hex()}", value.hex())
    if isinstance(value, Bits):
        return DisplayNode(
            name, f"{value.size} bits, set: {_format_bit_ranges(value.mask) or 'none'}", [value.size, hex(value.mask)]
        )
    if isinstance(value, Address):
        text = f"{value.host}:{value.port}" if value.host else f"none (family {value.family})"
        return DisplayNode(name, text, {"host": value.host, "port": value.port, "family": value.family})
    text = _escape_invalid_utf8(str(value))
    return DisplayNode(name, json.dumps(text, ensure_ascii=False), text)


def _scalar_to_json(value: Any, wire_type: Scalar, enum_type: type[Enum] | None) -> Any:
    """Return a scalar as JSON data, with its formatted time or symbolic names if it has any."""
    if wire_type.name == "epoch":
        text = format_epoch(value)
        return {"value": value, "time": text.split(" ")[0]} if " " in text else value
    if wire_type.name in ("boolean", "double"):
        return value
    names = decode_enum_names(enum_type, value)[0] if enum_type is not None else []
    sentinel = None if names else sentinel_name(value, wire_type.width)
    if sentinel:
        names = [sentinel]
    return {"value": value, "name": names} if names else value


def _format_bit_ranges(mask: int) -> str:
    """Format the positions of the set bits as ranges, such as "0-3,7"."""
    parts, start = [], 0
    while mask >> start:
        start += ((mask >> start) & -(mask >> start)).bit_length() - 1
        ones = mask >> start
        length = (~ones & (ones + 1)).bit_length() - 1
        parts.append(str(start) if length == 1 else f"{start}-{start + length - 1}")
        start += length
    return ",".join(parts)


def _escape_invalid_utf8(text: str) -> str:
    """Escape the bytes of a wire string that are not valid UTF-8, so that it can be printed."""
    return text.encode("utf-8", "backslashreplace").decode()


def _truncate_text(node: DisplayNode, show_all: bool) -> str:
    """Return a field's text for debugging output, shortening a long value or list unless `show_all`."""
    if show_all:
        return node.text
    if node.is_list and len(node.value) > MAX_LIST_SCALARS:
        head = node.text[1:-1].split(", ")[:MAX_LIST_SCALARS]
        return f"[{', '.join(head)}, ... {len(node.value) - MAX_LIST_SCALARS} more]"
    limit = MAX_TEXT_LENGTH
    return node.text if len(node.text) <= limit else f"{node.text[:limit]}... ({len(node.text)} characters)"
