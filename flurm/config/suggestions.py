"""Suggested corrections for unknown keys and invalid lines in flurm.toml."""

import re
from collections.abc import Collection

import flurm.config.settings as settings
from flurm.config.errors import closest_match
from flurm.config.slurmconf import SLURM_CONF, Grammar, RecordKind

_TABLES: dict[str, tuple[tuple[settings.Key, ...], Grammar | RecordKind]] = {
    "[flurm]": (settings.CLUSTER, SLURM_CONF),
    "[[flurm.partitions]]": (settings.PARTITION, SLURM_CONF.records["PartitionName"]),
    "[[flurm.nodes]]": (settings.NODE, SLURM_CONF.records["NodeName"]),
    "[flurm.slurmd]": (settings.SLURMD, SLURM_CONF.records["NodeName"]),
}
"""The keys of each TOML table and the corresponding slurm.conf grammar."""
_ALIASES = {"gpu": "gres", "gpus": "gres"}
_UNQUOTED_ASSIGNMENT = re.compile(r"\s*(\w+)\s*=\s*([\w/][\w:./,\[\]-]*)\s*(?:#.*)?")


def suggest_key(name: str, keys: tuple[settings.Key, ...], extra_names: Collection[str]) -> str | None:
    """Suggest a replacement for an unknown flurm.toml key, or return None.

    `keys` and `extra_names` are the valid keys of the table in which it appears.
    """
    name = _ALIASES.get(name, name)
    matches = {table: match for table, schemas in _TABLES.items() if (match := _find_toml_key(name, *schemas))}
    if in_same_table := next((match for table, match in matches.items() if _TABLES[table][0] is keys), None):
        return in_same_table
    # Prefer an exact name in another table to a similar name, because a line appended to the file ends up in its last
    # table.
    if matches:
        first = next(iter(matches.values()))
        return f"{first} under {' or '.join(table for table, match in matches.items() if match == first)}"
    if (slurm_key := SLURM_CONF.key(name.replace("_", ""))) is not None:
        return f"{slurm_key.name} under [flurm.slurm]"
    return closest_match(name, [*(key.name for key in keys), *extra_names])


def suggest_line(line: str) -> str | None:
    """Return a corrected TOML line if its value lacks quotes or is Python's True or False, or else None."""
    if not (match := _UNQUOTED_ASSIGNMENT.fullmatch(line)):
        return None
    name, value = match.groups()
    corrected = value.lower() if value.lower() in ("true", "false") or value.isdecimal() else f'"{value}"'
    return None if corrected == value else f"{name} = {corrected}"


def _find_toml_key(name: str, keys: tuple[settings.Key, ...], grammar: Grammar | RecordKind) -> str | None:
    """Return the TOML key in `keys` that `name` denotes in TOML or slurm.conf spelling, or None."""
    slurm_key = grammar.key(name.replace("_", ""))
    return next((key.name for key in keys if key.name == name or (slurm_key and slurm_key.setting == key.target)), None)
