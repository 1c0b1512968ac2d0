"""plugstack.conf: which SPANK plugins a site has, in which order, and what each is told (docs/administration/spank.md).

    required|optional PLUGIN [ARGUMENT...]
    include PATTERN

A line that is none of these is passed over with a complaint, as in Slurm. Nothing is loaded here.
"""

from __future__ import annotations

import os
from typing import Any, NamedTuple

from flurm.config.errors import ConfigError
from flurm.config.records import Config

__all__ = ["Plugstack", "plugstack_file", "read_plugstack"]

_USUAL_DIRS = ("/usr/lib/*/slurm-wlm", "/usr/lib64/slurm", "/usr/lib/slurm", "/usr/local/lib/slurm")
_DEEPEST = 16


class Plugstack(NamedTuple):
    """Each of `plugins` has its `path`, `required`, `arguments`, and the `place` where it is named."""

    plugins: list[dict[str, Any]]
    complaints: list[str]


def plugstack_file(config: Config) -> str | None:
    """PlugStackConfig, or plugstack.conf beside the configuration; None where there is no such file."""
    if not (beside := config.slurm_conf or config.source):
        return None
    path = os.path.join(os.path.dirname(beside), config.plug_stack_config or "plugstack.conf")  # noqa: PTH118, PTH120
    return os.path.abspath(path) if os.access(path, os.F_OK) else None  # noqa: PTH100


def read_plugstack(config: Config) -> Plugstack:
    """What the site wants; nothing where it has no such file. Raises ConfigError where one cannot be read."""
    found = Plugstack([], [])
    if path := plugstack_file(config):
        _read(path, config.plugin_dir, found, 0)
    return found


def _read(path: str, plugin_dir: str | None, found: Plugstack, depth: int) -> None:
    for number, line in enumerate(_lines_of(path), 1):
        place = f"{path}:{number}"
        match line.partition("#")[0].split():
            case []:
                pass
            case ["include", *patterns] if patterns:
                if depth == _DEEPEST:
                    raise ConfigError(
                        "includes are nested too deeply; check whether a file includes itself", file=path, line=number
                    )
                for included in _matching(patterns, os.path.dirname(path)):  # noqa: PTH120
                    _read(included, plugin_dir, found, depth + 1)
            case ["required" | "optional" as kind, name, *arguments]:
                plugin = {"path": _path_of(name, plugin_dir), "required": kind == "required", "arguments": arguments}
                found.plugins.append(plugin | {"place": place})
            case [first, *_]:
                if first not in ("required", "optional", "include"):
                    found.complaints.append(f'spank: Invalid option "{first}". Must be required, optional or include')
                found.complaints.append(f"spank: {place}: Invalid line. Ignoring.")


def _lines_of(path: str) -> list[str]:
    try:
        with open(path, encoding="utf-8-sig", errors="surrogateescape") as file:
            text = file.read()
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", file=path) from error
    if "\0" in text:
        raise ConfigError("expected UTF-8 text without NUL bytes", file=path)
    return text.split("\n")


def _matching(patterns: list[str] | tuple[str, ...], folder: str) -> list[str]:
    import glob

    wholes = (os.path.join(glob.escape(folder), each) for each in patterns)  # noqa: PTH118
    return [path for whole in wholes for path in sorted(glob.glob(whole))]  # noqa: PTH207


def _path_of(name: str, plugin_dir: str | None) -> str:
    """Where a plugin lies. One that is nowhere is left to the system's loader, which never looks into a folder by the
    way, as it would with a relative path."""
    if name.startswith("/"):
        return name
    folders = [each for each in plugin_dir.split(":") if each] if plugin_dir else _matching(_USUAL_DIRS, "/")
    paths = [f"{folder}/{name}" for folder in folders]
    otherwise = name if "/" not in name else paths[0] if paths else f"/{name}"
    return next((path for path in paths if os.access(path, os.F_OK)), otherwise)
