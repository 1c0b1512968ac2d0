"""Parses plugstack.conf, the ordered list of SPANK plugins and their arguments.

    required|optional PLUGIN [ARGUMENT...]
    include PATTERN

As in Slurm, any other line is skipped with a warning. This module does not load plugins. See
docs/administration/site-scripts.md.
"""

import os
from typing import NamedTuple, TypedDict

from flurm.config.errors import ConfigError
from flurm.config.records import Config

_DEFAULT_PLUGIN_DIRS = ("/usr/lib/*/slurm-wlm", "/usr/lib64/slurm", "/usr/lib/slurm", "/usr/local/lib/slurm")
_MAX_INCLUDE_DEPTH = 16


class PluginLine(TypedDict):
    """One plugin in plugstack.conf. `place` is the file and line that define it."""

    path: str
    required: bool
    arguments: list[str]
    place: str


class Plugstack(NamedTuple):
    """The plugins in plugstack.conf and the warnings about its invalid lines."""

    plugins: list[PluginLine]
    warnings: list[str]


def plugstack_file(config: Config) -> str | None:
    """Return the path of PlugStackConfig or the default plugstack.conf, or None if it does not exist."""
    if not (config_path := config.slurm_conf or config.source):
        return None
    path = os.path.join(os.path.dirname(config_path), config.plug_stack_config or "plugstack.conf")  # noqa: PTH118, PTH120
    return os.path.abspath(path) if os.access(path, os.F_OK) else None  # noqa: PTH100


def read_plugstack(config: Config) -> Plugstack:
    """Read the site's SPANK plugin list, which is empty without a file. Raises ConfigError if unreadable."""
    stack = Plugstack([], [])
    if path := plugstack_file(config):
        _parse_file(path, config.plugin_dir, stack, 0)
    return stack


def _parse_file(path: str, plugin_dir: str | None, stack: Plugstack, depth: int) -> None:
    """Add the SPANK plugins and warnings of one plugstack.conf file and its includes to `stack`.

    `depth` is the current nesting level of includes.
    """
    for number, line in enumerate(_read_lines(path), 1):
        location = f"{path}:{number}"
        match line.partition("#")[0].split():
            case []:
                pass
            case ["include", *patterns] if patterns:
                if depth == _MAX_INCLUDE_DEPTH:
                    raise ConfigError(
                        "includes are nested too deeply; check whether a file includes itself", file=path, line=number
                    )
                for included in _expand_globs(patterns, os.path.dirname(path)):  # noqa: PTH120
                    _parse_file(included, plugin_dir, stack, depth + 1)
            case ["required" | "optional" as kind, name, *arguments]:
                plugin: PluginLine = {
                    "path": _resolve_plugin_path(name, plugin_dir),
                    "required": kind == "required",
                    "arguments": arguments,
                    "place": location,
                }
                stack.plugins.append(plugin)
            case [first, *_]:
                if first not in ("required", "optional", "include"):
                    stack.warnings.append(f'spank: Invalid option "{first}". Must be required, optional or include')
                stack.warnings.append(f"spank: {location}: Invalid line. Ignoring.")


def _read_lines(path: str) -> list[str]:
    """Return the lines of a plugstack.conf file. Raises ConfigError if it is unreadable or has NULs."""
    try:
        with open(path, encoding="utf-8-sig", errors="surrogateescape") as file:
            text = file.read()
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", file=path) from error
    if "\0" in text:
        raise ConfigError("expected UTF-8 text without NUL bytes", file=path)
    return text.split("\n")


def _expand_globs(patterns: list[str] | tuple[str, ...], directory: str) -> list[str]:
    """Return the sorted matches of each glob pattern, resolving relative ones against `directory`."""
    import glob

    full_patterns = (os.path.join(glob.escape(directory), pattern) for pattern in patterns)  # noqa: PTH118
    return [path for full_pattern in full_patterns for path in sorted(glob.glob(full_pattern))]  # noqa: PTH207


def _resolve_plugin_path(name: str, plugin_dir: str | None) -> str:
    """Return a SPANK plugin's path, searching PluginDir or else Slurm's default plugin directories."""
    if name.startswith("/"):
        return name
    directories = (
        [entry for entry in plugin_dir.split(":") if entry] if plugin_dir else _expand_globs(_DEFAULT_PLUGIN_DIRS, "/")
    )
    paths = [f"{directory}/{name}" for directory in directories]
    # Leave a bare name that is not found to the dynamic loader. Never pass it a relative path, which it would resolve
    # against the working directory.
    fallback = name if "/" not in name else paths[0] if paths else f"/{name}"
    return next((path for path in paths if os.access(path, os.F_OK)), fallback)
