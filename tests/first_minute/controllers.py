"""A controller without a node daemon, in a process of its own: its log does not get into what a command prints."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from tests.application.controllers import write_config
from tests.application.test_commands import flurm


@contextlib.contextmanager
def serving(folder: Path, tables: str = "") -> Iterator[Path]:
    """Its flurm.toml, which has these tables."""
    path = write_config(folder)
    path.write_text(path.read_text() + tables)
    started = flurm("start", config=path)
    assert started.returncode == 0, started.stderr
    try:
        yield path
    finally:
        flurm("stop", config=path)
