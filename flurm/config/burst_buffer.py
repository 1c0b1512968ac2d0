"""Locates burst_buffer.lua, and reads and validates burst_buffer.conf."""

from pathlib import Path

import msgspec

from flurm.config.records import Config
from flurm.config.slurmconf import Setting, parse_file
from flurm.config.slurmconf.companions import BURST_BUFFER_CONF
from flurm.core.records.burst_buffer import PLUGIN, BurstBufferSettings

MAX_TIMEOUT_S = 24 * 86_400
_DURATION_FIELDS = {
    "PollInterval": "poll_s", "StageInTimeout": "stage_in_s", "StageOutTimeout": "stage_out_s",
    "ValidateTimeout": "validate_s", "OtherTimeout": "other_s",
}  # fmt: skip
_IGNORED_FLAGS = ("disablepersistent", "enablepersistent", "emulatecray")
"""Flags that apply only to DataWarp."""
_FLAG_FIELDS = {"privatedata": "is_private", "teardownfailure": "tears_down_failures"}


def burst_buffer_script_path(config: Config) -> Path:
    """Return the path of burst_buffer.lua, next to the main configuration file."""
    return Path(config.slurm_conf or config.source or "/etc/slurm/slurm.conf").with_name("burst_buffer.lua")


def burst_buffer_conf_path(config: Config) -> Path:
    """Return the path of burst_buffer.conf if it exists, or else of burst_buffer_lua.conf."""
    path = burst_buffer_script_path(config).with_name(BURST_BUFFER_CONF.file)
    return path if path.exists() else path.with_name("burst_buffer_lua.conf")


def burst_buffer_settings(config: Config) -> BurstBufferSettings | None:
    """Return the state machine's burst buffer settings, or None if the Lua plugin is not enabled."""
    if PLUGIN not in _split_commas(config.burst_buffer_type or ""):
        return None
    return config.burst_buffer.with_(staged_tasks=config.bb_array_stage_cnt or BurstBufferSettings().staged_tasks)


def apply_burst_buffer_conf(config: Config, warnings: list[str]) -> Config:
    """Return `config` with the settings from burst_buffer.conf. Raises ConfigError if they are invalid."""
    unsupported = [
        name for name in _split_commas(config.burst_buffer_type or "") if name not in (PLUGIN, "burst_buffer/none")
    ]
    warnings += [
        f"BurstBufferType: {name} is ignored because FLURM supports only {PLUGIN}; "
        "DataWarp is not supported, so #DW lines create no buffers and stage no files"
        for name in unsupported
    ]
    if burst_buffer_settings(config) is None or not burst_buffer_conf_path(config).exists():
        return config
    parsed = parse_file(str(burst_buffer_conf_path(config)), BURST_BUFFER_CONF).require_valid()
    warnings += parsed.warnings
    effective = parsed.effective_settings()
    if "AllowUsers" in effective and "DenyUsers" in effective:
        raise effective["DenyUsers"].error("expected AllowUsers or DenyUsers, not both")
    fields: dict[str, object] = {}
    for setting in effective.values():
        try:
            fields |= _parse_setting(setting)
        except ValueError as error:
            raise setting.error(str(error)) from None
    return msgspec.structs.replace(config, burst_buffer=BurstBufferSettings().with_(**fields))


def _parse_setting(setting: Setting) -> dict[str, object]:
    """Convert one burst_buffer.conf setting to field values. Raises ValueError with the expected format."""
    key, text = BURST_BUFFER_CONF.key(setting.key), setting.value
    assert key is not None
    match key.name:
        case name if name in _DURATION_FIELDS:
            return {_DURATION_FIELDS[name]: min(int(str(key.kind.to_wire(text))), MAX_TIMEOUT_S)}
        case "AllowUsers" | "DenyUsers":
            return {
                "allowed_users" if key.name == "AllowUsers" else "denied_users": _split_commas(text.replace(":", ","))
            }
        case "Directive":
            if len(text.split()) != 1:
                raise ValueError("expected a single word without the leading #")
            return {"directive": text}
        case "PrivateData":
            return {"is_private": True} if key.kind.parse(text) else {}
        case "Flags":
            if not {*_split_commas(text.lower())} <= {*_FLAG_FIELDS, *_IGNORED_FLAGS}:
                raise ValueError("expected a comma-separated list of the flags PrivateData and TeardownFailure")
            return {_FLAG_FIELDS[flag]: True for flag in _split_commas(text.lower()) if flag in _FLAG_FIELDS}
    return {}


def _split_commas(text: str) -> tuple[str, ...]:
    """Split a comma-separated list, stripping whitespace and dropping empty items."""
    return tuple(item.strip() for item in text.split(",") if item.strip())
