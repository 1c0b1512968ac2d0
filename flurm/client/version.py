"""The version string that the Slurm-compatible commands print."""

VERSION_TEXT = "slurm 22.05.8-flurm"
"""Other tools parse this version number to decide how to call a command."""
