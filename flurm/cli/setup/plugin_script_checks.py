"""Static checks of the site's job_submit, burst buffer and cli_filter scripts."""

from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

from flurm.client.cli_filter.location import cli_filter_script_path
from flurm.config import Config
from flurm.config.burst_buffer import burst_buffer_script_path, burst_buffer_settings
from flurm.controller.job_submit.python_hook import python_literals
from flurm.slurm.gres_spelling import choose_spelling, mixes_spellings
from flurm.slurm.lua.lua_runtime import compile_script, source
from flurm.slurm.lua.lua_source import string_literals, version_dependent_calls
from flurm.slurm.script_permissions import check_script_permissions
from flurm.util.optional_deps import missing_extra_message
from flurm.util.os_errors import format_os_error

_JOB_SUBMIT = {"lua": "job_submit.lua", "python": "job_submit.py"}


def find_script_problems(config: Config) -> Iterator[str]:
    """Yield a message for each plugin script problem that would keep the controller from starting."""
    for key, path in _configured_scripts(config):
        yield from _load_problems(key, path)


def _load_problems(key: str, path: Path) -> Iterator[str]:
    """Yield the reasons why the script of the setting `key` cannot be opened or run."""
    try:
        check_script_permissions(path)
    except OSError as error:
        yield f"{key}: {format_os_error(error)}"
    if path.suffix != ".py" and find_spec("lupa") is None:
        yield missing_extra_message(key, "lua")


def find_script_warnings(config: Config) -> Iterator[str]:
    """Yield a message for each place where a site script may not do what its author meant. No script is run."""
    paths = [path for _, path in _configured_scripts(config)]
    if cli_filter := cli_filter_script_path(config):
        paths.append(cli_filter)
        for problem in _load_problems("CliFilterPlugins=lua", cli_filter):
            yield f"{problem}; FLURM's sbatch, salloc and srun will fail on this host"
    for path in paths:
        with suppress(OSError, ImportError):  # `_load_problems` reports these.
            if path.suffix != ".py":
                yield from _lua_warnings(path, config.lua_version)
            if path.stem != "burst_buffer" and not config.gres_spelling:
                yield from _spelling_warnings(path)


def _spelling_warnings(path: Path) -> Iterator[str]:
    """Yield a warning if a script does not show which spelling of GRES requests it expects."""
    try:
        literals = (string_literals if path.suffix != ".py" else python_literals)(path.read_bytes())
    except (SyntaxError, ValueError) as error:
        yield f"{path}: {error}; the script cannot be loaded"
        return
    if mixes_spellings(literals):
        yield (
            f"{path}: the script contains both `gres:` and `gres/`, and will see only `gres/`; confirm this with "
            f"SlurmctldParameters=gres_spelling={choose_spelling('', literals).value}, or choose gres_spelling=colon"
        )


def _lua_warnings(path: Path, version: str) -> Iterator[str]:
    """Yield a script's syntax error, or its version-dependent calls if it gets Lua 5.1 by default."""
    try:
        _, lua, _ = compile_script(path, version)
    except ValueError as error:
        yield f"{error}; the script cannot be loaded"
        return
    if not version and lua.lua_version == (5, 1):
        for line, explanation in sorted(set(version_dependent_calls(source(path)))):
            yield (
                f"{path}:{line}: {explanation}; Lua 5.1 is the default, so name the version that the script was "
                "written for, as in SlurmctldParameters=lua_version=5.3"
            )


def _configured_scripts(config: Config) -> Iterator[tuple[str, Path]]:
    """Yield (setting, path) for each configured job_submit or burst buffer script."""
    directory = burst_buffer_script_path(config).parent
    for name in config.job_submit_plugins:
        if name in _JOB_SUBMIT:
            yield f"JobSubmitPlugins={name}", directory / _JOB_SUBMIT[name]
    if burst_buffer_settings(config) is not None:
        yield "BurstBufferType=burst_buffer/lua", burst_buffer_script_path(config)
