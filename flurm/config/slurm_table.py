"""[flurm.slurm] in flurm.toml: keys under slurm.conf's own names, which go by the same rows as in a slurm.conf."""

from collections.abc import Mapping

import flurm.config.settings as settings
from flurm.config.errors import nearest
from flurm.config.reading import CLUSTER, settings_of, site_settings
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import Key
from flurm.config.slurmconf.parameters import KEYS, PARAMETERS
from flurm.config.toml_lines import Path as KeyPath
from flurm.config.toml_source import Source, short

__all__ = ["check_words", "own_settings", "read"]

_ALSO_HERE = ("PropagatePrioProcess", "PropagateResourceLimits", "PropagateResourceLimitsExcept", "VSizeFactor")
"""These have keys under [flurm], which win; the first release had none, and took them here."""
_PASSED_OVER = ("ControlMachine", "ControlAddr", "BackupController", "BackupAddr")
"""The first release took these here, and made nothing of them."""


def read(file: Source, warnings: list[str]) -> dict[str, str]:
    """Return key -> text, keys as Slurm spells them. Raises ConfigError."""
    table = file.table.get("slurm", {})
    if not isinstance(table, dict):
        raise file.error("expected a table [flurm.slurm]", ("slurm",), short(table))
    found = {}
    for name, value in table.items():
        key = SLURM_CONF.key(name)
        if key is None:
            hint = nearest(name, [each.name for each in SLURM_CONF.keys])
            raise file.error("unknown key", ("slurm", name), short(value), hint)
        at, own = ("slurm", name), _own_names(key)
        if key.name in _PASSED_OVER or (key.name in _ALSO_HERE and own in file.table):
            warnings.append(
                str(file.error(f"this key is ignored; FLURM uses {own} under [flurm] instead", at, short(value)))
            )
        elif own and key.name not in _ALSO_HERE:
            raise file.error(f"not allowed in [flurm.slurm]; set {own} under [flurm] instead", at, short(value))
        else:
            found[key.name] = _checked(key, value, file, at, warnings)
    return found


def own_settings(texts: Mapping[str, str]) -> dict[str, object]:
    """Setting -> value for those of what `read` gives that have a key under [flurm] too."""
    return site_settings(texts, CLUSTER)


def check_words(given: Mapping[str, object], file: Source, warnings: list[str]) -> None:
    """Look at the words in what flurm.toml's own keys say, such as scheduler_parameters. Raises ConfigError."""
    for key in SLURM_CONF.keys:
        if (key.name in KEYS or key.name == "SelectTypeParameters") and key.sets in given:
            _checked(key, given[key.sets], file, (key.sets,), warnings)


def _checked(key: Key, value: object, file: Source, at: KeyPath, warnings: list[str]) -> str:
    """Return a value as text that is good for a key, with a warning where something else holds instead."""
    text, odd = key.in_full(_text(value)), list[str]()
    try:
        settings_of(key, text, odd)
    except ValueError as wrong:
        raise file.error(str(wrong), at, short(value)) from None
    warnings += [str(file.error(each, at)) for each in odd]
    return text


def _own_names(key: Key) -> str:
    """The keys of flurm.toml that set what a key of slurm.conf sets; empty where there are none."""
    elsewhere = {"slurmd_spool_dir": "spool_dir of [flurm.slurmd]", "state_save_location": "state_dir"}
    if key.sets in elsewhere:
        return elsewhere[key.sets]
    names = [key.sets, *(each.sets for each in PARAMETERS if each.key == key.name)]
    return " and ".join(name for name in names if name in CLUSTER or name in settings.CLUSTER_TABLES)


def _text(value: object) -> str:
    if isinstance(value, bool):
        return "YES" if value else "NO"
    return ",".join(str(each) for each in value) if isinstance(value, list) else str(value)
