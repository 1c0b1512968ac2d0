"""FLURM's optional dependencies, and the messages that explain how to install them.

A message names the package and the running interpreter. `pip install 'flurm[lua]'` would use whichever `pip` is on the
PATH, and would look for FLURM itself in an index.
"""

import shlex
import sys
from importlib.util import find_spec

EXTRAS = {
    "observer": "textual>=8.2",
    "sim": "greenlet>=3.5",
    "lua": "lupa>=2.9",
    "postgresql": "psycopg[binary]>=3.3",
    "mariadb": "PyMySQL>=1.2",
    "otel": "opentelemetry-proto>=1.46",
}
"""These must match pyproject.toml."""


def missing_extra_message(feature: str, extra: str) -> str:
    """Return a message that `feature` needs an optional dependency, with the command to install it."""
    python = shlex.quote(sys.executable)
    # Environments created by uv have no pip.
    installer = f"{python} -m pip install" if find_spec("pip") else f"uv pip install --python {python}"
    return (
        f"{feature} needs FLURM's optional '{extra}' dependencies; install them with: {installer} "
        f"{shlex.quote(EXTRAS[extra])}"
    )
