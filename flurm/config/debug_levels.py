"""Conversion between FLURM's log levels and Slurm's, quiet (0) to debug5 (9); see `scontrol setdebug`."""

import flurm.config.option_codes as f

INFO, MAX_DEBUG_LEVEL = f.LEVELS.codes["info"], max(f.LEVELS.codes.values())
_LOG_LEVELS = ("critical", "critical", "error", "info", "info", "debug")
"""FLURM's levels for Slurm's quiet, fatal, error, info, verbose and debug. Higher levels also map to debug."""


def from_slurm_level(number: int) -> str:
    """Return the name of the FLURM log level closest to a Slurm debug level."""
    return _LOG_LEVELS[min(max(number, 0), len(_LOG_LEVELS) - 1)]


def to_slurm_level(name: str) -> int:
    """Return the lowest Slurm debug level that covers a FLURM log level. Warnings map to Slurm's error."""
    return _LOG_LEVELS.index("error" if name == "warning" else name) or 1
