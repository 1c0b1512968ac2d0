"""The environment that a daemon's helper processes need to run the same Python and load the same libraries."""

import contextlib
import importlib
import os
from pathlib import Path

_SEARCH_PATHS = ("LD_LIBRARY_PATH", "DYLD_LIBRARY_PATH", "PYTHONHOME")


def interpreter_environment() -> dict[str, str]:
    """Return the variables without which `sys.executable` may not start, as `module load` sets them."""
    return {name: os.pathsep.join(entries) for name in _SEARCH_PATHS if (entries := _absolute_entries(name))}


def loaded_libraries() -> set[str]:
    """Return the files that this process executes, including the libraries that FLURM's daemons load through Python."""
    for module in ("ctypes", "lzma", "sqlite3", "ssl", "zlib"):
        with contextlib.suppress(ImportError):
            importlib.import_module(module)
    try:
        rows = [line.split(maxsplit=5) for line in os.fsdecode(Path("/proc/self/maps").read_bytes()).splitlines()]
    except FileNotFoundError:  # Only Linux has this file.
        return set()
    return {row[5] for row in rows if "x" in row[1] and row[-1].startswith("/") and Path(row[5]).exists()}


def needed_library_path() -> list[str]:
    """Return the directories in LD_LIBRARY_PATH from which this Python loads libraries."""
    if not (entries := _absolute_entries("LD_LIBRARY_PATH")):
        return []
    loaded = loaded_libraries()
    return [entry for entry in entries if any(str(file.resolve()) in loaded for file in Path(entry).glob("*.so*"))]


def package_environment() -> dict[str, str]:
    """Return the whole environment of a helper process that imports this copy of FLURM."""
    python_path = [str(Path(__file__).resolve().parents[2]), *_absolute_entries("PYTHONPATH")]
    search_paths = {"PATH": os.environ.get("PATH", os.defpath), "PYTHONPATH": os.pathsep.join(python_path)}
    return interpreter_environment() | search_paths


def without_relative_paths(environment: dict[str, str]) -> dict[str, str]:
    """Return a copy of this process's `environment` with which Python loads no code from the working directory."""
    names = (*_SEARCH_PATHS, "PYTHONPATH", "PYTHONUSERBASE", "PYTHONPYCACHEPREFIX")
    others = {name: value for name, value in environment.items() if name not in names}
    return others | {name: os.pathsep.join(entries) for name in names if (entries := _absolute_entries(name))}


def _absolute_entries(name: str) -> list[str]:
    """Return the absolute and $ORIGIN-relative entries of a search path variable."""
    # Empty and relative entries refer to the working directory, and a privileged helper may enter that of a job.
    entries = os.environ.get(name, "").split(os.pathsep)
    return [entry for entry in entries if entry.startswith(("/", "$ORIGIN", "${ORIGIN}"))]
