"""Whether commands use this host's own cluster, or one to which the user has logged in with `flurm login URL`."""

import os

LOCAL = "local"
"""The name that selects this host's own cluster."""
SELECTION_FILE = "current"
_VARIABLES = ("FLURM_CONF", "FLURM_CLUSTER", "SLURM_CONF", "SLURM_JWT", "SLURM_JOB_ID")
"""The variables that override the user's selection, by precedence. All but FLURM_CLUSTER mean this host's cluster."""


def logins_directory() -> str:
    """Return the directory of the user's stored logins."""
    base = os.environ.get("XDG_CONFIG_HOME", "")
    return f"{base if base.startswith('/') else os.path.expanduser('~/.config')}/flurm/clusters"  # noqa: PTH111


def overriding_variable() -> str | None:
    """Return the name of the environment variable that decides which cluster is used, if any."""
    return next((name for name in _VARIABLES if os.environ.get(name)), None)


def selected_login() -> str | None:
    """Return the name of the login that commands use, or None for this host's own cluster."""
    if variable := overriding_variable():
        name = os.environ[variable] if variable == "FLURM_CLUSTER" else LOCAL
    else:
        try:
            with open(f"{logins_directory()}/{SELECTION_FILE}", errors="replace") as file:
                name = file.read(256).strip()
        except FileNotFoundError, NotADirectoryError, PermissionError:
            return None
    return None if name in ("", LOCAL) else name
