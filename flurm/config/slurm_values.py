"""Converts the text of slurm.conf keys into setting values.

The key tables name the setting for each key, and slurmconf/parameters.py does so for keys that hold option lists. A
setting that also exists in flurm.toml passes through its TOML parser, so both files enforce the same bounds.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress

import flurm.config.settings as toml_settings
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import RELEASES, Key
from flurm.config.slurmconf.parameters import OPTION_LIST_KEYS, parse_option_settings
from flurm.config.values import Parser, is_unlimited

CLUSTER_PARSERS = {key.target: key.parse for key in toml_settings.CLUSTER}
"""The flurm.toml parser for each setting."""

RESTART_SETTINGS = toml_settings.RESTART_KEYS | {key.setting for key in SLURM_CONF.keys if key.restart}
"""The settings that cannot change without a controller restart."""


def parse_key_value(key: Key, text: str, parsers: Mapping[str, Parser] = CLUSTER_PARSERS) -> object:
    """Parse a slurm.conf key's text into its setting's value. Raises ValueError with the expected format."""
    parse = parsers.get(key.setting)
    if parse is None:
        return key.kind.parse(text)
    if is_unlimited(text):
        with suppress(ValueError):
            return parse(text)
    return parse(key.kind.parse(text))


def parse_key_settings(key: Key, text: str, warnings: list[str]) -> dict[str, object]:
    """Return the `Config` attributes that a slurm.conf key's text sets, including through its options.

    An invalid option is added to `warnings` if a default can apply instead. Otherwise raises ValueError with the
    expected format.
    """
    value = parse_key_value(key, text)
    values = {key.setting: value} if key.setting else {}
    return values | (parse_option_settings(key.name, text, warnings) if key.name in OPTION_LIST_KEYS else {})


def slurm_conf_defaults() -> dict[str, object]:
    """Return the defaults for omitted slurm.conf keys where Slurm's default differs from flurm.toml's."""
    rows = [(key, key.default_in(RELEASES[-1])) for key in SLURM_CONF.keys if key.setting in CLUSTER_PARSERS]
    return {key.setting: parse_key_value(key, text) for key, text in rows if text is not None}


def parse_site_settings(texts: Mapping[str, str | None], names: Iterable[str]) -> dict[str, object]:
    """Parse raw slurm.conf values by key and return the settings listed in `names`. Raises ValueError."""
    selected = frozenset(names)
    values: dict[str, object] = {}
    for name, text in texts.items():
        key = SLURM_CONF.key(name)
        if key is not None and text is not None and (key.setting in selected or key.name in OPTION_LIST_KEYS):
            values |= parse_key_settings(key, text, [])
    return {name: value for name, value in values.items() if name in selected}
