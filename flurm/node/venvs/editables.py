"""Reusing the installation of a snapshot's own packages for other jobs, as in a sweep or after an edit.

Most build backends take half a second to install a project in editable mode, and the result is a few text files. They
are kept in the shared layer as a *template*. One that only points at the job's directory serves every snapshot with the
same build files, as uv does not build again after an edit either. One with copies of sources serves the same snapshot.
A build that compiles something, or writes more than metadata into the job's directory, runs for every job.
"""

import contextlib
import hashlib
import json
import os
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from flurm.util.atomic_write import replace_file
from flurm.util.uv_projects import PROJECT_NAME, look_up, read_project

MAX_BYTES = 1 << 20
_BUILD_FILES = (PROJECT_NAME, "setup.py", "setup.cfg", "hatch.toml")
_PACKAGE_PATTERNS = ("*/__init__.py", "src/*/__init__.py")
_METADATA_SOURCE = re.compile(r"(?i)__init__\.py|__about__\.py|.*version.*|requirements.*")
"""The names of the files from which backends usually read dynamic metadata."""
_GENERATED_METADATA = re.compile(r".*(\.egg-info/[^/]+|/_*version_*\.py)")

_Files = dict[str, tuple[int, str]]
"""The modes and texts of files, by relative path."""


class Templates(NamedTuple):
    """The places for the template of one job."""

    for_project: Path
    for_snapshot: Path

    def exist(self) -> bool:
        """Return whether an earlier job has saved one."""
        return any(map(Path.exists, self))


def locate_templates(shared: Path, job_dir: Path, packages: Iterable[Path], digest: str, version: str) -> Templates:
    """Return the templates for a snapshot with these local packages and this version from git. Raises OSError."""
    facts = [_describe_package(package, digest, version) for package in packages]
    keys = (json.dumps(each).replace(job_dir.name, "") for each in (facts, [digest, version]))
    return Templates(*(shared / f"template-{hashlib.sha256(key.encode()).hexdigest()[:24]}" for key in keys))


def has_dynamic_metadata(package: Path) -> bool:
    """Return whether a package's build backend may take its version from somewhere else than pyproject.toml."""
    project = look_up(read_project(package), "project")
    return project is None or bool(look_up(project, "dynamic"))


def install_once(templates: Templates, job_dir: Path, layer: Path, install: Callable[[], None]) -> None:
    """Fill a job's layer from a template. Without one, call `install` and try to save one. Raises OSError."""
    for template in templates:
        try:
            earlier_name, installed, generated = json.loads(template.read_bytes())
        except FileNotFoundError, ValueError:
            continue
        for root, files in ((layer, installed), (job_dir, generated)):
            for name, (mode, text) in files.items():
                (path := root / name).parent.mkdir(parents=True, exist_ok=True)
                replace_file(path, text.replace(earlier_name, job_dir.name).encode(), mode)  # Both have this name.
        return
    _install_and_save(templates, job_dir, layer, install)


def _describe_package(package: Path, digest: str, version: str) -> list[str]:
    """Return what an editable build of a package depends on."""
    if look_up(read_project(package), "tool", "uv", "cache-keys"):  # The user has named other inputs.
        return [digest, version]
    modules = sorted(path.parent for pattern in _PACKAGE_PATTERNS for path in package.glob(pattern))
    facts = [*map(str, (package, *modules)), *(_read(package / name) for name in _BUILD_FILES)]
    if has_dynamic_metadata(package):
        facts += [version, *_read_metadata_sources(package, modules)]
    return facts


def _read_metadata_sources(package: Path, modules: list[Path]) -> Iterator[str]:
    named = (package / name for name in re.findall(r'"(\w[\w./-]{0,200})"', _read(package / PROJECT_NAME)))
    usual = (path for directory in (package, *modules) if directory.is_dir() for path in sorted(directory.iterdir()))
    for path in (*named, *(path for path in usual if _METADATA_SOURCE.fullmatch(path.name))):
        lines = _read(path).splitlines()
        yield from (line for line in lines if path.suffix != ".py" or re.search("(?i)version|major|minor|patch", line))


def _read(path: Path) -> str:
    if not path.is_file():
        return ""
    with path.open(errors="replace") as file:
        return file.read(MAX_BYTES)


def _install_and_save(templates: Templates, job_dir: Path, layer: Path, install: Callable[[], None]) -> None:
    sources, base = _list_files(job_dir), _list_files(layer)
    install()
    # uv's own lock file lies at the top.
    installed = _read_text_files(layer, {item for item in _list_files(layer) - base if item[0] != layer / ".lock"})
    generated = _read_text_files(job_dir, _list_files(job_dir) - sources)
    # Any other file may come from the job, which may already be running on a node that shares the directory.
    if installed is None or generated is None or not all(_GENERATED_METADATA.fullmatch(f"/{n}") for n in generated):
        return
    only_points = all(
        ".dist-info/" in name or name.endswith(".pth") or job_dir.name in text for name, (_, text) in installed.items()
    )
    template = templates.for_project if only_points else templates.for_snapshot
    replace_file(template, json.dumps([job_dir.name, installed, generated]).encode())


def _read_text_files(root: Path, files: set[tuple[Path, int]]) -> _Files | None:
    """Return the content of some files, or None unless they are small, regular and text."""
    infos = {path: path.lstat() for path, _ in files}
    if sum(info.st_size for info in infos.values()) > MAX_BYTES or not all(map(_is_regular, infos)):
        return None
    try:
        return {
            str(path.relative_to(root)): (info.st_mode & 0o777, path.read_bytes().decode())
            for path, info in infos.items()
        }
    except UnicodeDecodeError:
        return None


def _is_regular(path: Path) -> bool:
    return path.is_file(follow_symlinks=False)


def _list_files(root: Path) -> set[tuple[Path, int]]:
    """Return the files below a directory with their change times, except for bytecode and the output of uv."""
    paths = (Path(parent, name) for parent, _, names in os.walk(root) for name in names if not name.endswith(".pyc"))
    output = os.fstat(2)
    files = set()
    for path in paths:
        with contextlib.suppress(FileNotFoundError):
            if not os.path.samestat(info := path.lstat(), output):
                files.add((path, info.st_ctime_ns))
    return files
