"""The effective text of slurm.conf keys: the site's values unless flurm.toml overrides them.

`scontrol show config` and the generated slurm.conf are built from these values. Display-only settings that change at
runtime are also stored as text (see `with_slurm_setting`).
"""

import msgspec

import flurm.config.option_codes as f
from flurm.config.records import Config
from flurm.config.site_settings import SiteSettings
from flurm.config.slurm_values import CLUSTER_PARSERS, parse_key_value
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import Key


def effective_text(config: Config, key: Key) -> str | None:
    """Return the slurm.conf text for a key's effective value, or None if the key is unset."""
    configured = config.slurm.get(key.name)
    if key.setting not in CLUSTER_PARSERS:
        return configured
    value = getattr(config, key.setting)
    return configured if configured and parse_key_value(key, configured) == value else key.kind.to_text(value)


def implied_task_plugin(config: Config) -> dict[str, str]:
    """Return the TaskPlugin setting to advertise to clients, or {} if the site's configuration decides.

    Without a slurm.conf, flurmd binds tasks by default. srun would otherwise warn that tasks are not bound.
    """
    return {} if config.slurm_conf or config.task_plugin else {"TaskPlugin": "task/affinity"}


def with_slurm_setting(config: Config, name: str, text: str) -> Config:
    """Return `config` with new text for a key that exists only in slurm.conf, updating derived settings.

    An empty `text` removes the key. Raises ValueError if the key or text is invalid.
    """
    key = SLURM_CONF.key(name)
    if key is None:
        raise ValueError(f"{name} is not a slurm.conf key")
    texts = dict(config.slurm) | {key.name: text}
    if not text:
        del texts[key.name]
    defaults = {field: getattr(Config(), field) for field in SiteSettings.__struct_fields__}
    return msgspec.structs.replace(config, **defaults, slurm=texts)


def format_updated_debug_flags(config: Config, plus: int, minus: int) -> str:
    """Return the DebugFlags text after setting the bits in `plus` and clearing those in `minus`."""
    key = SLURM_CONF.key("DebugFlags")
    assert key is not None
    bits = (int(str(key.kind.to_wire(config.slurm.get(key.name, "")))) | plus) & ~minus
    name_by_bit = {bit: name for name, bit in f.DEBUG_FLAGS.items() if bit.bit_count() == 1}
    return ",".join(name for bit, name in name_by_bit.items() if bits & bit)
