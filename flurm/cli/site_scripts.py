"""What a controller would miss of a site's scripts at its start, found out beforehand and without running any."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

from actors.programs.trusted import check_writers
from flurm.config import Config
from flurm.config.burst_buffer import script_of, terms_of
from flurm.extras import lacking
from flurm.os_errors import told

__all__ = ["missing_for_scripts"]

_JOB_SUBMIT = {"lua": "job_submit.lua", "python": "job_submit.py"}


def missing_for_scripts(config: Config) -> Iterator[str]:
    """A line for each thing that keeps a controller from starting on this machine."""
    for key, path in _scripts(config):
        try:
            check_writers(path)
        except OSError as error:
            yield f"{key}: {told(error)}"
        if path.suffix == ".lua" and find_spec("lupa") is None:
            yield lacking(key, "lua")


def _scripts(config: Config) -> Iterator[tuple[str, Path]]:
    folder = script_of(config).parent
    for name in config.job_submit_plugins:
        if name in _JOB_SUBMIT:
            yield f"JobSubmitPlugins={name}", folder / _JOB_SUBMIT[name]
    if terms_of(config) is not None:
        yield "BurstBufferType=burst_buffer/lua", script_of(config)
