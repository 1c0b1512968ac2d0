"""Startup code of the daemons: options, daemonizing, pid files, user switching and logging.

Start with `controller.py`, `node.py` or `accounting.py`, which each run one daemon using the helpers in `daemon.py`.

The import rules of `flurm.cli` apply here too.
"""
