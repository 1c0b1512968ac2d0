"""Reads helpers.conf, which defines the changeable node features of node_features/helpers."""

from pathlib import Path

import msgspec

from flurm.config.errors import ConfigError
from flurm.config.records import Config
from flurm.config.slurmconf.companions import HELPERS_CONF
from flurm.config.slurmconf.parser import Record, parse_file
from flurm.config.slurmconf.value_types import U32
from flurm.core.records.nodes import FeatureHelper, HelperSettings
from protocol.hostlist import HostlistError, expand

_PLUGIN_NAMES = ("node_features/helpers", "helpers")


def helpers_conf_path(config: Config) -> Path:
    """Return the path of helpers.conf, next to the main configuration file."""
    return Path(config.slurm_conf or config.source or "/etc/slurm/slurm.conf").with_name(HELPERS_CONF.file)


def apply_helpers_conf(config: Config, warnings: list[str]) -> Config:
    """Return `config` with the settings of helpers.conf. An unusable file disables the plugin with a warning."""
    for plugin in _split(config.node_features_plugins):
        if plugin not in _PLUGIN_NAMES:
            warnings.append(f"NodeFeaturesPlugins: {plugin} is ignored because FLURM supports only {_PLUGIN_NAMES[0]}")
            continue
        try:
            config = msgspec.structs.replace(config, feature_helpers=read_helpers_conf(helpers_conf_path(config)))
        except ConfigError as error:
            warnings.append(f"NodeFeaturesPlugins: jobs cannot change node features: {error}")
    return config


def read_helpers_conf(path: Path) -> HelperSettings:
    """Parse a helpers.conf file. Raises ConfigError."""
    parsed = parse_file(str(path), HELPERS_CONF).require_valid()
    values = {key: setting.value for key, setting in parsed.effective_settings().items()}
    times = {"boot_time_s": values.get("BootTime"), "exec_time_s": values.get("ExecTime")}
    return HelperSettings(
        tuple(helper for records in parsed.records.values() for record in records for helper in _helpers_of(record)),
        tuple(_split(setting.value) for setting in parsed.occurrences("MutuallyExclusive")),
        _split(values.get("AllowUserBoot")),
    ).with_(**{field: int(str(U32.to_wire(text))) for field, text in times.items() if text})


def _helpers_of(record: Record) -> list[FeatureHelper]:
    values = {key: setting.value for key, setting in {**record.settings, record.name.key: record.name}.items()}
    nodes, flags = values.get("NodeName", ""), _split(values.get("Flags", "").lower())
    if not (values.get("Feature") and values.get("Helper")):
        raise record.name.error("expected both Feature and Helper on this line")
    if set(flags) - {"rebootless"}:
        raise record.settings["Flags"].error("expected rebootless")
    try:
        expand(nodes)
    except HostlistError as error:
        raise record.name.error(str(error)) from None
    return [FeatureHelper(name, values["Helper"], bool(flags), nodes) for name in _split(values["Feature"])]


def _split(text: str | None) -> tuple[str, ...]:
    return tuple(item.strip() for item in (text or "").split(",") if item.strip())
