"""The `name=value` arguments of `scontrol update`, and the setters that validate and store them."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from flurm.client.abbreviations import lookup_keyword
from flurm.client.errors import CommandError
from flurm.config.cpu_bind import parse_cpu_bind


class Pair(NamedTuple):
    """A `name=value` argument of `scontrol create` or `update`.

    `sign` comes from `+=` or `-=`, and `is_bare` means that it has no `=`.
    """

    name: str
    value: str
    sign: str = ""
    is_bare: bool = False

    def __str__(self) -> str:
        """Format the argument as `name=value`, with any sign before the `=`."""
        return f"{self.name}{self.sign}={self.value}"


def unsupported_key_error(pair: Pair) -> CommandError:
    """Return the error for a key that cannot be updated."""
    return CommandError(f"Update of this parameter is not supported: {pair}\nRequest aborted")


def single_arg_or_none(args: list[str], keyword: str) -> str | None:
    """Return the only argument of the scontrol subcommand `keyword`, or None if it has none.

    Extra arguments raise CommandError, because ignoring them could widen the command's effect.
    """
    if args[1:]:
        raise CommandError(f"too many arguments for keyword:{keyword}")
    return args[0] if args else None


Setter = Callable[[Any, Pair, str], None]
"""Stores a value. Its arguments are the record, the pair, and the key's full name for error messages."""


def apply_pairs(
    record: Any,
    pairs: Sequence[Pair],
    table: Mapping[str, Setter],
    unknown_key_error: Callable[[Pair], CommandError] = unsupported_key_error,
) -> None:
    """Store scontrol's `name=value` arguments in the request `record`. Raises CommandError.

    `table` maps keywords, which may be abbreviated, to the functions that validate and store their values. A pair with
    `+=` or `-=` counts as an unknown key.
    """
    for pair in pairs:
        entry = None if pair.sign else lookup_keyword(pair.name, table)
        if entry is None:
            raise unknown_key_error(pair)
        entry[1](record, pair, entry[0])


def text_setter(field: str) -> Setter:
    """Return a function that stores a scontrol argument's value unchanged in a request's `field`."""
    return lambda record, pair, key: setattr(record, field, pair.value)


def set_cpu_bind(record: Any, pair: Pair, key: str) -> None:
    """Set the CpuBind of a node or partition."""
    record.cpu_bind = parse_cpu_bind(pair.value)
    if not record.cpu_bind:
        raise CommandError(f"scontrol: error: Invalid input {pair}")


def int_setter(field: str, maximum: int) -> Setter:
    """Return a function that stores a scontrol value from 0 to `maximum` in a request's `field`."""

    def set_int(record: Any, pair: Pair, key: str) -> None:
        """Store the pair's value as an integer, or raise a CommandError naming `key` if it is invalid."""
        if not re.fullmatch(r"\d{1,12}", pair.value, re.ASCII) or int(pair.value) > maximum:
            raise CommandError(f"scontrol: error: Invalid {key} value: {pair.value}")
        setattr(record, field, int(pair.value))

    return set_int


def limit_setter(field: str, maximum: int) -> Setter:
    """Return a function that stores a scontrol limit from 0 to `maximum` in a request's `field`.

    `unlimited` and `infinite` are stored as `maximum`.
    """
    set_number = int_setter(field, maximum)

    def set_limit(record: Any, pair: Pair, key: str) -> None:
        """Store the pair's integer value, or the field's maximum for `unlimited` or `infinite`."""
        if pair.value.lower() in ("unlimited", "infinite"):
            setattr(record, field, maximum)
        else:
            set_number(record, pair, key)

    return set_limit
