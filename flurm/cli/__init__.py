"""The `flurm` and `flurmd` command-line programs.

Start with `main.py`, the entry point. `group.py` lists the commands and imports each one from the module of the same
name. `daemons` holds the startup code of the daemons.

This package may import everything except the public API (`flurm.api`, `flurm.aio` and `flurm.testing`).
"""
