"""Reusing the installation of a snapshot's own packages for other jobs with the same snapshot, as in a sweep.

Most build backends take half a second to install a project in editable mode, and the result is a few text files that
name the job's directory. Those are kept in the shared layer. A build that compiles something or writes into the job's
directory runs for every job.
"""

import contextlib
import json
import os
from collections.abc import Callable
from pathlib import Path

from flurm.util.atomic_write import replace_file

MAX_BYTES = 1 << 20


def install_once(template: Path, job_dir: Path, layer: Path, install: Callable[[], None]) -> None:
    """Fill a job's layer from a template. Without one, call `install` and try to save one. Raises OSError."""
    try:
        earlier_name, files = json.loads(template.read_bytes())
    except FileNotFoundError, ValueError:
        _install_and_save(template, job_dir, layer, install)
        return
    for name, (mode, text) in files.items():
        (path := layer / name).parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, text.replace(earlier_name, job_dir.name).encode(), mode)  # The layer has this name too.


def _install_and_save(template: Path, job_dir: Path, layer: Path, install: Callable[[], None]) -> None:
    sources, installed = _list_files(job_dir), _list_files(layer)
    install()
    added = {path: path.lstat() for path, _ in _list_files(layer) - installed}
    is_small = sum(info.st_size for info in added.values()) <= MAX_BYTES
    if _list_files(job_dir) != sources or not is_small or any(map(Path.is_symlink, added)):
        return
    try:
        files = {
            str(path.relative_to(layer)): (info.st_mode & 0o777, path.read_bytes().decode())
            for path, info in added.items()
        }
    except UnicodeDecodeError:
        return
    replace_file(template, json.dumps([job_dir.name, files]).encode())


def _list_files(root: Path) -> set[tuple[Path, int]]:
    """Return the files below a directory with their change times, except for the output to which uv writes."""
    paths = (Path(parent, name) for parent, _, names in os.walk(root) for name in names)
    output = os.fstat(2)
    files = set()
    for path in paths:
        with contextlib.suppress(FileNotFoundError):  # The job may already be running on a node that shares it.
            if not os.path.samestat(info := path.lstat(), output):
                files.add((path, info.st_ctime_ns))
    return files
