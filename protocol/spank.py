"""How what users ask of SPANK plugins travels from their commands to the nodes.

An option goes three ways: among the `options` of srun's launch, as a variable of the job (`option_variable`), and under
the same name in the job's control environment (`spank_job_env`), which is for prologs and epilogs.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

__all__ = [
    "CONTROL_PREFIX", "INHERITED_PREFIX", "NO_ARGUMENT", "OPTION_PREFIX", "OPTION_TYPE",
    "control_variables", "option_variable", "without_options",
]  # fmt: skip

OPTION_TYPE = 0x4400
"""Of an item among a launch's `options`, whose name is OPTION:PLUGIN."""
OPTION_PREFIX = "_SLURM_SPANK_OPTION_"
CONTROL_PREFIX = "SPANK_"
"""Before each name of the control environment, where programs of root's get it."""
INHERITED_PREFIX = "SLURM_SPANK_"
"""Before each of them within an allocation, for its sruns."""
NO_ARGUMENT = "(null)"
"""The value in the control environment of an option that was given without one."""

_NAME = re.compile(r"[\w.-]+", re.ASCII)
_MOST_CHARACTERS = 16384


def option_variable(plugin: str, option: str) -> str:
    """The variable that stands for an option."""
    return OPTION_PREFIX + re.sub(r"\W", "_", f"{plugin}_{option}", flags=re.ASCII)


def control_variables(items: Iterable[str | None]) -> dict[str, str]:
    """A job's control environment as prologs and epilogs get it. Users choose it, so every name has the prefix, and
    what could keep a program from being executed is left out: odd names, and what makes it too long."""
    found, room = {}, _MOST_CHARACTERS
    for item in filter(None, items):
        name, equals, value = item.partition("\0")[0].partition("=")
        if equals and len(item) <= room and _NAME.fullmatch(name):
            found[CONTROL_PREFIX + name.removeprefix(CONTROL_PREFIX)] = value
            room -= len(item)
    return found


def without_options(environment: dict[str, str]) -> dict[str, str]:
    """An environment for who is no plugin."""
    return {name: value for name, value in environment.items() if not name.startswith(_OF_OPTIONS)}


_OF_OPTIONS = (OPTION_PREFIX, CONTROL_PREFIX + OPTION_PREFIX)
