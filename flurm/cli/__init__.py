"""The `flurm` and `flurmd` command-line programs.

Start with `main.py`, the entry point. `group.py` lists the commands by their section of `flurm --help`. Each section
is a folder, and each command the module of its name. `daemons` holds the startup code of the daemons. Installed
launchers name `main`, `warm`, `flurmd` and the `slurm*` modules, so those never move.

This package may import everything except the public API (`flurm.api`, `flurm.aio` and `flurm.testing`).
"""

import sys

# Every program's entry point is in this package, and would otherwise fail at its first import of a POSIX module.
if sys.platform == "win32":
    sys.exit(
        "flurm: FLURM does not run on Windows itself. Run `wsl --install`, and install FLURM in that Linux system; "
        "see docs/getting-started/install.md"
    )
