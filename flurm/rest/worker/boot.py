"""The script that starts the REST worker with the code that the controller runs.

After a hot upgrade, that code is not where FLURM is installed. Each environment variable FLURM_PACKAGE_<n>
therefore holds a JSON list of a package's name and the directories of its `__path__` in the controller.

A package upgrade may also have replaced the files, including this one. FLURM_SOURCE_CHECKSUMS therefore holds a JSON
object with the checksum of each module that the controller runs, and the worker exits if it has imported other code.
Later releases must keep the format of both variables.
"""

from __future__ import annotations

import json
import os
import sys
import zlib
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path

NICE_INCREMENT = 5
"""Leaves the worker a quarter of a CPU that it shares with a busy process, so that clients do not time out."""
PACKAGE_VARIABLE = "FLURM_PACKAGE_"
CHECKSUMS_VARIABLE = "FLURM_SOURCE_CHECKSUMS"


class _PackageFinder:
    """An import hook that finds packages in the given directories."""

    def __init__(self, paths: dict[str, list[str]]) -> None:
        """Take the search path of each package, by its name."""
        self._paths = paths

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return the spec of one of the packages, or None for any other module."""
        for directory in self._paths.get(name, ()):
            if (source := Path(directory, "__init__.py")).exists():
                return spec_from_file_location(name, source, submodule_search_locations=self._paths[name])
        return None


def source_checksum(source: str) -> int:
    """Return the checksum of a module's source."""
    return zlib.crc32(source.encode())


def _check_sources() -> None:
    """Exit if an imported module differs from the one that the controller runs."""
    for name, checksum in json.loads(os.environ.get(CHECKSUMS_VARIABLE, "{}")).items():
        path = getattr(sys.modules.get(name), "__file__", None)
        if path and source_checksum(Path(path).read_text()) != checksum:
            sys.exit(f"REST worker: {path} differs from the code that the controller runs; restart the controller")


def main() -> None:
    """Lower this process's priority, then import and run the worker."""
    os.nice(NICE_INCREMENT)
    packages = (json.loads(value) for name, value in os.environ.items() if name.startswith(PACKAGE_VARIABLE))
    sys.meta_path.insert(0, _PackageFinder({name: path for name, *path in packages}))
    from flurm.rest.worker.server import serve

    _check_sources()
    serve()


if __name__ == "__main__":
    main()
