"""The inputs that determine a shared layer, and the uv commands that fill the two layers.

A layer's key is a digest of everything that uv reads for it. It leaves out the project's code and the settings of other
tools, so that editing those needs no new layer. Packages that lie in the snapshot never stay in a shared layer.
"""

import abc
import hashlib
import json
import os
import re
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from urllib.parse import unquote

from protocol.venvs import LOCK_NAME

Uv = Callable[..., None]
"""Runs uv with these arguments on one layer."""
_LOCAL_SOURCE = re.compile(r'^source = \{ (editable|directory|path|virtual) = "(.*)" \}$', re.MULTILINE)
"""A package of a lock that lies in the project. Parsing a large lock as TOML would take longer than the job's start."""
_PROJECT_KEYS = ("name", "version", "requires-python", "dependencies", "optional-dependencies", "dynamic")
_SETTINGS_FILES = ("pyproject.toml", "uv.toml", ".python-version", ".python-versions")
_PACKAGE_FILES = ("pyproject.toml", "setup.py", "setup.cfg", "requirements.txt")
_SELECTING_VARIABLE = re.compile(r"UV_(?!RUN_|INTERNAL_|.*(USERNAME|PASSWORD|TOKEN)$).*")
_INCLUDE = re.compile(r"\s*(?:-r|-c|--requirements?|--constraints?)[\s=]*(\S+)")
_LOCAL_REQUIREMENT = re.compile(
    r"\s*(?:-e\s*|--editable[\s=]+|[\w.\[\],-]+\s*@\s*)?(?:file:)?(\.[^\s\[;#]*|\w[\w./-]*/[\w./-]*)"
)
_LOCAL_PACKAGES = "local-packages.json"


class Recipe(abc.ABC):
    """The environment that a file of a job's snapshot describes. Methods raise OSError."""

    def __init__(self, job_dir: Path, file: Path, work_dir: Path) -> None:
        """Describe the environment that uv would build for a user who is in `work_dir`."""
        self.job_dir, self.file, self.work_dir = job_dir, file, work_dir

    @property
    def builds_local_packages(self) -> bool:
        """Whether uv also builds the snapshot's packages when it fills the shared layer."""
        return False

    def key(self, environment: Mapping[str, str]) -> str:
        """Return the name of the shared layer."""
        settings = (directory / name for directory in self._work_dir_and_parents() for name in _SETTINGS_FILES)
        files = {os.path.relpath(path, self.job_dir): _essence(path) for path in (*settings, *self._inputs())}
        variables = {name: value for name, value in environment.items() if _SELECTING_VARIABLE.fullmatch(name)}
        system = os.uname().machine, _essence(Path("/etc/os-release"))  # Different nodes may share a home directory.
        facts = [os.path.relpath(path, self.job_dir) for path in (self.file, self.work_dir)], files, variables, system
        return hashlib.sha256(json.dumps(facts, sort_keys=True).encode()).hexdigest()[:24]

    @abc.abstractmethod
    def fill_shared(self, layer: Path, uv: Uv) -> None:
        """Create the shared layer."""

    @abc.abstractmethod
    def own_command(self, shared: Path) -> list[str]:
        """Return the arguments with which uv adds the snapshot's packages to the job's layer, or [] if it has none."""

    @abc.abstractmethod
    def _inputs(self) -> Iterable[Path]:
        """Return the files that uv reads besides its settings."""

    def _work_dir_and_parents(self) -> list[Path]:
        return [path for path in (self.work_dir, *self.work_dir.parents) if path.is_relative_to(self.job_dir)]


class LockRecipe(Recipe):
    """A uv project. `--locked` refuses a stale lock, and never changes it."""

    def __init__(self, job_dir: Path, file: Path, work_dir: Path) -> None:
        """Choose the member of the workspace that contains `work_dir`."""
        super().__init__(job_dir, file, work_dir)
        sources = _LOCAL_SOURCE.findall(file.read_text(errors="replace"))
        self._sources = {Path(os.path.normpath(file.parent / path)): kind for kind, path in sources}
        self.work_dir = next((path for path in self._work_dir_and_parents() if path in self._sources), file.parent)

    def fill_shared(self, layer: Path, uv: Uv) -> None:
        uv("sync", "--locked", "--no-install-local")

    def own_command(self, shared: Path) -> list[str]:
        has_packages = any(kind != "virtual" for kind in self._sources.values())
        return ["sync", "--locked", "--only-install-local"] if has_packages else []

    def _inputs(self) -> Iterable[Path]:
        return self.file, *(path / "pyproject.toml" for path in self._sources)


class RequirementsRecipe(Recipe):
    """A requirements file. uv needs its local packages to resolve the rest, so they move to the job's layer later."""

    @property
    def builds_local_packages(self) -> bool:
        return any(path.is_dir() for path in self._inputs())

    def fill_shared(self, layer: Path, uv: Uv) -> None:
        uv("venv", "--quiet", str(layer))
        uv("pip", "install", "--python", str(layer), "--requirements", str(self.file))
        if packages := dict(self._find_local_packages(layer)):
            uv("pip", "uninstall", "--quiet", "--python", str(layer), *packages)
        (layer / _LOCAL_PACKAGES).write_text(json.dumps([word for words in packages.values() for word in words]))

    def own_command(self, shared: Path) -> list[str]:
        words = json.loads((shared / _LOCAL_PACKAGES).read_text())
        return ["pip", "install", "--no-deps", *words] if words else []

    def _inputs(self) -> Iterator[Path]:
        pending, seen = [self.file], set[Path]()
        while pending:
            if (file := Path(os.path.normpath(pending.pop()))) in seen or not file.is_file():
                continue
            seen.add(file)
            yield file
            for line in file.read_text(errors="replace").splitlines():
                if match := _INCLUDE.match(line):
                    pending.append(file.parent / match[1])
                elif match := _LOCAL_REQUIREMENT.match(line):
                    yield from (path := self.work_dir / match[1], *(path / name for name in _PACKAGE_FILES))

    def _find_local_packages(self, layer: Path) -> Iterator[tuple[str, list[str]]]:
        """Yield the name of each installed package that came from the snapshot, and the arguments that install it."""
        for record in layer.glob("lib/*/site-packages/*.dist-info/direct_url.json"):
            origin = json.loads(record.read_text())
            path = Path(unquote(origin["url"].removeprefix("file://")))
            if path.is_absolute() and path.resolve().is_relative_to(self.job_dir.resolve()):
                editable = ["--editable"] if origin.get("dir_info", {}).get("editable") else []
                relative = os.path.relpath(path.resolve(), self.work_dir.resolve())
                yield record.parent.name.partition("-")[0], [*editable, f"./{relative}"]


def load_recipe(job_dir: Path, path: str, work_dir: Path) -> Recipe:
    """Return the recipe for a file of a job's snapshot. Raises OSError."""
    file = job_dir / path
    return (LockRecipe if file.name == LOCK_NAME else RequirementsRecipe)(job_dir, file, work_dir)


def _essence(path: Path) -> str:
    """Return a digest of what matters to uv in a file, or "" if there is none."""
    if not path.is_file():
        return ""
    data = path.read_bytes()
    if path.name == "pyproject.toml":
        try:
            table = tomllib.loads(data.decode())
            project = [table.get("project", {}).get(key) for key in _PROJECT_KEYS]
            others = table.get("dependency-groups"), table.get("tool", {}).get("uv"), "build-system" in table
            data = repr((project, others)).encode()
        except ValueError, AttributeError:
            pass  # The whole file counts, and uv says what is wrong with it.
    return hashlib.sha256(data).hexdigest()
