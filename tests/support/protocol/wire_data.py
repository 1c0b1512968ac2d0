"""Frames recorded from unmodified Slurm programs, and a builder of random wire records."""

from functools import cache
from pathlib import Path
from random import Random
from typing import Any

from protocol.auth import MungeKey, TokenKey
from protocol.compiler import resolve_layout
from protocol.frame import FrameReader
from protocol.schema import (
    BODIES,
    EXPRESSION_NAMES,
    Array,
    Body,
    Chain,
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
from protocol.wire import Address, Bits

WIRE_DATA_DIR = Path(__file__).parents[2] / "data" / "wire"
RECORDED_VERSIONS = ("22.05", "23.02", "23.11", "24.11", "25.05", "26.05")
TOKEN_RECORDINGS = ("tokens-24.11", "tokens-26.05")
"""Recordings of clusters with auth/slurm, whose slurm.key had the same bytes as munge.key."""
KEY = MungeKey((WIRE_DATA_DIR / "munge.key").read_bytes())
TOKEN_KEY = TokenKey((WIRE_DATA_DIR / "munge.key").read_bytes())


@cache
def recorded_frames(version: str) -> list[bytes]:
    """Return recorded frames without length prefix, in several sizes per message type and header layout."""
    reader = FrameReader()
    reader.feed((WIRE_DATA_DIR / f"frames-{version}.bin").read_bytes())
    return list(reader)


DBD_VERSIONS = ("22.05", "24.11", "26.05")


@cache
def recorded_persist_inits(version: str) -> list[bytes]:
    """Return the REQUEST_PERSIST_INIT frames that slurmdbd received, without length and type prefix."""
    return [data[2:] for data in _load_dbd_frames(version) if data[:2] == b"\x19\x64"]


@cache
def recorded_dbd_messages(version: str) -> list[tuple[int, bytes]]:
    """Return (type, body) of messages recorded on persistent connections, in several sizes per type."""
    messages = ((int.from_bytes(data[:2], "big"), data[2:]) for data in _load_dbd_frames(version))
    return [(msg_type, body) for msg_type, body in messages if msg_type != 6500]


@cache
def recorded_conversations(version: str) -> list[list[tuple[bool, bytes]]]:
    """Return complete recorded persistent connections, each a list of (sent by client, message bytes)."""
    data, conversations, offset = (WIRE_DATA_DIR / f"conversations-{version}.bin").read_bytes(), [], 0
    while offset < len(data):
        if data[offset : offset + 1] == b"=":
            conversations.append([])
            offset += 1
        end = offset + 5 + int.from_bytes(data[offset + 1 : offset + 5], "big")
        conversations[-1].append((data[offset : offset + 1] == b">", data[offset + 1 : end]))
        offset = end
    return conversations


@cache
def recorded_streams(version: str) -> list[list[tuple[str, bytes]]]:
    """Return complete recorded step I/O connections, each a list of (marker, bytes).

    The marker is "^" for the initial message, ">" for data from the node and "<" for data from srun.
    """
    data, conversations, offset = (WIRE_DATA_DIR / f"streams-{version}.bin").read_bytes(), [], 0
    while offset < len(data):
        mark = chr(data[offset])
        end = offset + 5 + int.from_bytes(data[offset + 1 : offset + 5], "big")
        if mark == "^":
            conversations.append([])
        conversations[-1].append((mark, data[offset + 5 : end]))
        offset = end
    return conversations


def _load_dbd_frames(version: str) -> list[bytes]:
    reader = FrameReader()
    reader.feed((WIRE_DATA_DIR / f"dbd-{version}.bin").read_bytes())
    return list(reader)


class RandomRecordBuilder:
    """A seeded builder of random records that a protocol version can encode."""

    def __init__(self, seed: int, version: int) -> None:
        self.random, self.version = Random(seed), version

    def body(self, msg_type: int) -> Record | None:
        record = BODIES[msg_type]
        return None if record is None else self.record(record, self.version)

    def record(self, record: type[Record], version: int) -> Record:
        entries = resolve_layout(record, version)
        value = record()
        self._fill(value, entries, control_field_names(entries), version)
        return value

    def _fill(self, record: Record, entries: tuple, control_fields: set[str], version: int) -> None:
        for entry in entries:
            match entry:
                case Field(name, field_type):
                    setattr(record, name, self._random_value(record, name, field_type, control_fields, version))
                case If(condition, branch, otherwise):
                    self._fill(
                        record, branch if evaluate_expression(condition, record) else otherwise, control_fields, version
                    )
                case Switch(field, cases):
                    for values, branch in cases:
                        if getattr(record, field) in values:
                            self._fill(record, branch, control_fields, version)

    def _random_value(self, record: Record, name: str, field_type: Any, control_fields: set[str], version: int) -> Any:
        random = self.random
        match field_type:
            case Scalar():
                return self._random_scalar(field_type, name in control_fields)
            case Simple():
                return self._random_simple(field_type.name)
            case Vector(of=inner):
                return [self._random_value(record, "", inner, set(), version) for _ in range(random.randrange(3))]
            case Nested(record=inner):
                return self.record(inner, version)
            case Versioned(record=inner, version_field=field):
                setattr(record, field, version)
                return self.record(inner, version)
            case ListOf(of=inner):
                if random.random() < 0.2:
                    return None
                return [self._random_value(record, "", inner, set(), version) for _ in range(random.randrange(3))]
            case Array(of=inner):
                return [self._random_value(record, "", inner, set(), version) for _ in range(random.randrange(3))]
            case Repeat(of=inner, count=count, absent=absent):
                return [
                    None
                    if absent and is_bit_set(getattr(record, absent), index)
                    else self._random_value(record, "", inner, set(), version)
                    for index in range(evaluate_expression(count, record))
                ]
            case Tail(of=inner):
                return self._random_scalar(inner, is_control_field=False)
            case Chain(flag=flag):
                setattr(record, flag, 0)
                return []
            case Body(type_field=type_field, version_field=version_field):
                setattr(record, type_field, 8001)
                if version_field:
                    setattr(record, version_field, version)
                return self.record(BODIES[8001], version)
        raise AssertionError(field_type)

    def _random_scalar(self, field_type: Scalar, is_control_field: bool) -> Any:
        random = self.random
        if field_type.name == "boolean":
            return random.random() < 0.5
        if field_type.name == "double":
            return random.choice((0.0, 1.0, 0.1, 1e-6, 123456.789, random.random()))
        if field_type.name == "epoch":
            return random.choice((0, -1, random.getrandbits(31), -random.getrandbits(40)))
        if is_control_field:
            return random.choice((0, 1, 2, 2, 0xFF if field_type.width == 1 else 3))
        return random.choice(
            (
                0,
                1,
                (1 << 8 * field_type.width) - 1,
                (1 << 8 * field_type.width) - 2,
                random.getrandbits(8 * field_type.width),
            )
        )

    def _random_simple(self, name: str) -> Any:
        random = self.random
        match name:
            case "string":
                return random.choice((None, "", "n[1-3]", "ünïcode", "\udcff\udc80 raw", "x" * random.randrange(40)))
            case "longdouble":
                return random.choice((None, "0.000000", "12.500000"))
            case "mem" | "rest":
                return random.randbytes(random.randrange(6))
            case "bits":
                size = random.randrange(70)
                return random.choice((None, Bits(size, random.getrandbits(size) if size else 0)))
            case "addr":
                return random.choice((Address(), Address("10.0.0.1", 6817), Address("fe80::1", 6818)))
            case "token":
                return random.choice((None, "eyJ0eXAi.eyJ1aWQi.c2ln"))
        raise AssertionError(name)


def control_field_names(entries: tuple) -> set[str]:
    """Return the names of the fields that conditions and repeat counts refer to."""
    text: list[str] = []

    def walk(entries: tuple) -> None:
        for entry in entries:
            match entry:
                case Field(_, field_type):
                    if isinstance(field_type, Repeat):
                        text.append(field_type.count)
                case If(condition, branch, otherwise):
                    text.append(condition)
                    walk(branch)
                    walk(otherwise)
                case Switch(_, cases):
                    for _, branch in cases:
                        walk(branch)

    walk(entries)
    return {
        token
        for expression in text
        for token in expression.replace("(", " ").replace(")", " ").replace(",", " ").split()
    }


def is_bit_set(bitmap: Bits | None, index: int) -> bool:
    """Return whether a bit is set in a bitmap. A missing bitmap has no bits set."""
    return bitmap is not None and bool(bitmap.mask >> index & 1)


def evaluate_expression(expression: str, record: Record) -> Any:
    values = {name: getattr(record, name) for name in record.__struct_fields__}
    return eval(expression, dict(EXPRESSION_NAMES), values)


def message_types_with_body() -> list[int]:
    """Return the sorted types of all messages whose body has a layout."""
    return sorted(msg_type for msg_type, record in BODIES.items() if record is not None)
