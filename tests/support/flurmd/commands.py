"""FLURM's Slurm-compatible commands, run against a `flurm.testing` cluster."""

import os
import subprocess
import sys
from pathlib import Path

FLURM = str(Path(sys.executable).with_name("flurm"))


def run_command(cluster, *argv) -> str:
    """Run a `flurm` subcommand that must succeed, and return its output."""
    environment = os.environ | {"FLURM_CONF": str(cluster.config)}
    result = subprocess.run(
        [FLURM, *map(str, argv)], env=environment, capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 0, result.stderr
    return result.stdout
