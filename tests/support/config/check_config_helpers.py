"""Helpers that `unit/config/test_check_config.py` shares with other test modules."""

from __future__ import annotations

import json

from click.testing import CliRunner

from flurm.cli.check_config import command


def run_check(directory, file, text):
    """Write `text` to one configuration file and return the non-empty sections of the JSON report."""
    (directory / "slurm.conf").write_text("")
    (directory / file).write_text(f"{text}\n")
    sections = json.loads(CliRunner().invoke(command, ["--json", str(directory / "slurm.conf")]).output)
    return {name: rows for name, rows in sections.items() if rows}
