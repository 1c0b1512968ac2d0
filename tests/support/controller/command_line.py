"""Run the `flurm` command, as a subprocess or in the test process."""

import os
import subprocess
import sys
from pathlib import Path

from click.testing import CliRunner

from flurm.cli.group import group

TIMEOUT_S = 60


def flurm(*arguments: str, config: Path | None = None) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if name != "FLURM_CONF"}
    if config is not None:
        environment["FLURM_CONF"] = str(config)
    return subprocess.run(
        [Path(sys.executable).with_name("flurm"), *arguments],
        capture_output=True, text=True, timeout=TIMEOUT_S, env=environment, check=False,
    )  # fmt: skip


def invoke_flurm(args, path):
    return CliRunner().invoke(group, [*args.split(), "--config", str(path)])
