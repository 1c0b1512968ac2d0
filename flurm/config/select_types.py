"""SelectType compatibility with Slurm's programs. The setting does not affect FLURM's job placement.

slurmd 22.05 loads only the configured select plugin and cannot decode a message that names another. Under
select/linear, that release's default, all Slurm programs exit if SelectTypeParameters allocates parts of nodes.
"""

import re

from flurm.config.records import Config
from protocol.field_constants import SelectPlugin
from protocol.versions import Version

_CONSUMABLE_CPUS = re.compile("CR_(CPU|Core|Socket)", re.IGNORECASE)


def slurmd_select_plugin(config: Config) -> SelectPlugin:
    """Return the select plugin that slurmd 22.05 is assumed to have loaded."""
    return SelectPlugin[config.select_type.removeprefix("select/").upper()]


def incompatible_select_keys(config: Config) -> tuple[str, ...]:
    """Return the keys to omit from a generated slurm.conf because they would make Slurm's programs exit."""
    is_fatal = config.select_type == "select/linear" and _CONSUMABLE_CPUS.search(config.select_type_parameters)
    return ("SelectTypeParameters",) if is_fatal else ()


def select_type_warning(config: Config, version: int) -> str | None:
    """Return a warning if a slurmd 22.05 may use a different select plugin than the controller, or None.

    This can happen if the site's slurm.conf has no SelectType, because slurmd may read either that file or FLURM's
    generated one.
    """
    is_explicit = config.slurm_conf is None or "SelectType" in config.slurm or config.select_type != "select/cons_tres"
    if is_explicit or version > Version.V22_05:
        return None
    return (
        f"{config.slurm_conf} has no SelectType. A slurmd 22.05 that reads this file defaults to a different plugin "
        "than the controller and cannot run jobs: add SelectType=select/linear and restart the controller"
    )
