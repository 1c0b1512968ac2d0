"""The inputs that determine a shared layer, and the uv commands that fill the two layers.

A layer's key is a digest of everything that uv reads for it. It leaves out the project's code and the settings of other
tools, so that editing those needs no new layer. Packages that lie in the snapshot never stay in a shared layer.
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
    r"\s*(?:-e\s*|--editable[\s=]+|[\w.\[\],-]+\s*@\s*)?(?:file:)?(\.[^\s\[;#]*|\w[\w./-]*/[\w./-]*)"
)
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
        files = {os.path.relpath(path, self.job_dir): _essence(path) for path in (*settings, *self._inputs())}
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

    def _work_dir_and_parents(self) -> list[Path]:
        return [path for path in (self.work_dir, *self.work_dir.parents) if path.is_relative_to(self.job_dir)]


class LockRecipe(Recipe):
    """A uv project. Its lock is installed as it is if the submitter has checked it, and is never changed."""

    def __init__(self, code: CodeSection, file: Path) -> None:
        """Use the same layer for all working directories in which uv has the same settings."""
        super().__init__(code, file)
        self._sources = [source for source in list_local_sources(file) if source.kind != "registry"]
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
