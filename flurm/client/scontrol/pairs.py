"""The words of an update, `name=value`, and what is said about those that make no sense."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from flurm.client.errors import CommandError
from flurm.client.shortened import find
from flurm.config.cpu_binds import bits_of_binding

__all__ = ["Pair", "Setter", "at_most_one", "integer", "limit", "put_binding", "set_all", "text", "unsupported"]


class Pair(NamedTuple):
    """A word, with the sign of `+=` and `-=`; one alone has no value either."""

    name: str
    value: str
    sign: str = ""
    is_alone: bool = False

    def __str__(self) -> str:
        return f"{self.name}{self.sign}={self.value}"


def unsupported(pair: Pair) -> CommandError:
    """There is no such thing to change."""
    return CommandError(f"Update of this parameter is not supported: {pair}\nRequest aborted")


def at_most_one(words: list[str], keyword: str) -> str | None:
    """A further word would narrow the command: it is not passed over."""
    if words[1:]:
        raise CommandError(f"too many arguments for keyword:{keyword}")
    return words[0] if words else None


Setter = Callable[[Any, Pair, str], None]
"""Puts a value into a record; given are the record, the pair as typed, and the full name of its key for complaints."""


def set_all(
    record: Any,
    pairs: Sequence[Pair],
    table: Mapping[str, Setter],
    refused: Callable[[Pair], CommandError] = unsupported,
) -> None:
    """Put what the pairs say into the record. Raises CommandError; `refused` makes that for keys that are none."""
    for pair in pairs:
        found = None if pair.sign else find(pair.name, table)
        if found is None:
            raise refused(pair)
        found[1](record, pair, found[0])


def text(field: str) -> Setter:
    """The value as it is."""
    return lambda record, pair, key: setattr(record, field, pair.value)


def put_binding(record: Any, pair: Pair, key: str) -> None:
    """CpuBind of a node or a partition."""
    record.cpu_bind = bits_of_binding(pair.value)
    if not record.cpu_bind:
        raise CommandError(f"scontrol: error: Invalid input {pair}")


def integer(field: str, most: int) -> Setter:
    """A number from 0 on."""

    def put(record: Any, pair: Pair, key: str) -> None:
        if not re.fullmatch(r"\d{1,12}", pair.value, re.ASCII) or int(pair.value) > most:
            raise CommandError(f"scontrol: error: Invalid {key} value: {pair.value}")
        setattr(record, field, int(pair.value))

    return put


def limit(field: str, most: int) -> Setter:
    """A number, or none at all: `unlimited`, `infinite`."""
    put_number = integer(field, most)

    def put(record: Any, pair: Pair, key: str) -> None:
        if pair.value.lower() in ("unlimited", "infinite"):
            setattr(record, field, most)
        else:
            put_number(record, pair, key)

    return put
