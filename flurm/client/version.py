"""The version string that the Slurm-compatible commands print."""

VERSION_TEXT = "slurm 22.05.8"
"""Other tools parse it as three integers, to decide how to call a command."""
