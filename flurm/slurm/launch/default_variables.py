"""Variables that FLURM gives a step unless its user has set them.

A step passes its environment on to the steps and jobs that it starts, where FLURM's values would look like the user's.
A *marker* variable therefore lists what FLURM has added, and each launch removes that first.
"""

from collections.abc import Iterable
from typing import NamedTuple


class DefaultVariable(NamedTuple):
    """A variable that a step gets unless its user has set it or one of its aliases."""

    name: str
    value: str
    aliases: tuple[str, ...] = ()
    is_list_entry: bool = False
    """Whether the value is a `key:value` that joins the user's comma-separated list, unless that has the key."""


def without_defaults(environment: dict[str, str], marker: str) -> dict[str, str]:
    """Return an environment without a marker and what it lists. A value that the user has changed since stays."""
    kept = dict(environment)
    for name, _, value in (entry.partition("=") for entry in kept.pop(marker, "").split()):
        if name not in kept:
            continue
        if own := [entry for entry in kept[name].split(",") if entry != value]:
            kept[name] = ",".join(own)
        else:
            del kept[name]
    return kept


def with_defaults(environment: dict[str, str], defaults: Iterable[DefaultVariable], marker: str) -> dict[str, str]:
    """Return the user's own environment with the defaults that it lacks, and with a marker that lists them."""
    if not (added := [default for default in defaults if _is_missing(default, environment)]):
        return environment
    values = {each.name: ",".join(filter(None, (environment.get(each.name), each.value))) for each in added}
    return environment | values | {marker: " ".join(f"{each.name}={each.value}" for each in added)}


def _is_missing(default: DefaultVariable, environment: dict[str, str]) -> bool:
    if not environment.keys().isdisjoint(default.aliases):
        return False
    if default.is_list_entry:
        return default.value.partition(":")[0] not in environment.get(default.name, "")
    return default.name not in environment
