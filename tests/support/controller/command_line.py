"""Helpers that `integration/controller/test_lifecycle_commands.py` shares with other test modules."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

TIMEOUT_S = 60


def flurm(*arguments: str, config: Path | None = None) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if name != "FLURM_CONF"}
    if config is not None:
        environment["FLURM_CONF"] = str(config)
    return subprocess.run(
        [sys.executable, "-m", "flurm.cli.main", *arguments],
        capture_output=True, text=True, timeout=TIMEOUT_S, env=environment, check=False,
    )  # fmt: skip
