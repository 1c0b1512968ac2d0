"""The [flurm.slurm] table of flurm.toml, which holds slurm.conf keys and follows the same key tables."""

import re
from collections.abc import Mapping

import flurm.config.settings as settings
import flurm.config.toml_lines as toml_lines
from flurm.config.errors import closest_match
from flurm.config.slurm_values import CLUSTER_PARSERS, parse_key_settings, parse_site_settings
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.companions import CGROUP_CONF
from flurm.config.slurmconf.keys import Key, Support
from flurm.config.slurmconf.parameters import OPTION_LIST_KEYS, PARAMETERS
from flurm.config.toml_source import TomlSource, display_value

_LEGACY_ALLOWED_KEYS = (
    "PropagatePrioProcess",
    "PropagateResourceLimits",
    "PropagateResourceLimitsExcept",
    "VSizeFactor",
)
"""Still accepted here because the first release had no [flurm] keys for them. The [flurm] keys take precedence."""
_LEGACY_IGNORED_KEYS = ("ControlMachine", "ControlAddr", "BackupController", "BackupAddr")
"""The first release accepted these keys here and ignored them."""


def read_slurm_table(file: TomlSource, warnings: list[str]) -> dict[str, str]:
    """Validate [flurm.slurm] and return its values as text, by Slurm's key names. Raises ConfigError."""
    table = file.table.get("slurm", {})
    if not isinstance(table, dict):
        raise file.error("expected a table [flurm.slurm]", ("slurm",), display_value(table))
    texts = {}
    for name, value in table.items():
        key = SLURM_CONF.key(name)
        if key is None:
            hint = closest_match(name, [known.name for known in SLURM_CONF.keys])
            raise file.error("unknown key", ("slurm", name), display_value(value), hint)
        key_path, toml_key = ("slurm", name), _toml_equivalents(key)
        if key.name in _LEGACY_IGNORED_KEYS or (key.name in _LEGACY_ALLOWED_KEYS and toml_key in file.table):
            warnings.append(
                str(
                    file.error(
                        f"this key is ignored; FLURM uses {toml_key} under [flurm] instead",
                        key_path,
                        display_value(value),
                    )
                )
            )
        elif toml_key and key.name not in _LEGACY_ALLOWED_KEYS:
            raise file.error(
                f"not allowed in [flurm.slurm]; set {toml_key} under [flurm] instead", key_path, display_value(value)
            )
        else:
            texts[key.name] = _validate_value(key, value, file, key_path, warnings)
    return texts


def read_cgroup_table(file: TomlSource) -> dict[str, str]:
    """Validate [flurm.cgroup] and return its values as text, by cgroup.conf's key names. Raises ConfigError."""
    table = file.table["cgroup"]
    if not isinstance(table, dict):
        raise file.error("expected a table [flurm.cgroup]", ("cgroup",), display_value(table))
    supported = [key.name for key in CGROUP_CONF.keys if key.state is Support.SUPPORTED]
    texts = {}
    for name, value in table.items():
        key, text = CGROUP_CONF.key(name), _to_slurm_text(value)
        if key is None or key.name not in supported:
            raise file.error(f"expected one of the keys {', '.join(supported)}", ("cgroup", name))
        is_flag = key.name.startswith("Constrain")
        if not re.fullmatch("yes|no" if is_flag else r"[0-9]{1,9}(\.[0-9]+)?", text, re.I):
            raise file.error(f"expected {'yes or no' if is_flag else 'a number'}", ("cgroup", name), text)
        texts[key.name] = text
    return texts


def parse_shared_settings(texts: Mapping[str, str]) -> dict[str, object]:
    """Return the parsed values of those [flurm.slurm] keys that also have a key under [flurm]."""
    return parse_site_settings(texts, CLUSTER_PARSERS)


def check_option_lists(values: Mapping[str, object], file: TomlSource, warnings: list[str]) -> None:
    """Validate the options inside [flurm] keys such as scheduler_parameters. Raises ConfigError."""
    for key in SLURM_CONF.keys:
        if key.name in OPTION_LIST_KEYS and key.setting in values:
            _validate_value(key, values[key.setting], file, (key.setting,), warnings)


def _validate_value(key: Key, value: object, file: TomlSource, key_path: toml_lines.Path, warnings: list[str]) -> str:
    """Validate a TOML value for a slurm.conf key and return it as slurm.conf text. Raises ConfigError.

    An invalid option within the value only adds to `warnings` if a default can apply instead.
    """
    text, problems = key.qualify_plugins(_to_slurm_text(value)), list[str]()
    try:
        parse_key_settings(key, text, problems)
    except ValueError as error:
        raise file.error(str(error), key_path, display_value(value)) from None
    warnings += [str(file.error(problem, key_path)) for problem in problems]
    return text


def _toml_equivalents(key: Key) -> str:
    """Return the names of the flurm.toml keys that replace a slurm.conf key, or "" if there are none."""
    renamed = {"slurmd_spool_dir": "spool_dir of [flurm.slurmd]", "state_save_location": "state_dir"}
    if key.setting in renamed:
        return renamed[key.setting]
    names = [key.setting, *(option.setting for option in PARAMETERS if option.key == key.name)]
    return " and ".join(name for name in names if name in CLUSTER_PARSERS or name in settings.CLUSTER_TABLES)


def _to_slurm_text(value: object) -> str:
    """Format a TOML value for slurm.conf: booleans as YES or NO, and lists joined with commas."""
    if isinstance(value, bool):
        return "YES" if value else "NO"
    return ",".join(str(item) for item in value) if isinstance(value, list) else str(value)
