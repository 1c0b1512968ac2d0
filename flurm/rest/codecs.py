"""Codecs for single values: each writes a value as JSON, reads it back and provides its OpenAPI schema.

Reading is as lenient as in slurmrestd: a number may be a string, as in a query, and a list may be a comma-separated
string. Invalid input raises ValueError with the expected format.
"""

import math
import re
import time
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from flurm.rest.request_context import RequestContext
from flurm.slurm import name_service
from flurm.slurm.times import parse_timestamp
from protocol import hostlist
from protocol.constants import INFINITE, INFINITE64, NO_VAL, NO_VAL64

Schemas = dict[str, Any]
"""The named schemas of an OpenAPI document. A codec adds each schema that it references."""


class Codec(Protocol):
    """The interface for converting a value between a protocol record and JSON."""

    def write(self, value: Any, context: RequestContext, /) -> Any:
        """Convert a value of a Slurm protocol record to JSON data for a REST response."""

    def read(self, data: Any, context: RequestContext, /) -> Any:
        """Convert JSON data of a REST request to a protocol record's value. Raises ValueError if invalid."""

    def schema(self, version: int, schemas: Schemas, /) -> dict[str, Any]:
        """Return the OpenAPI schema for an API version, adding referenced schemas to `schemas`."""


def _reject_read(data: Any, context: RequestContext) -> Any:
    """Raise ValueError. This is the parser of JSON fields that REST requests cannot set."""
    raise ValueError("FLURM does not accept this field in a request")


def _write_unchanged(value: Any, context: RequestContext) -> Any:
    """Return a protocol value as is, for REST fields that need no conversion to JSON."""
    return value


class ValueCodec(NamedTuple):
    """A converter between a protocol value and JSON, with one OpenAPI schema for all REST API versions.

    With a `name`, the schema is a shared component.
    """

    json_schema: dict[str, Any]
    write: Callable[[Any, RequestContext], Any] = _write_unchanged
    read: Callable[[Any, RequestContext], Any] = _reject_read
    name: str = ""

    def schema(self, version: int, schemas: Schemas) -> dict[str, Any]:
        """Return the OpenAPI schema, or register it in `schemas` and return a reference if it has a name."""
        if not self.name:
            return self.json_schema
        schemas[self.name] = self.json_schema
        return {"$ref": f"#/components/schemas/{self.name}"}


def _read_string(data: Any, context: RequestContext | None = None) -> str:
    """Return a JSON string or number as text. Raises ValueError for other types or NUL characters."""
    if isinstance(data, bool) or not isinstance(data, str | int | float):
        raise ValueError("expected a string")
    if "\0" in str(data):
        raise ValueError("expected a string without NUL characters")
    return str(data)


def read_csv(data: Any, context: RequestContext | None = None) -> list[str]:
    """Return the non-empty items of a comma-separated string or a list of them. Raises ValueError."""
    return [
        part for item in (data if isinstance(data, list) else [data]) for part in _read_string(item).split(",") if part
    ]


def read_int(data: Any, minimum: int, maximum: int) -> int:
    """Read an integer within inclusive bounds from a JSON number or string. Raises ValueError."""
    if (isinstance(data, str) and re.fullmatch(r"-?[0-9]{1,20}", data)) or (type(data) is float and data % 1 == 0):
        data = int(data)
    if type(data) is not int or not minimum <= data <= maximum:
        raise ValueError(f"expected a whole number from {minimum} to {maximum}")
    return data


def _read_float(data: Any) -> float:
    """Read a non-negative number below NO_VAL from a JSON number or string. Raises ValueError."""
    if isinstance(data, str) and re.fullmatch(r"[0-9]{1,20}(\.[0-9]{0,20})?", data):
        data = float(data)
    if isinstance(data, bool) or not isinstance(data, int | float) or not 0 <= data < NO_VAL:
        raise ValueError(f"expected a number from 0 to {NO_VAL - 1}")
    return float(data)


def _read_bool(data: Any, context: RequestContext | None = None) -> int:
    """Read a boolean in any accepted spelling as 0 or 1."""
    text = str(data).lower()
    if text not in _YES + _NO:
        raise ValueError("expected true or false")
    return int(text in _YES)


def _read_timestamp(data: Any, context: RequestContext | None = None, *, prefer_past: bool = False) -> int:
    """Read a Unix timestamp or a Slurm time string as whole seconds. An empty string gives 0."""
    if data == "":
        return 0
    if match := re.fullmatch(r"([0-9]{9,10})\.[0-9]+", str(data)):
        data = match[1]
    if isinstance(data, str) and not data.isdecimal():
        try:
            data = parse_timestamp(data, time.time(), past=prefer_past)
        except ValueError, OverflowError:
            raise ValueError("expected a Unix timestamp, or a time such as 2030-01-31T18:00 or now+1hour") from None
    return read_int(data, 0, NO_VAL - 1)


def _to_finite(value: float) -> float:
    """Replace infinity and NaN, which JSON cannot represent, with INFINITE64."""
    return float(value if math.isfinite(value) else INFINITE64)


def _uint_codec(bits: int) -> ValueCodec:
    """Return the JSON codec for a plain unsigned integer of the given bit width."""
    return ValueCodec(_INTEGER, lambda value, _: int(value), lambda data, _: read_int(data, 0, (1 << bits) - 1))


def _limit_schema(number: dict[str, Any]) -> dict[str, Any]:
    """Return the schema of a {set, infinite, number} object."""
    return {"type": "object", "properties": {"set": _BOOLEAN, "infinite": _BOOLEAN, "number": number}}


def _wrap_number(number: float) -> dict[str, Any]:
    """Return the {set, infinite, number} object for a number that is set and finite."""
    return {"set": True, "infinite": False, "number": number}


def _limit_codec(
    unset: float, infinite: float, read_number: Callable[[Any], float], *, absent: float | None = None
) -> ValueCodec:
    """Return a codec for a number that may be unset or infinite.

    The protocol uses the sentinels `unset` and `infinite`; JSON uses a {set, infinite, number} object. If `absent` is
    given, an unset number in a request is read as that instead of `unset`.
    """
    zero = type(unset)(0)
    special = {value: {"set": False, "infinite": value == infinite, "number": zero} for value in (unset, infinite)}

    def write(value: Any, context: RequestContext) -> Any:
        """Convert a number or sentinel to a {set, infinite, number} object."""
        return special.get(value) or _wrap_number(value if type(value) is int else _to_finite(value))

    def read(data: Any, context: RequestContext) -> float:
        """Read a {set, infinite, number} object, a bare number or "unlimited" as a number or sentinel."""
        if not isinstance(data, dict):
            return infinite if str(data).lower() in ("infinite", "unlimited") else read_number(data)
        if _read_bool(data.get("infinite") or False):
            return infinite
        if _read_bool(data.get("set", "number" in data) or False):
            return read_number(data.get("number", 0))
        return unset if absent is None else absent

    if isinstance(unset, float):
        return ValueCodec(_limit_schema(_NUMBER), write, read, "real_limit")
    return ValueCodec(_limit_schema(_INTEGER), write, read, "limit")


def _uint_limit_codec(bits: int) -> ValueCodec:
    """Return a codec for an unsigned integer whose two highest values mean unset and infinite."""
    infinite = (1 << bits) - 1

    def read_number(data: Any) -> int:
        """Read an unsigned integer, treating -1 as infinite."""
        return infinite if str(data) in ("-1", str(infinite)) else read_int(data, 0, infinite - 2)

    return _limit_codec(infinite - 1, infinite, read_number)


def _read_strings(data: Any, context: RequestContext) -> list[str]:
    """Read a JSON list or a single value as a list of strings, without splitting at commas."""
    return [_read_string(item) for item in (data if isinstance(data, list) else [data])]


def _read_joined(data: Any, context: RequestContext) -> str | None:
    """Read a list as a comma-separated string. An empty list gives None (no change); "" clears the value."""
    return None if data == [] else ",".join(read_csv(data))


def _read_hostlist(data: Any, context: RequestContext) -> str | None:
    """Join a JSON list of host names or ranges into one host list, or return None if it is empty."""
    return ",".join(_read_strings(data, context)) or None


def _id_reader(noun: str, look_up: Callable[[str], int | None]) -> Callable[[Any, RequestContext], int]:
    """Return a reader that converts a user or group name or number to its numeric ID."""

    def read(data: Any, context: RequestContext) -> int:
        """Read a user or group as its numeric ID, or NO_VAL if empty. Raises ValueError if it is unknown."""
        number = int(name) if (name := _read_string(data)).isdecimal() and len(name) <= 10 else look_up(name)
        if name and (number is None or number >= NO_VAL):
            raise ValueError(f"expected the name or numeric id of a {noun} that exists on the controller's host")
        return NO_VAL if number is None else number

    return read


_YES, _NO = ("true", "t", "yes", "y", "on", "1"), ("false", "f", "no", "n", "off", "0", "")
_STRING, _BOOLEAN = {"type": "string"}, {"type": "boolean"}
_INTEGER, _NUMBER = {"type": "integer", "format": "int64"}, {"type": "number", "format": "double"}
_STRINGS = {"type": "array", "items": _STRING}

TEXT = ValueCodec(_STRING, lambda value, _: value or "", _read_string)
BOOL = ValueCodec(_BOOLEAN, lambda value, _: bool(value), _read_bool)
U16, U32, U64 = map(_uint_codec, (16, 32, 64))
REAL = ValueCodec(_NUMBER, lambda value, _: _to_finite(value))
LIMIT16, LIMIT32, LIMIT64 = map(_uint_limit_codec, (16, 32, 64))
RATIO = _limit_codec(float(NO_VAL), float(INFINITE), _read_float)
TIMESTAMP = _limit_codec(NO_VAL64, INFINITE64, _read_timestamp, absent=0)
UNIX_TIME = ValueCodec(_INTEGER, read=lambda data, context: _read_timestamp(TIMESTAMP.read(data, context)))
"""A Unix timestamp that is written as a bare number."""
PAST_TIME = UNIX_TIME._replace(read=lambda data, context: _read_timestamp(data, prefer_past=True))
"""A timestamp in an accounting query, where an ambiguous time refers to the past."""
TEXTS = ValueCodec(_STRINGS, lambda value, _: [item or "" for item in value or ()], _read_strings)
CSV = ValueCodec(_STRINGS, lambda value, _: value.split(",") if value else [], _read_joined)
"""A JSON list that the protocol holds as one comma-separated string."""
HOSTS = ValueCodec(_STRINGS, lambda value, _: hostlist.expand(value), _read_hostlist)
USER = ValueCodec(_STRING, lambda uid, _: name_service.user_name(uid) or "", _id_reader("user", name_service.uid_of))
GROUP = ValueCodec(_STRING, lambda gid, _: name_service.group_name(gid) or "", _id_reader("group", name_service.gid_of))
EMPTY_OBJECT = ValueCodec({"type": "object"}, lambda value, _: {})
EMPTY_LIST = ValueCodec({"type": "array", "items": {}}, lambda value, _: [], lambda data, _: data)
"""EMPTY_OBJECT and EMPTY_LIST are for obsolete keys that Slurm still writes."""
