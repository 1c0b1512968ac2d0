"""Kinds of values: how one is written as JSON, read from it, and described to OpenAPI.

Reading is as lenient as slurmrestd's: a number may come as text, as in a query, and a list as one text with commas.
What cannot be read raises ValueError, whose text says what was expected.
"""

from __future__ import annotations

import math
import re
import time
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from flurm.bridge import users
from flurm.bridge.times import parse_moment
from flurm.rest.scene import Scene
from protocol import hostlist
from protocol.constants import INFINITE, INFINITE64, NO_VAL, NO_VAL64

__all__ = [
    "BOOL", "COMMAS", "GROUP", "HOSTS", "LIMIT16", "LIMIT32", "LIMIT64", "MOMENT", "NOTHING", "NO_LIST", "PAST",
    "RATIO", "REAL", "SECONDS", "TEXT", "TEXTS", "U16", "U32", "U64", "USER", "Kind", "Schemas", "Value", "texts_of",
    "whole",
]  # fmt: skip

Schemas = dict[str, Any]
"""The named schemas of an OpenAPI document; who refers to one puts it there."""


class Kind(Protocol):
    """What a row of a shape holds."""

    def write(self, value: Any, scene: Scene, /) -> Any:
        """A record's value as JSON."""

    def read(self, given: Any, scene: Scene, /) -> Any:
        """JSON as a record's value. Raises ValueError."""

    def schema(self, version: int, named: Schemas, /) -> dict[str, Any]:
        """What the JSON looks like."""


def _never_read(given: Any, scene: Scene) -> Any:
    raise ValueError("FLURM does not accept this field in a request")


def _as_it_is(value: Any, scene: Scene) -> Any:
    return value


class Value(NamedTuple):
    """A kind that looks the same in every version. `name` is that of a schema which stands by itself."""

    described: dict[str, Any]
    write: Callable[[Any, Scene], Any] = _as_it_is
    read: Callable[[Any, Scene], Any] = _never_read
    name: str = ""

    def schema(self, version: int, named: Schemas) -> dict[str, Any]:
        if not self.name:
            return self.described
        named[self.name] = self.described
        return {"$ref": f"#/components/schemas/{self.name}"}


def _text(given: Any, scene: Scene | None = None) -> str:
    if isinstance(given, bool) or not isinstance(given, str | int | float):
        raise ValueError("expected a string")
    if "\0" in str(given):
        raise ValueError("expected a string without NUL characters")
    return str(given)


def texts_of(given: Any, scene: Scene | None = None) -> list[str]:
    """The items of a list of texts, or of a text with commas. Raises ValueError."""
    return [word for each in (given if isinstance(given, list) else [given]) for word in _text(each).split(",") if word]


def whole(given: Any, least: int, most: int) -> int:
    """A whole number between two. Raises ValueError."""
    if (isinstance(given, str) and re.fullmatch(r"-?[0-9]{1,20}", given)) or (type(given) is float and given % 1 == 0):
        given = int(given)
    if type(given) is not int or not least <= given <= most:
        raise ValueError(f"expected a whole number from {least} to {most}")
    return given


def _real(given: Any) -> float:
    if isinstance(given, str) and re.fullmatch(r"[0-9]{1,20}(\.[0-9]{0,20})?", given):
        given = float(given)
    if isinstance(given, bool) or not isinstance(given, int | float) or not 0 <= given < NO_VAL:
        raise ValueError(f"expected a number from 0 to {NO_VAL - 1}")
    return float(given)


def _truth(given: Any, scene: Scene | None = None) -> int:
    word = str(given).lower()
    if word not in _YES + _NO:
        raise ValueError("expected true or false")
    return int(word in _YES)


def _moment(given: Any, scene: Scene | None = None, *, looks_back: bool = False) -> int:
    """An empty text is no time. A part of a second is dropped."""
    if given == "":
        return 0
    if found := re.fullmatch(r"([0-9]{9,10})\.[0-9]+", str(given)):
        given = found[1]
    if isinstance(given, str) and not given.isdecimal():
        try:
            given = parse_moment(given, time.time(), looks_back=looks_back)
        except (ValueError, OverflowError):
            raise ValueError("expected a Unix timestamp, or a time such as 2030-01-31T18:00 or now+1hour") from None
    return whole(given, 0, NO_VAL - 1)


def _finite(value: float) -> float:
    """JSON has no infinity."""
    return float(value if math.isfinite(value) else INFINITE64)


def _unsigned(bits: int) -> Value:
    return Value(_INTEGER, lambda value, _: int(value), lambda given, _: whole(given, 0, (1 << bits) - 1))


def _box_schema(number: dict[str, Any]) -> dict[str, Any]:
    return {"type": "object", "properties": {"set": _BOOLEAN, "infinite": _BOOLEAN, "number": number}}


def _boxed(number: float) -> dict[str, Any]:
    """A number that is there, in the form of one that might not be."""
    return {"set": True, "infinite": False, "number": number}


def _limit(unset: float, endless: float, number_of: Callable[[Any], float], *, absent: float | None = None) -> Value:
    """A number that may be not set, or without end: the wire has a value for each, JSON an object of three keys.

    `absent` is what a request says for none, where that is not `unset`.
    """
    zero = type(unset)(0)
    special = {value: {"set": False, "infinite": value == endless, "number": zero} for value in (unset, endless)}

    def write(value: Any, scene: Scene) -> Any:
        return special.get(value) or _boxed(value if type(value) is int else _finite(value))

    def read(given: Any, scene: Scene) -> float:
        if not isinstance(given, dict):
            return endless if str(given).lower() in ("infinite", "unlimited") else number_of(given)
        if _truth(given.get("infinite") or False):
            return endless
        if _truth(given.get("set", "number" in given) or False):
            return number_of(given.get("number", 0))
        return unset if absent is None else absent

    if isinstance(unset, float):
        return Value(_box_schema(_NUMBER), write, read, "real_limit")
    return Value(_box_schema(_INTEGER), write, read, "limit")


def _whole_limit(bits: int) -> Value:
    endless = (1 << bits) - 1

    def number_of(given: Any) -> int:
        return endless if str(given) in ("-1", str(endless)) else whole(given, 0, endless - 2)

    return _limit(endless - 1, endless, number_of)


def _listed(given: Any, scene: Scene) -> list[str]:
    return [_text(each) for each in (given if isinstance(given, list) else [given])]


def _joined(given: Any, scene: Scene) -> str | None:
    """An empty list says nothing; an empty text takes away what there is."""
    return None if given == [] else ",".join(texts_of(given))


def _hosts(given: Any, scene: Scene) -> str | None:
    return ",".join(_listed(given, scene)) or None


def _number_of(what: str, look_up: Callable[[str], int | None]) -> Callable[[Any, Scene], int]:
    def read(given: Any, scene: Scene) -> int:
        number = int(name) if (name := _text(given)).isdecimal() and len(name) <= 10 else look_up(name)
        if name and (number is None or number >= NO_VAL):
            raise ValueError(f"expected the name or numeric id of a {what} that exists on the controller's host")
        return NO_VAL if number is None else number

    return read


_YES, _NO = ("true", "t", "yes", "y", "on", "1"), ("false", "f", "no", "n", "off", "0", "")
_STRING, _BOOLEAN = {"type": "string"}, {"type": "boolean"}
_INTEGER, _NUMBER = {"type": "integer", "format": "int64"}, {"type": "number", "format": "double"}
_STRINGS = {"type": "array", "items": _STRING}

TEXT = Value(_STRING, lambda value, _: value or "", _text)
BOOL = Value(_BOOLEAN, lambda value, _: bool(value), _truth)
U16, U32, U64 = map(_unsigned, (16, 32, 64))
REAL = Value(_NUMBER, lambda value, _: _finite(value))
LIMIT16, LIMIT32, LIMIT64 = map(_whole_limit, (16, 32, 64))
RATIO = _limit(float(NO_VAL), float(INFINITE), _real)
MOMENT = _limit(NO_VAL64, INFINITE64, _moment, absent=0)
SECONDS = Value(_INTEGER, read=lambda given, scene: _moment(MOMENT.read(given, scene)))
"""Since 1970, written as a bare number."""
PAST = SECONDS._replace(read=lambda given, scene: _moment(given, looks_back=True))
"""The same in a question about the history."""
TEXTS = Value(_STRINGS, lambda value, _: [each or "" for each in value or ()], _listed)
COMMAS = Value(_STRINGS, lambda value, _: value.split(",") if value else [], _joined)
"""A list that the wire has as one text."""
HOSTS = Value(_STRINGS, lambda value, _: hostlist.expand(value), _hosts)
USER = Value(_STRING, lambda uid, _: users.user_name(uid) or "", _number_of("user", users.uid_of))
GROUP = Value(_STRING, lambda gid, _: users.group_name(gid) or "", _number_of("group", users.gid_of))
NOTHING = Value({"type": "object"}, lambda value, _: {})
NO_LIST = Value({"type": "array", "items": {}}, lambda value, _: [], lambda given, _: given)
"""Keys that Slurm has given up and still writes."""
