"""SelectType places no job here, but Slurm's programs that read the same file go by it.

slurmd 22.05 loads that plugin alone, and cannot read a message that names another. Under select/linear, which is that
release's default, every program of Slurm ends at SelectTypeParameters that hand out parts of nodes.
"""

from __future__ import annotations

import re

from flurm.config.records import Config
from protocol.field_constants import SelectPlugin
from protocol.versions import Version

__all__ = ["doubt_about_slurmd", "plugin_of_slurmd", "unsaid"]

_PARTS_OF_NODES = re.compile("CR_(CPU|Core|Socket)", re.IGNORECASE)


def plugin_of_slurmd(config: Config) -> SelectPlugin:
    """The one that slurmd 22.05 is taken to have."""
    return SelectPlugin[config.select_type.removeprefix("select/").upper()]


def unsaid(config: Config) -> tuple[str, ...]:
    """The keys that a slurm.conf which FLURM writes has to leave out."""
    is_fatal = config.select_type == "select/linear" and _PARTS_OF_NODES.search(config.select_type_parameters)
    return ("SelectTypeParameters",) if is_fatal else ()


def doubt_about_slurmd(config: Config, version: int) -> str | None:
    """Where the site's slurm.conf names none, nothing tells whether slurmd reads that file or the one FLURM writes."""
    is_named = config.slurm_conf is None or "SelectType" in config.slurm or config.select_type != "select/cons_tres"
    if is_named or version > Version.V22_05:
        return None
    return (
        f"{config.slurm_conf} has no SelectType. A slurmd 22.05 that reads this file defaults to a different plugin "
        "than the controller and cannot run jobs: add SelectType=select/linear and restart the controller"
    )
