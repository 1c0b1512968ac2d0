"""The texts of slurm.conf that are in force: what a site wrote, unless flurm.toml says otherwise.

`scontrol show config` and the slurm.conf that is written for clients and node daemons are made from them. What changes
while the controller runs and is only shown is a text too (`with_text`).
"""

from __future__ import annotations

import msgspec

import flurm.config.show_fields as f
from flurm.config.reading import CLUSTER, value_of
from flurm.config.records import Config
from flurm.config.site_settings import SiteSettings
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import Key

__all__ = ["binding_told", "text_in_force", "with_debug_flags", "with_text"]


def text_in_force(config: Config, key: Key) -> str | None:
    """Return what a slurm.conf says to have the key as it is here; None where it says nothing."""
    given = config.slurm.get(key.name)
    if key.sets not in CLUSTER:
        return given
    value = getattr(config, key.sets)
    return given if given and value_of(key, given) == value else key.kind.text(value)


def binding_told(config: Config) -> dict[str, str]:
    """Without a slurm.conf flurmd binds tasks unasked; an srun that is not told so warns that nothing is bound."""
    return {} if config.slurm_conf or config.task_plugin else {"TaskPlugin": "task/affinity"}


def with_text(config: Config, name: str, text: str) -> Config:
    """Return the configuration with another text for a key that flurm.toml does not know, and with what follows from
    it; an empty one takes the key away. Raises ValueError."""
    key = SLURM_CONF.key(name)
    if key is None:
        raise ValueError(f"{name} is not a slurm.conf key")
    texts = dict(config.slurm) | {key.name: text}
    if not text:
        del texts[key.name]
    usual = {field: getattr(Config(), field) for field in SiteSettings.__struct_fields__}
    return msgspec.structs.replace(config, **usual, slurm=texts)


def with_debug_flags(config: Config, plus: int, minus: int) -> str:
    """Return DebugFlags with the bits of plus set and those of minus taken away, as a slurm.conf would have them."""
    key = SLURM_CONF.key("DebugFlags")
    assert key is not None
    bits = (int(str(key.kind.wire(config.slurm.get(key.name, "")))) | plus) & ~minus
    singles = {number: word for word, number in f.DEBUG_FLAGS.items() if number.bit_count() == 1}
    return ",".join(word for number, word in singles.items() if bits & number)
