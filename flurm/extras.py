"""What FLURM can do without, and how an installation that lacks it gets it.

The advice names the package and this interpreter. `pip install 'flurm[lua]'` would go to whichever Python has the `pip`
on the PATH, and have that look for FLURM in an index.
"""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec

__all__ = ["EXTRAS", "lacking"]

EXTRAS = {
    "observer": "textual>=1",
    "sim": "greenlet>=3.0",
    "lua": "lupa>=2.7",
    "postgresql": "psycopg[binary]>=3.2",
    "mariadb": "PyMySQL>=1.1.1",
    "otel": "opentelemetry-proto>=1.36",
}
"""As pyproject.toml has them."""


def lacking(what: str, extra: str) -> str:
    """That `what` needs an extra, with a line for the shell that installs it. Environments of uv have no pip."""
    python = shlex.quote(sys.executable)
    installer = f"{python} -m pip install" if find_spec("pip") else f"uv pip install --python {python}"
    return (
        f"{what} needs FLURM's optional '{extra}' dependencies; install them with: {installer} "
        f"{shlex.quote(EXTRAS[extra])}"
    )
