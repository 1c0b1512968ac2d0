"""burst_buffer.conf and burst_buffer.lua: where they lie, what the first says, and what is wrong with that."""

from __future__ import annotations

from pathlib import Path

import msgspec

from flurm.config.records import Config
from flurm.config.slurmconf import Setting, read
from flurm.config.slurmconf.companions import BURST_BUFFER_CONF
from flurm.core.records.buffers import PLUGIN, BufferTerms

__all__ = ["script_of", "terms_file", "terms_of", "with_terms"]

LONGEST_S = 24 * 86_400
_SECONDS = {
    "PollInterval": "poll_s", "StageInTimeout": "stage_in_s", "StageOutTimeout": "stage_out_s",
    "ValidateTimeout": "validate_s", "OtherTimeout": "other_s",
}  # fmt: skip
_IDLE_FLAGS = ("disablepersistent", "enablepersistent", "emulatecray")
"""They are DataWarp's."""
_FLAGS = {"privatedata": "is_private", "teardownfailure": "tears_down_failures"}


def script_of(config: Config) -> Path:
    """Where the site's script is."""
    return Path(config.slurm_conf or config.source or "/etc/slurm/slurm.conf").with_name("burst_buffer.lua")


def terms_file(config: Config) -> Path:
    """Where its terms are, if anywhere."""
    usual = script_of(config).with_name(BURST_BUFFER_CONF.file)
    return usual if usual.exists() else usual.with_name("burst_buffer_lua.conf")


def terms_of(config: Config) -> BufferTerms | None:
    """What the rules go by; None where there are no burst buffers."""
    if PLUGIN not in _words(config.burst_buffer_type or ""):
        return None
    return config.burst_buffer.with_(staged_tasks=config.bb_array_stage_cnt or BufferTerms().staged_tasks)


def with_terms(config: Config, warnings: list[str]) -> Config:
    """The configuration with what its burst_buffer.conf says. Raises ConfigError."""
    others = [name for name in _words(config.burst_buffer_type or "") if name not in (PLUGIN, "burst_buffer/none")]
    warnings += [f"BurstBufferType: {name} is ignored because FLURM supports only {PLUGIN}" for name in others]
    if terms_of(config) is None or not terms_file(config).exists():
        return config
    parsed = read(str(terms_file(config)), BURST_BUFFER_CONF).checked()
    warnings += parsed.warnings
    last = parsed.last()
    if "AllowUsers" in last and "DenyUsers" in last:
        raise last["DenyUsers"].wrong("expected AllowUsers or DenyUsers, not both")
    found: dict[str, object] = {}
    for setting in last.values():
        try:
            found |= _terms_in(setting)
        except ValueError as wrong:
            raise setting.wrong(str(wrong)) from None
    return msgspec.structs.replace(config, burst_buffer=BufferTerms().with_(**found))


def _terms_in(setting: Setting) -> dict[str, object]:
    """Raises ValueError with what would be right."""
    key, text = BURST_BUFFER_CONF.key(setting.key), setting.value
    assert key is not None
    match key.name:
        case name if name in _SECONDS:
            return {_SECONDS[name]: min(int(str(key.kind.wire(text))), LONGEST_S)}
        case "AllowUsers" | "DenyUsers":
            return {"allowed_users" if key.name == "AllowUsers" else "denied_users": _words(text.replace(":", ","))}
        case "Directive":
            if len(text.split()) != 1:
                raise ValueError("expected a single word without the leading #")
            return {"directive": text}
        case "PrivateData":
            return {"is_private": True} if key.kind.parse(text) else {}
        case "Flags":
            if not {*_words(text.lower())} <= {*_FLAGS, *_IDLE_FLAGS}:
                raise ValueError("expected a comma-separated list of the flags PrivateData and TeardownFailure")
            return {_FLAGS[word]: True for word in _words(text.lower()) if word in _FLAGS}
    return {}


def _words(text: str) -> tuple[str, ...]:
    return tuple(word.strip() for word in text.split(",") if word.strip())
