"""A controller without a node daemon, in a separate process so that its log stays out of command output."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from tests.support.controller.command_line import flurm
from tests.support.controller.in_process import write_config


@contextlib.contextmanager
def controller_process(directory: Path, tables: str = "") -> Iterator[Path]:
    """Run a controller with `tables` appended to its flurm.toml, and yield the path of that file."""
    path = write_config(directory)
    path.write_text(path.read_text() + tables)
    started = flurm("start", config=path)
    assert started.returncode == 0, started.stderr
    try:
        yield path
    finally:
        flurm("stop", config=path)
