"""The inputs that determine a shared layer, and the uv commands that fill the two layers.

A layer's key is a digest of everything that uv reads for it. It leaves out the project's code and the settings of other
tools, so that editing those needs no new layer. Packages that are named by their path in the snapshot never stay in a
shared layer. Those of a local index do, so its files are part of the key.
"""

import abc
import contextlib
import hashlib
import json
import os
import re
import subprocess
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote

from flurm.node.venvs import local_indexes
from flurm.util.uv_projects import PROJECT_NAME, PYTHON_PIN_NAMES, find_nearest_project, list_local_sources
from protocol.venvs import LOCK_NAME, Resolution, parse_resolution

if TYPE_CHECKING:
    from flurm.slurm.launch.sections import CodeSection

Uv = Callable[..., None]
"""Runs uv with these arguments on one layer."""
_PROJECT_KEYS = ("name", "version", "requires-python", "dependencies", "optional-dependencies", "dynamic")
_SETTINGS_FILES = (PROJECT_NAME, "uv.toml", *PYTHON_PIN_NAMES)
_PACKAGE_FILES = ("pyproject.toml", "setup.py", "setup.cfg", "requirements.txt")
_SELECTING_VARIABLE = re.compile(r"UV_(?!RUN_|INTERNAL_|.*(USERNAME|PASSWORD|TOKEN)$).*")
_INCLUDE = re.compile(r"\s*(?:-r|-c|--requirements?|--constraints?)[\s=]*(\S+)")
_LOCAL_REQUIREMENT = re.compile(
    r"\s*(?:-e\s*|--editable[\s=]+|[\w.\[\],-]+\s*@\s*)?(?:file:)?(\.[^\s\[;#]*|[\w/][\w./+-]*)"
)
_FILE_VARIABLES = ("UV_CONSTRAINT", "UV_OVERRIDE", "UV_BUILD_CONSTRAINT", "UV_EXCLUDE", "UV_CONFIG_FILE")
_LOCAL_PACKAGES = "local-packages.json"


class Recipe(abc.ABC):
    """The environment that a file of a job's snapshot describes. Methods raise OSError."""

    def __init__(self, code: CodeSection, file: Path) -> None:
        """Describe the environment that uv would build for a user who is in the job's working directory."""
        self.job_dir, self.file, self.work_dir = Path(code["directory"]), file, Path(code["work_dir"])
        self.arguments = code.get("venv_arguments", [])
        self.workspace = self.member = self.work_dir
        """The directory in which uv looks for a `.venv`, and that of the project whose packages the job gets."""
        self._resolution = parse_resolution(code["venv_resolution"]) if "venv_resolution" in code else None

    @property
    def builds_local_packages(self) -> bool:
        """Whether uv also builds the snapshot's packages when it fills the shared layer."""
        return False

    def key(self, environment: Mapping[str, str]) -> str:
        """Return the name of the shared layer."""
        settings = (directory / name for directory in self._work_dir_and_parents() for name in _SETTINGS_FILES)
        named = (self.work_dir / word for name in _FILE_VARIABLES for word in environment.get(name, "").split())
        files = {os.path.relpath(path, self.job_dir): _essence(path) for path in (*settings, *named, *self._inputs())}
        files |= self._describe_local_indexes(environment)
        variables = {name: value for name, value in environment.items() if _SELECTING_VARIABLE.fullmatch(name)}
        system = os.uname().machine, _essence(Path("/etc/os-release"))  # Different nodes may share a home directory.
        paths = [os.path.relpath(path, self.job_dir) for path in (self.file, self.work_dir)]
        resolved = self._resolution and (self._resolution.pins, self._resolution.pythons)
        facts = paths, files, variables, system, self.arguments, resolved
        return hashlib.sha256(json.dumps(facts, sort_keys=True).encode()).hexdigest()[:24]

    @abc.abstractmethod
    def fill_shared(self, layer: Path, uv: Uv) -> None:
        """Create the shared layer."""

    @abc.abstractmethod
    def own_command(self, shared: Path) -> list[str]:
        """Return the arguments with which uv adds the snapshot's packages to the job's layer, or [] if it has none."""

    @abc.abstractmethod
    def local_packages(self, shared: Path) -> list[Path]:
        """Return the packages that `own_command` may install."""

    def checked_files(self) -> list[Path]:
        """Return the lock and the projects that it is known to match."""
        return []

    @abc.abstractmethod
    def _inputs(self) -> Iterable[Path]:
        """Return the files that uv reads besides its settings."""

    @abc.abstractmethod
    def _indexes(self) -> Iterable[Path]:
        """Return the local indexes that the recipe's own files name."""

    def _describe_local_indexes(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Return what identifies each package in the local indexes, by relative path."""
        indexes = {*self._indexes(), *local_indexes.named_in_variables(environment, self.work_dir)}
        for directory in self._work_dir_and_parents():
            indexes.update(local_indexes.named_in_settings(directory))
        packages = {Path(os.path.normpath(file)) for index in indexes for file in local_indexes.list_packages(index)}
        # A directory outside the snapshot may hold too much to read at each start, and is not copied for each job.
        return {
            os.path.relpath(file, self.job_dir): _essence(file) if file.is_relative_to(self.job_dir) else _stamp(file)
            for file in packages
        }

    def _work_dir_and_parents(self) -> list[Path]:
        return [path for path in (self.work_dir, *self.work_dir.parents) if path.is_relative_to(self.job_dir)]


class LockRecipe(Recipe):
    """A uv project. Its lock is installed as it is if the submitter has checked it, and is never changed."""

    def __init__(self, code: CodeSection, file: Path) -> None:
        """Use the same layer for all working directories in which uv has the same settings."""
        super().__init__(code, file)
        sources = list_local_sources(file)
        self._sources = [source for source in sources if source.kind != "registry"]
        self._registries = [source.path for source in sources if source.kind == "registry"]
        configured = (
            path for path in self._work_dir_and_parents() if any((path / n).exists() for n in _SETTINGS_FILES)
        )
        self.work_dir = next((path for path in configured if path.is_relative_to(file.parent)), file.parent)
        self.workspace, self.member = file.parent, find_nearest_project(self.work_dir) or file.parent
        self._sync = ["sync", "--locked" if self._resolution is None else "--frozen", *self.arguments]

    def fill_shared(self, layer: Path, uv: Uv) -> None:
        uv(*self._sync, "--no-install-local")

    def own_command(self, shared: Path) -> list[str]:
        return [*self._sync, "--only-install-local"] if self.local_packages(shared) else []

    def local_packages(self, shared: Path) -> list[Path]:
        return [source.path for source in self._sources if source.kind != "virtual"]

    def checked_files(self) -> list[Path]:
        return [*self._inputs()]

    def _inputs(self) -> Iterable[Path]:
        projects = self.workspace, *(source.path for source in self._sources)
        return self.file, *dict.fromkeys(path / PROJECT_NAME for path in projects)

    def _indexes(self) -> Iterable[Path]:
        return self._registries


class RequirementsRecipe(Recipe):
    """A requirements file. uv needs its local packages to resolve the rest, so they move to the job's layer later."""

    @property
    def builds_local_packages(self) -> bool:
        return any(path.is_dir() for path in self._inputs())

    def fill_shared(self, layer: Path, uv: Uv) -> None:
        resolution = self._resolution or Resolution()
        _create_venv(layer, resolution.pythons, uv)
        uv(
            "pip",
            "install",
            "--python",
            str(layer),
            "--requirements",
            str(self.file),
            *_write_pins(layer, resolution.pins),
        )
        if packages := dict(self._find_local_packages(layer)):
            uv("pip", "uninstall", "--quiet", "--python", str(layer), *packages)
        (layer / _LOCAL_PACKAGES).write_text(json.dumps([word for words in packages.values() for word in words]))

    def own_command(self, shared: Path) -> list[str]:
        words = json.loads((shared / _LOCAL_PACKAGES).read_text())
        return ["pip", "install", "--no-deps", *words] if words else []

    def local_packages(self, shared: Path) -> list[Path]:
        return [self.work_dir / word for word in self.own_command(shared) if word.startswith("./")]

    def _inputs(self) -> Iterator[Path]:
        for file, lines in self._read_files().items():
            yield file
            for name in (match[1] for match in map(_LOCAL_REQUIREMENT.match, lines) if match):
                if name.startswith(".") or "/" in name or name.endswith(local_indexes.ARCHIVE_SUFFIXES):
                    yield from (path := self.work_dir / name, *(path / each for each in _PACKAGE_FILES))

    def _indexes(self) -> Iterator[Path]:
        for file, lines in self._read_files().items():
            yield from local_indexes.named_in_requirements(lines, (file.parent, self.work_dir))

    def _read_files(self) -> dict[Path, list[str]]:
        """Return the lines of the requirements file and of those that it includes."""
        pending, files = [self.file], dict[Path, list[str]]()
        while pending:
            if (file := Path(os.path.normpath(pending.pop()))) not in files and file.is_file():
                files[file] = file.read_text(errors="replace").splitlines()
                pending += [file.parent / match[1] for match in map(_INCLUDE.match, files[file]) if match]
        return files

    def _find_local_packages(self, layer: Path) -> Iterator[tuple[str, list[str]]]:
        """Yield the name of each installed package that came from the snapshot, and the arguments that install it."""
        for record in layer.glob("lib/*/site-packages/*.dist-info/direct_url.json"):
            origin = json.loads(record.read_text())
            path = Path(unquote(origin["url"].removeprefix("file://")))
            if path.is_absolute() and path.resolve().is_relative_to(self.job_dir.resolve()):
                editable = ["--editable"] if origin.get("dir_info", {}).get("editable") else []
                relative = os.path.relpath(path.resolve(), self.work_dir.resolve())
                yield record.parent.name.partition("-")[0], [*editable, f"./{relative}"]


def load_recipe(code: CodeSection) -> Recipe:
    """Return the recipe of a job. Raises OSError."""
    suffix = "".join(f" {word}" for word in code.get("venv_arguments", []))  # From a controller of 0.5.0.
    file = Path(code["directory"], code["venv"].removesuffix(suffix))
    return (LockRecipe if file.name == LOCK_NAME else RequirementsRecipe)(code, file)


def _create_venv(layer: Path, pythons: list[str], uv: Uv) -> None:
    """Create an empty environment with the first of these interpreters that uv can provide."""
    for python in pythons[:-1]:
        with contextlib.suppress(subprocess.CalledProcessError):
            return uv("venv", "--quiet", f"--python={python}", str(layer), is_silent=True)
    return uv("venv", "--quiet", *(f"--python={python}" for python in pythons[-1:]), str(layer))


def _write_pins(layer: Path, pins: list[str]) -> list[str]:
    """Return the arguments that make uv choose these versions and commits."""
    commits = [pin for pin in pins if " @ " in pin]  # As a constraint, a commit would conflict with its branch.
    versions = [re.sub(r"^([\w.-]+)\[.*?\]", r"\1", pin) for pin in pins if pin not in commits]
    arguments = []
    for kind, lines in (("constraints", versions), ("overrides", commits)):
        if lines:
            (file := layer / f"{kind}.txt").write_text("\n".join(lines))
            arguments += [f"--{kind}", str(file)]
    return arguments


def _stamp(path: Path) -> str:
    info = path.stat()
    return f"{info.st_size} {info.st_mtime_ns} {info.st_ctime_ns}"


def _essence(path: Path) -> str:
    """Return a digest of what matters to uv in a file, or "" if there is none."""
    if not path.is_file():
        return ""
    if path.name == "pyproject.toml":
        try:
            table = tomllib.loads(path.read_bytes().decode())
            project = [table.get("project", {}).get(key) for key in _PROJECT_KEYS]
            others = table.get("dependency-groups"), table.get("tool", {}).get("uv"), "build-system" in table
            return hashlib.sha256(repr((project, others)).encode()).hexdigest()
        except ValueError, AttributeError:
            pass  # The whole file counts, and uv says what is wrong with it.
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
