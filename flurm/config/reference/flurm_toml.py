"""Generator of the flurm.toml reference page."""

import inspect
import json
from collections.abc import Iterator
from typing import NamedTuple

from flurm.config import settings, values
from flurm.config.records import Config, NodeConfig, PartitionConfig, SlurmdConfig
from flurm.config.reference.markdown import descriptions, render_page, render_table
from flurm.config.slurmconf import SLURM_CONF, Key, Support
from flurm.config.slurmconf.parameters import PARAMETERS
from protocol import job_options

PAGE = "flurm-toml.md"


class Section(NamedTuple):
    """A table of flurm.toml: a record with its defaults, its keys, and the corresponding slurm.conf keys."""

    defaults: object
    keys: tuple[settings.Key, ...]
    slurm_keys: tuple[Key, ...]


SECTIONS = {
    "flurm": Section(Config(), settings.CLUSTER, SLURM_CONF.keys),
    "partitions": Section(PartitionConfig(name=""), settings.PARTITION, SLURM_CONF.records["PartitionName"].keys),
    "nodes": Section(NodeConfig(name=""), settings.NODE, SLURM_CONF.records["NodeName"].keys),
    "slurmd": Section(SlurmdConfig(), settings.SLURMD, ()),
}
_COLUMNS = ("Key", "Type", "Default", "In slurm.conf", "Restart", "Description")
_TYPES = {
    "parse_purge_ages": "table",
    "any_text": "string",
    "auth_alt_types": "list",
    "database_url": "URL",
    "enforce_part_limits": "`ALL`, `ANY`, `NO`",
    "flag": "boolean",
    "fraction": "number from 0 to less than 1",
    "share": "number above 0 and up to 1",
    "gres": "string, list or table",
    "absolute_paths": "list",
    "host_patterns": "list",
    "http_url": "URL",
    "job_submit_plugins": "list of " + ", ".join(f"`{name}`" for name in values.JOB_SUBMIT_PLUGINS),
    "licenses": "string",
    "names_or_all": "list or `ALL`",
    "memory_mib": "size",
    "memory_or_unlimited": "size or `unlimited`",
    "minutes": "minutes",
    "name": "name",
    "over_subscribe": "`NO`, `YES[:n]`, `FORCE[:n]`, `EXCLUSIVE`",
    "over_time_limit": "minutes",
    "range_ms": "`[min, max]`",
    "port": "port",
    "preempt_type": ", ".join(f"`{name}`" for name in values.PREEMPT_TYPES),
    "seconds": "seconds",
    "seconds_or_never": "seconds",
    "strings": "list",
    "text": "string",
    "time_span": "time, such as `30m`",
    "retention": "time, such as `7d`",
    "weights": "string",
    "_absolute_path": "path",
    "_job_directory": "path",
    "_container_runtime": "string",
    "_mail_address": "mail address",
    "_mail_server": "URL",
    "_notify_allow": "list",
    "_user_map": "table",
    "_webhooks": "array of tables",
}
"""The documented type of each parser function, by function name."""


def render() -> str:
    """Return the flurm.toml reference page as Markdown."""
    options = ([f"`{option.key}`", option.help] for option in job_options.OPTIONS)
    defaults = {"partition_defaults": render_table(("Key", "Description"), options)}
    return render_page(PAGE, defaults | {name: render_table(_COLUMNS, _rows(name)) for name in SECTIONS})


def describe_type(parser: values.Parser) -> str:
    """Return the type that a parser accepts, including the bounds or choices that it was created with."""
    name = parser.__qualname__.partition(".")[0]
    arguments = inspect.getclosurevars(parser).nonlocals
    if name in ("integer", "integer_or_unlimited"):
        low, high = arguments["low"], arguments["high"]
        bounds = f"integer, {low} to {high}" if high < 1 << 31 else f"integer from {low}" if low else "integer"
        return bounds if name == "integer" else f"{bounds} or `unlimited`"
    if name in ("one_of", "list_of"):
        choices = ", ".join(f"`{choice}`" for choice in arguments["choices"])
        return choices if name == "one_of" else f"list of {choices}"
    return _TYPES[name]


def _rows(section_name: str) -> Iterator[list[str]]:
    """Yield the reference page's row for each documented key of a flurm.toml table, such as "nodes"."""
    section = SECTIONS[section_name]
    keys = {key.name: key for key in section.keys}
    for name, description in descriptions(section_name).items():
        # The loader reads a few keys itself, such as `controllers`. They have no row, so their type is described.
        setting = keys[name].target if name in keys else name
        yield [
            f"`{name}`",
            description.type or describe_type(keys[name].parse),
            description.default or _format_default(getattr(section.defaults, setting, None)),
            _slurm_name(section, setting),
            "yes" if section_name == "flurm" and setting in settings.RESTART_KEYS else "",
            description.text,
        ]


def _format_default(value: object) -> str:
    """Format a flurm.toml default as Markdown code, or as "none" if it is unset or empty."""
    return "none" if value in (None, "", (), {}) else f"`{json.dumps(value)}`"


def _slurm_name(section: Section, setting: str) -> str:
    """Return the slurm.conf key or options that correspond to a setting, or "" if there are none."""
    if keys := [key for key in section.slurm_keys if key.setting == setting]:
        # Prefer SlurmctldHost, which may be repeated, to its obsolete aliases.
        key = max(keys, key=lambda row: row.repeated)
        return key.name + (" (differs)" if key.state is Support.DIFFERS else "")
    options = PARAMETERS if section.keys is settings.CLUSTER else ()
    return ", ".join(f"{row.key}={row.name}" for row in options if row.setting == setting)
