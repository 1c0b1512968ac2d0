"""Where a uv project is, and which local paths its lock names."""

import os
import re
import subprocess
import tomllib
from pathlib import Path
from typing import Any, NamedTuple

PROJECT_NAME = "pyproject.toml"
PYTHON_PIN_NAMES = (".python-version", ".python-versions")
TIMEOUT_S = 60.0
_SOURCE = re.compile(r'^source = \{ (editable|directory|path|virtual|registry) = ("(?!\w+://).*") \}$', re.MULTILINE)


class LocalSource(NamedTuple):
    """A package or an index that a lock names by its path."""

    kind: str
    """uv's word for it: editable, directory, path (an archive), virtual (never installed) or registry."""
    path: Path
    is_relative: bool


def find_nearest_project(directory: Path) -> Path | None:
    """Return the directory of the pyproject.toml that applies in a directory, or None."""
    return next((path for path in (directory, *directory.parents) if os.path.isfile(path / PROJECT_NAME)), None)  # noqa: PTH113


def find_workspace(uv: str, project: Path) -> Path:
    """Ask uv for the directory of a project's lock. Raises OSError or TimeoutExpired."""
    result = subprocess.run(
        [uv, "workspace", "dir", "--no-config", "--no-cache"], cwd=project, env={},
        stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S, check=False,
    )  # fmt: skip
    # uv has no answer for a file without a [project] table, but `uv run` puts a lock beside it.
    return project if result.returncode else Path(os.fsdecode(result.stdout).removesuffix("\n"))


def read_project(directory: Path) -> dict[str, Any]:
    """Return a directory's pyproject.toml, or nothing if it cannot be read. uv says what is wrong with it."""
    try:
        return tomllib.loads((directory / PROJECT_NAME).read_text(encoding="utf-8-sig"))
    except OSError, ValueError:
        return {}


def look_up(table: object, *keys: str) -> object:
    """Return a value of nested tables, or None."""
    for key in keys:
        table = table.get(key) if isinstance(table, dict) else None
    return table


def list_local_sources(lock: Path) -> list[LocalSource]:
    """Return the distinct paths in a lock. Raises OSError."""
    sources = []
    # Parsing a large lock as TOML would take longer than the start of a job.
    for kind, quoted in dict.fromkeys(_SOURCE.findall(lock.read_text(errors="replace"))):
        path = quoted[1:-1].replace('\\"', '"')
        sources.append(LocalSource(kind, Path(os.path.normpath(lock.parent / path)), not path.startswith("/")))
    return sources
