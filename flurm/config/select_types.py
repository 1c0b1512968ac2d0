"""SelectType places no job here, but Slurm's programs that read the same file go by it.

slurmd 22.05 loads that plugin alone, and cannot read a message that names another. Under select/linear, which is that
release's default, every program of Slurm ends at SelectTypeParameters that hand out parts of nodes.
"""

from __future__ import annotations

import re

from flurm.config.records import Config
from protocol.field_constants import SelectPlugin

__all__ = ["plugin_of_slurmd", "unsaid"]

_PARTS_OF_NODES = re.compile("CR_(CPU|Core|Socket)", re.IGNORECASE)


def plugin_of_slurmd(config: Config) -> SelectPlugin:
    """The one that slurmd 22.05 has, on the site's slurm.conf or on that of `flurm client-config --slurmd`."""
    if _is_left_to_slurm(config):
        return SelectPlugin.LINEAR
    return SelectPlugin[config.select_type.removeprefix("select/").upper()]


def unsaid(config: Config, *, for_client: bool) -> tuple[str, ...]:
    """The keys that a slurm.conf which FLURM writes has to leave out."""
    keys = ("SelectType",) if _is_left_to_slurm(config) and not for_client else ()
    is_linear = keys or config.select_type == "select/linear"
    return (
        (*keys, "SelectTypeParameters") if is_linear and _PARTS_OF_NODES.search(config.select_type_parameters) else keys
    )


def _is_left_to_slurm(config: Config) -> bool:
    """Whether the site has a slurm.conf that 22.05 takes for one of select/linear, as it names none."""
    is_named = "SelectType" in config.slurm or config.select_type != "select/cons_tres"
    has_parts = _PARTS_OF_NODES.search(config.slurm.get("SelectTypeParameters", ""))
    return config.slurm_conf is not None and not is_named and not has_parts
