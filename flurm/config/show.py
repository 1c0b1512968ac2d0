"""What `scontrol show config` is told: every field of Slurm's configuration record, as the wire has it.

A field comes from the text of its key that is in force, else from Slurm's own default in the release that asks; the row
of the key says which field, and how the text is sent. Numbers are ints in the wire's units, unlimited and unset in the
values that Slurm uses for them; text is str or None. Fields made of several settings are in show_combined.py. What only
the running cluster knows (times, the next job id) is handed in.
"""

import re
from typing import Any

import flurm.config.show_fields as f
from flurm.config.accounting import texts_for_clients
from flurm.config.records import Config
from flurm.config.show_combined import combined, memory_limit, user_id
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import Key, Since, is_before
from flurm.config.slurmconf.kinds import PROGRAMS
from flurm.config.texts import binding_told, text_in_force

__all__ = ["memory_limit", "user_id", "values"]


def values(
    config: Config,
    version_name: str = "24.11",
    *,
    now_s: int = 0,
    boot_time_s: int = 0,
    next_job_id: int | None = None,
    release: str | None = None,
) -> dict[str, Any]:
    """Return field name -> value for every field that any release from 22.05 to 26.05 has.

    version_name: the release that asks ("22.05"); release: what SLURM_VERSION shows, version_name + ".0" by default.
    """
    own = {} if config.slurm_conf else texts_for_clients(config, [each.host for each in config.all_controllers])
    own = own | binding_told(config)
    shown = {key.field: _field(config, key, version_name, own.get(key.name)) for key in SLURM_CONF.keys if key.field}
    shown |= combined(config, shown, version_name)
    return shown | {
        "last_update": now_s,
        "boot_time": boot_time_s,
        "next_job_id": config.first_job_id if next_job_id is None else next_job_id,
        "version": release or f"{version_name}.0",
        "hash_val": f.NO_VAL,
    }


def _field(config: Config, key: Key, release: str, own: str | None) -> Any:
    text = own or text_in_force(config, key)
    if text is None:
        text = key.default_in(release)
    if key.kind is PROGRAMS and not is_before(release, "24.05"):
        return text.split(",") if text else []
    is_none = isinstance(key.default, Since) and not is_before(release, "23.11") and _NONE.fullmatch(text or "")
    return None if text is None or is_none else key.kind.wire(text)


_NONE = re.compile(r"(\w+/)?none")
"""From 23.11 on a plugin "none" is shown as no plugin at all, also where it was configured."""
