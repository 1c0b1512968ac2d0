"""Static checks that the controller can load the site's job_submit and burst buffer scripts."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

from flurm.aliases import install_aliases
from flurm.config import Config
from flurm.config.burst_buffer import burst_buffer_script_path, burst_buffer_settings
from flurm.controller.scripts.permissions import check_script_permissions
from flurm.util.optional_deps import missing_extra_message
from flurm.util.os_errors import format_os_error

__all__ = ["find_script_problems"]

_JOB_SUBMIT = {"lua": "job_submit.lua", "python": "job_submit.py"}


def find_script_problems(config: Config) -> Iterator[str]:
    """Yield a message for each plugin script problem that would keep the controller from starting."""
    for key, path in _configured_scripts(config):
        try:
            check_script_permissions(path)
        except OSError as error:
            yield f"{key}: {format_os_error(error)}"
        if path.suffix == ".lua" and find_spec("lupa") is None:
            yield missing_extra_message(key, "lua")


def _configured_scripts(config: Config) -> Iterator[tuple[str, Path]]:
    """Yield (setting, path) for each configured job_submit or burst buffer script."""
    directory = burst_buffer_script_path(config).parent
    for name in config.job_submit_plugins:
        if name in _JOB_SUBMIT:
            yield f"JobSubmitPlugins={name}", directory / _JOB_SUBMIT[name]
    if burst_buffer_settings(config) is not None:
        yield "BurstBufferType=burst_buffer/lua", burst_buffer_script_path(config)


install_aliases(__name__)
