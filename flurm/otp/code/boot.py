"""The script that runs a function in a child process, with the code that its parent runs. See `children`.

After a hot upgrade, that code is not where FLURM is installed. Each environment variable FLURM_PACKAGE_<n>
therefore holds a JSON list of a package's name and the directories of its `__path__` in the parent.

A package upgrade may also have replaced the files, including this one. FLURM_SOURCE_CHECKSUMS therefore holds a JSON
object with the checksum of each module that the parent runs, and the child exits if it has imported other code.
Later releases must keep the format of these variables and of the argument, which is `module:function`.
"""

import json
import os
import sys
import zlib
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path

PACKAGE_VARIABLE = "FLURM_PACKAGE_"
CHECKSUMS_VARIABLE = "FLURM_SOURCE_CHECKSUMS"
PATH_VARIABLE = "FLURM_SYS_PATH"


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


def check_sources() -> None:
    """Exit if an imported module differs from the one that the parent runs."""
    for name, checksum in json.loads(os.environ.get(CHECKSUMS_VARIABLE, "{}")).items():
        path = getattr(sys.modules.get(name), "__file__", None)
        if path and source_checksum(Path(path).read_text()) != checksum:
            sys.exit(f"{path} differs from the code that the daemon runs; restart the daemon")


def main() -> None:
    """Import and call the function that the first argument names."""
    packages = (json.loads(value) for name, value in os.environ.items() if name.startswith(PACKAGE_VARIABLE))
    sys.meta_path.insert(0, _PackageFinder({name: path for name, *path in packages}))
    sys.path[:] = json.loads(os.environ.get(PATH_VARIABLE, "null")) or sys.path
    module, _, name = sys.argv[1].partition(":")
    function = getattr(import_module(module), name)
    check_sources()
    function()


if __name__ == "__main__":
    main()
