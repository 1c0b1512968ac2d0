"""Transport of SPANK plugin options from client commands to the nodes.

An option is passed in three ways: in the `options` of srun's launch request, as a job environment variable (see
`option_env_name`), and under the same name in the job control environment (`spank_job_env`) for prologs and epilogs.
"""

import re
from collections.abc import Iterable

OPTION_TYPE = 0x4400
"""Type code of a SPANK item in a launch request's `options`. The item is named OPTION:PLUGIN."""
OPTION_PREFIX = "_SLURM_SPANK_OPTION_"
CONTROL_PREFIX = "SPANK_"
"""Prefix of job control variables when they are passed to programs that run as root."""
INHERITED_PREFIX = "SLURM_SPANK_"
"""Prefix of job control variables inside an allocation, where srun inherits them."""
NO_ARGUMENT = "(null)"
"""Value in the job control environment for an option given without an argument."""

_VALID_NAME = re.compile(r"[\w.-]+", re.ASCII)
_MAX_ENV_LENGTH = 16384


def option_env_name(plugin: str, option: str) -> str:
    """Return the name of the environment variable that carries a SPANK plugin's option."""
    return OPTION_PREFIX + re.sub(r"\W", "_", f"{plugin}_{option}", flags=re.ASCII)


def sanitize_control_env(items: Iterable[str | None]) -> dict[str, str]:
    """Convert a job's `spank_job_env` items into safe environment variables for prologs and epilogs.

    Users control the items, so every name gets the SPANK_ prefix. Items that could make exec fail are dropped: those
    with invalid names and those beyond the total size limit.
    """
    variables, remaining = {}, _MAX_ENV_LENGTH
    for item in filter(None, items):
        name, equals, value = item.partition("\0")[0].partition("=")
        if equals and len(item) <= remaining and _VALID_NAME.fullmatch(name):
            variables[CONTROL_PREFIX + name.removeprefix(CONTROL_PREFIX)] = value
            remaining -= len(item)
    return variables


def strip_spank_options(environment: dict[str, str]) -> dict[str, str]:
    """Return a copy of `environment` without the variables that carry SPANK options."""
    return {name: value for name, value in environment.items() if not name.startswith(_OPTION_PREFIXES)}


_OPTION_PREFIXES = (OPTION_PREFIX, CONTROL_PREFIX + OPTION_PREFIX)
