"""Builds the response to `scontrol show config`: all fields of Slurm's configuration record.

Each field comes from the effective text of its key, or else from Slurm's default in the client's release. The key
tables define the field and its encoding. Numbers use the protocol's units and Slurm's sentinels for unlimited and
unset; strings may be None. Fields that combine several settings are in show_combined.py. The caller supplies runtime
values such as times and the next job ID.
"""

import re
from typing import Any

import flurm.config.option_codes as f
from flurm.config.accounting import client_accounting_settings
from flurm.config.effective_values import effective_text, implied_task_plugin
from flurm.config.records import Config
from flurm.config.show_combined import combined_fields, encode_memory_limit, uid_or_no_val
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import Key, Since, is_before
from flurm.config.slurmconf.value_types import PROGRAMS

__all__ = ["config_fields", "encode_memory_limit", "uid_or_no_val"]


def config_fields(
    config: Config,
    version_name: str = "24.11",
    *,
    now_s: int = 0,
    boot_time_s: int = 0,
    next_job_id: int | None = None,
    release: str | None = None,
) -> dict[str, Any]:
    """Return the `scontrol show config` response fields of all releases from 22.05 to 26.05, by name.

    `version_name` is the client's release, such as "22.05". `release` is the value shown as SLURM_VERSION, and defaults
    to `version_name` followed by ".0".
    """
    overrides = (
        {}
        if config.slurm_conf
        else client_accounting_settings(config, [entry.host for entry in config.all_controllers])
    )
    overrides = overrides | implied_task_plugin(config)
    fields = {
        key.field: _encode_field(config, key, version_name, overrides.get(key.name))
        for key in SLURM_CONF.keys
        if key.field
    }
    fields |= combined_fields(config, fields, version_name)
    return fields | {
        "last_update": now_s,
        "boot_time": boot_time_s,
        "next_job_id": config.first_job_id if next_job_id is None else next_job_id,
        "version": release or f"{version_name}.0",
        "hash_val": f.NO_VAL,
    }


def _encode_field(config: Config, key: Key, release: str, override: str | None) -> Any:
    """Encode a slurm.conf key's value for the `scontrol show config` response.

    The value comes from `override`, else from the configuration, else from the default in the client's `release`.
    """
    text = override or effective_text(config, key)
    if text is None:
        text = key.default_in(release)
    if key.kind is PROGRAMS and not is_before(release, "24.05"):
        return text.split(",") if text else []
    is_none = isinstance(key.default, Since) and not is_before(release, "23.11") and _NONE_PLUGIN.fullmatch(text or "")
    return None if text is None or is_none else key.kind.to_wire(text)


_NONE_PLUGIN = re.compile(r"(\w+/)?none")
"""From 23.11, a "none" plugin is shown as no plugin, even if it is configured explicitly."""
