"""What was meant by a key that its table of flurm.toml does not have, or by a line that is no TOML.

A right name in the wrong table counts before a near one: what is added at the end of a file falls into its last table.
"""

import re
from collections.abc import Collection

import flurm.config.settings as settings
from flurm.config.errors import nearest
from flurm.config.slurmconf import SLURM_CONF, Grammar, RecordKind

__all__ = ["key_meant", "line_meant"]

_TABLES: dict[str, tuple[tuple[settings.Key, ...], Grammar | RecordKind]] = {
    "[flurm]": (settings.CLUSTER, SLURM_CONF),
    "[[flurm.partitions]]": (settings.PARTITION, SLURM_CONF.records["PartitionName"]),
    "[[flurm.nodes]]": (settings.NODE, SLURM_CONF.records["NodeName"]),
    "[flurm.slurmd]": (settings.SLURMD, SLURM_CONF.records["NodeName"]),
}
"""The keys of each, and those that slurm.conf has for the same."""
_ALSO_CALLED = {"gpu": "gres", "gpus": "gres"}
_BARE = re.compile(r"\s*(\w+)\s*=\s*([\w/][\w:./,\[\]-]*)\s*(?:#.*)?")


def key_meant(name: str, keys: tuple[settings.Key, ...], other: Collection[str]) -> str | None:
    """For a name that is neither among the keys of its table nor among the other names there."""
    name = _ALSO_CALLED.get(name, name)
    found = {table: own for table, both in _TABLES.items() if (own := _in_table(name, *both))}
    if here := next((own for table, own in found.items() if _TABLES[table][0] is keys), None):
        return here
    if found:
        first = next(iter(found.values()))
        return f"{first} under {' or '.join(table for table, own in found.items() if own == first)}"
    if (slurms := SLURM_CONF.key(name.replace("_", ""))) is not None:
        return f"{slurms.name} under [flurm.slurm]"
    return nearest(name, [*(each.name for each in keys), *other])


def line_meant(line: str) -> str | None:
    """For one whose value lacks its quotes, or is Python's True or False."""
    if not (found := _BARE.fullmatch(line)):
        return None
    name, value = found.groups()
    meant = value.lower() if value.lower() in ("true", "false") or value.isdecimal() else f'"{value}"'
    return None if meant == value else f"{name} = {meant}"


def _in_table(name: str, keys: tuple[settings.Key, ...], slurms: Grammar | RecordKind) -> str | None:
    same = slurms.key(name.replace("_", ""))
    return next((each.name for each in keys if each.name == name or (same and same.sets == each.target)), None)
