"""Default locations of the spool and log directories of the system-wide cluster.

They are /var/spool/flurm and /var/log/flurm, whether or not the default state_dir is written out. Releases up to
95a7e4d2 put them inside the state directory if it was. A node daemon that loses its spool forgets its running jobs,
so a directory that is already in use always wins.
"""

import os
from pathlib import Path

from flurm.config.records import Config

SYSTEM_DIRECTORIES = {"log_dir": "/var/log/flurm", "spool_dir": "/var/spool/flurm"}
SPARE_FILE = "spare"


def has_controller_state(config: Config) -> bool:
    """Return whether a controller has run in the state directory."""
    return os.access(Path(config.state_dir, "raft"), os.F_OK)


def is_spare(state_dir: str) -> bool:
    """Return whether this is an automatic host that runs only its node daemon at present (`flurm.app.spare_host`)."""
    return os.access(f"{state_dir}/{SPARE_FILE}", os.F_OK) and not os.access(f"{state_dir}/raft", os.F_OK)


def default_directory(key: str, nested: str, warnings: list[str], *, state_dir_is_explicit: bool) -> str:
    """Return the default spool or log directory: the system one, or `nested` inside the state directory.

    `key` is "spool_dir" or "log_dir". A directory that is already in use takes precedence.
    """
    system = SYSTEM_DIRECTORIES[key]
    previous, other = (nested, system) if state_dir_is_explicit else (system, nested)
    if not _is_owned(other):
        return previous if os.access(previous, os.F_OK) else system
    if not (_is_owned(previous) or _has_entries(previous)):
        return other
    if key == "spool_dir":
        warnings.append(
            f"both {previous} and {other} exist, so editing state_dir could move the spool: "
            f'set spool_dir = "{previous}"'
        )
    return previous


def _is_owned(directory: str) -> bool:
    """Return whether the current user owns the directory.

    Existence is not enough, because a controller that runs under a service account creates an empty spool of its own.
    """
    try:
        return Path(directory).stat().st_uid == os.geteuid()
    except OSError:
        return False


def _has_entries(directory: str) -> bool:
    """Return whether a directory is non-empty. A missing or unreadable one gives False."""
    try:
        return any(Path(directory).iterdir())
    except OSError:
        return False
