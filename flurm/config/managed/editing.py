"""Sets and removes keys in the text of the cluster settings, preserving its comments and layout.

A key is a key of [flurm], a slurm.conf or cgroup.conf key, or a dotted path such as `partitions.gpu.max_time`. The
result is not validated here.
"""

import re
from functools import reduce
from operator import getitem
from typing import Any

import tomlkit

from flurm.config import settings
from flurm.config.errors import ConfigError
from flurm.config.managed.cache import SOURCE_NAME
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.companions import CGROUP_CONF
from flurm.util import bounded_toml

_RECORD_LISTS = ("nodes", "partitions")
_DEFAULT_PARTITION = {"name": "debug", "default": True}


def set_key(text: str, key: str, value: str) -> str:
    """Return the text with a key set to a TOML value, or else to `value` as a string. Raises ConfigError."""
    document = tomlkit.parse(text)
    *parents, name = path = _resolve(key)
    if len(path) < 3 and path[0] in _RECORD_LISTS:
        raise ConfigError(f"expected {path[0]}.NAME.KEY", file=SOURCE_NAME, key=key)
    table = _open_table(document, parents, key)
    table[_spelling(table, name)] = _parse_value(value)
    return tomlkit.dumps(document)


def unset_key(text: str, key: str) -> str:
    """Return the text without a key, or without a whole node or partition. Raises ConfigError if it is not set."""
    document = tomlkit.parse(text)
    *parents, name = path = _resolve(key)
    if len(path) == 2 and path[0] in _RECORD_LISTS:
        records = document.get("flurm", {}).get(path[0], [])
        for index, record in enumerate(records):
            if record.get("name") == name:
                del records[index]
                return tomlkit.dumps(document)
    elif _spelling(table := _open_table(document, parents, key), name) in table:
        del table[_spelling(table, name)]
        return tomlkit.dumps(document)
    raise ConfigError("this key is not set", file=SOURCE_NAME, key=key)


def has_key(text: str, key: str) -> bool:
    """Return whether the text sets a key of [flurm], slurm.conf or cgroup.conf."""
    table = bounded_toml.loads(text).get("flurm", {})
    *parents, name = _resolve(key)
    for parent in parents:
        table = table.get(parent, {})
    return _spelling(table, name) in table


def _resolve(key: str) -> list[str]:
    """Return a key's path below [flurm]. Raises ConfigError if it is too deep."""
    if any(key == known.name for known in settings.CLUSTER):
        return [key]
    for table, grammar in (("slurm", SLURM_CONF), ("cgroup", CGROUP_CONF)):
        if (known := grammar.key(key)) is not None:
            return [table, known.name]
    path = key.split(".")
    if path[0] in _RECORD_LISTS and len(path) > 3:  # A node's name may contain dots.
        return [path[0], ".".join(path[1:-1]), path[-1]]
    if path[0] == "oidc_user_map":  # So may an address.
        return key.split(".", 1)
    if len(path) >= bounded_toml.MAX_DEPTH:
        raise ConfigError("the key has too many dotted parts", file=SOURCE_NAME, key=".".join([*path[:3], ".."]))
    return ["slurm", key] if len(path) == 1 and key[:1].isupper() else path


def _open_table(document: tomlkit.TOMLDocument, path: list[str], key: str) -> Any:
    """Return the table at a path below [flurm], creating it if necessary."""
    table = _ensure(document, [], {})
    if path and path[0] in _RECORD_LISTS:
        records = _ensure(document, path[:1], tomlkit.aot())
        if path[0] == "partitions" and not records:  # Declaring a partition would remove the implicit one.
            records.append(_DEFAULT_PARTITION)
        if not any(record.get("name") == path[1] for record in records):
            if path[0] == "partitions" and len(records) == 1:  # A sole partition is implicitly the default.
                records[0].setdefault("default", True)
            records.append({"name": path[1]})
        return next(record for record in records if record.get("name") == path[1])
    for depth, name in enumerate(path, 1):
        table = _ensure(document, path[:depth], {})
        if not isinstance(table, dict):
            raise ConfigError(f"{name} is not a table", file=SOURCE_NAME, key=key)
    return table


def _ensure(document: tomlkit.TOMLDocument, path: list[str], default: object) -> Any:
    """Return the value at a path below [flurm], after setting it to `default` if it is missing."""
    *parents, name = path = ["flurm", *path]
    root: Any = document
    reduce(getitem, parents, root).setdefault(name, default)
    # For a table that is written in several places, tomlkit returns a view that does not track new children.
    return reduce(getitem, path, root)


def _spelling(table: Any, name: str) -> str:
    """Return a key as the table already spells it, because Slurm's keys ignore case."""
    return next((str(known) for known in table if known.lower() == name.lower()), name)


def _parse_value(text: str) -> object:
    try:
        document = bounded_toml.loads(f"value = [{text}]")
    except bounded_toml.TomlError:
        if "\n" in text:  # The contents of a file stay readable in diffs and editors.
            return tomlkit.string(re.sub("\r\n?", "\n", text.removeprefix("\ufeff")), multiline=True)
        return text
    # TOML would read a time limit such as 08:00:00 as a time of day.
    match document["value"]:
        case [str() | int() | float() | list() | dict() as value] if len(document) == 1:
            return value
    return text
