"""The declarative language for message layouts: wire types, versioned fields and conditionals.

A message body is a class with typed fields and a WIRE table. Application code uses the fields. The table defines their
order, their encoding and the releases that carry them. `protocol.compiler` turns a table and a version into code.

    @message(MessageType.RESPONSE_SUBMIT_BATCH_JOB)
    class SubmitResponse(Record):
        job_id: int = 0
        job_submit_user_msg: str | None = None

        WIRE = (
            Field("job_id", u32),
            Field("job_submit_user_msg", string),
        )

A field whose type or position has changed appears several times, with non-overlapping `since` and `until` bounds. The
bounds are inclusive release names. A field that a version lacks keeps its default when decoding and is omitted when
encoding. Expressions (`If`, `Repeat.count`) are Python code that may use earlier fields of the same record and
`EXPRESSION_NAMES`.
"""

from collections.abc import Callable, Iterable
from enum import Enum
from typing import Any, ClassVar

import msgspec

from protocol.constants import DbdMessageType, MessageType


class Record(msgspec.Struct):
    """Base class of all wire records. They are mutable, compare by value and have defaults for all fields."""

    WIRE: ClassVar[tuple[Entry, ...]] = ()


EnumClass = type[Enum]


class WireType(msgspec.Struct, frozen=True):
    """Base class of the descriptors that define how a value is encoded."""


class Scalar(WireType, frozen=True):
    """A fixed-width wire type with `struct` format character `code`. Adjacent scalars share one `Struct`."""

    name: str
    code: str
    width: int


class Simple(WireType, frozen=True):
    """A variable-width wire type without parameters, such as a string, byte string, bitmap or address."""

    name: str


class Vector(WireType, frozen=True):
    """A u32 count followed by that many scalars, strings or decimal strings. None is sent as count 0."""

    of: Scalar | Simple


class Nested(WireType, frozen=True):
    """A wire type that embeds another record."""

    record: type[Record]


class Versioned(WireType, frozen=True):
    """An embedded record, encoded in the protocol version given by an earlier field."""

    record: type[Record]
    version_field: str


class ListOf(WireType, frozen=True):
    """A nullable list: a u32 count followed by the elements. The count NO_VAL means None."""

    of: WireType


class Array(WireType, frozen=True):
    """A non-nullable list: a 16-bit or 32-bit count followed by the elements."""

    of: WireType
    count: Scalar


class Repeat(WireType, frozen=True):
    """A list without a count prefix, whose length is an expression over earlier fields.

    `absent` names an earlier bitmap field. Elements whose bit is set there are omitted and decode as None.
    """

    of: WireType
    count: str
    absent: str | None = None


class Chain(WireType, frozen=True):
    """A list of records in which a flag equal to `value` announces each element.

    The earlier field `flag` announces the first element, and each element's last field, `next_flag`, the next.
    """

    record: type[Record]
    flag: str
    next_flag: str
    value: int


class Body(WireType, frozen=True):
    """An embedded message body whose type, and optionally version, are given by earlier fields."""

    type_field: str
    version_field: str | None = None


class Tail(WireType, frozen=True):
    """An optional trailing scalar that some senders omit. It decodes as None if the body ends before it."""

    of: Scalar


class Field(msgspec.Struct, frozen=True):
    """One field of a record's wire layout: its name, encoding and the first and last release with it.

    `means` is the enum or flag class of its values, and `unit` is its unit ("s", "min", "MiB"). Both serve only as
    documentation and for `flurm wire decode`. The value stays a plain integer, which keeps decoding fast and preserves
    unknown values.
    """

    name: str
    type: Any
    """The `WireType`. A record class may be passed in place of its `Nested` type."""
    since: str | None = None
    until: str | None = None
    means: EnumClass | None = None
    unit: str = ""

    def __post_init__(self) -> None:
        """Replace a record class with the wire type that embeds it."""
        if not isinstance(self.type, WireType):
            msgspec.structs.force_setattr(self, "type", _as_wire_type(self.type))


class If(msgspec.Struct, frozen=True):
    """A conditional in a record's wire layout: `then` if `condition` is true, or else `otherwise`."""

    condition: str
    then: tuple[Entry, ...]
    otherwise: tuple[Entry, ...] = ()
    since: str | None = None
    until: str | None = None


class Switch(msgspec.Struct, frozen=True):
    """Parts of a record's wire layout, selected by an earlier field's value. Other values select none."""

    field: str
    cases: tuple[tuple[tuple[int, ...], tuple[Entry, ...]], ...]
    since: str | None = None
    until: str | None = None

    def __post_init__(self) -> None:
        """Convert the values that select each case from enum members to plain integers."""
        cases = tuple((tuple(map(int, values)), entries) for values, entries in self.cases)
        msgspec.structs.force_setattr(self, "cases", cases)


Entry = Field | If | Switch

u8 = Scalar("u8", "B", 1)
u16 = Scalar("u16", "H", 2)
u32 = Scalar("u32", "I", 4)
u64 = Scalar("u64", "Q", 8)
boolean = Scalar("boolean", "?", 1)
epoch = Scalar("epoch", "q", 8)
double = Scalar("double", "d", 8)
string = Simple("string")
longdouble = Simple("longdouble")
mem = Simple("mem")
bits = Simple("bits")
addr = Simple("addr")
rest = Simple("rest")
token_string = Simple("token")
"""An optional string, present only if the next bytes start a signed token (`wire.TOKEN_START`)."""


def _as_wire_type(of: Any) -> WireType:
    """Wrap a record class in `Nested`, or return a wire type unchanged."""
    if isinstance(of, type) and issubclass(of, Record):
        return Nested(of)
    assert isinstance(of, WireType), f"{of!r} is neither a wire type nor a record"
    return of


def vector(of: Scalar | Simple) -> Vector:
    """Return the wire type for a u32 count followed by that many scalars or strings."""
    return Vector(of)


def list_of(of: Any) -> ListOf:
    """Return the wire type for a u32-counted list that may be None."""
    return ListOf(_as_wire_type(of))


def array(of: Any, count: Scalar = u32) -> Array:
    """Return the wire type for a non-nullable list with a count prefix of type `count`."""
    return Array(_as_wire_type(of), count)


def tail(of: Scalar) -> Tail:
    """Return the wire type for an optional scalar at the end of a body."""
    return Tail(of)


def repeat(of: Any, count: str, absent: str | None = None) -> Repeat:
    """Return the wire type for a list whose length is given by earlier fields."""
    return Repeat(_as_wire_type(of), count, absent)


EXPRESSION_NAMES: dict[str, Any] = {
    "NO_VAL": 0xFFFFFFFE,
    "JOB_COMPLETING": 0x8000,
    "JOB_RESIZING": 0x2000,
    "WAIT_PROLOG": 36,
    "DETAILS_FLAG": 0xDDDD,
    "len": len,
}

BODIES: dict[int, type[Record] | None] = {}
"""Body class by message type. None means that the body is empty."""


def message[R: type[Record]](*msg_types: MessageType | DbdMessageType) -> Callable[[R], R]:
    """Return a class decorator that registers a record as the body of the given message types."""

    def register(record: R) -> R:
        """Register `record` as the body class of each of the message types, and return it."""
        for msg_type in msg_types:
            assert msg_type not in BODIES, f"message type {msg_type!r} has two bodies defined"
            BODIES[msg_type] = record
        return record

    return register


def declare_empty(msg_types: Iterable[MessageType | DbdMessageType]) -> None:
    """Register message types that have an empty body."""
    for msg_type in msg_types:
        assert msg_type not in BODIES, f"message type {msg_type!r} has two bodies defined"
        BODIES[msg_type] = None
