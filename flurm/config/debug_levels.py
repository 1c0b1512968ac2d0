"""Slurm's log levels, quiet (0) to debug5 (9), and which of ours they come nearest to (scontrol(1), setdebug)."""

import flurm.config.show_fields as f

__all__ = ["INFO", "LOUDEST", "nearest_level", "slurms_level"]

INFO, LOUDEST = f.LEVELS.words["info"], max(f.LEVELS.words.values())
_OURS = ("critical", "critical", "error", "info", "info", "debug")
"""quiet, fatal, error, info, verbose, debug; higher numbers are more of debug."""


def nearest_level(number: int) -> str:
    """Return our name of Slurm's level."""
    return _OURS[min(max(number, 0), len(_OURS) - 1)]


def slurms_level(name: str) -> int:
    """The lowest of Slurm's levels that has all of ours; its errors have our warnings."""
    return _OURS.index("error" if name == "warning" else name) or 1
