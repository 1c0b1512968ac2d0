"""Making a job's layer see the shared one, and merging the two.

A `.pth` file is enough for Python, and costs nothing. uv does not follow it, so before uv works on a job's layer, that
gets hard links to the shared files and becomes an ordinary virtual environment. All functions raise OSError.
"""

import csv
import os
import shutil
from collections.abc import Container
from pathlib import Path

_PTH_NAME = "~shared.pth"
""".pth files are read in order, and the job's own packages must come first."""
_DATA_DIRECTORIES = ("etc", "include", "share")
"""Jupyter, for example, looks for its files below sys.prefix."""
_STAGING_NAME = ".flurm-merging"
_HEAD_BYTES = 1 << 16


def create_layer_over(shared: Path, own: Path) -> None:
    """Create a virtual environment with the interpreter, packages and commands of the shared layer.

    Its commands are copies that name its own interpreter, so that `torchrun`, for example, finds the job's packages.
    """
    (packages,) = shared.glob("lib/*/site-packages")
    (own_packages := own / packages.relative_to(shared)).mkdir(parents=True)
    (own_packages / _PTH_NAME).write_text(f"import site; site.addsitedir({str(packages)!a})\n")
    shutil.copyfile(shared / "pyvenv.cfg", own / "pyvenv.cfg")
    for name in _DATA_DIRECTORIES:
        if (shared / name).exists():
            (own / name).symlink_to(shared / name)
    (own / "bin").mkdir()
    for command in (shared / "bin").iterdir():
        copy = own / "bin" / command.name
        if command.is_symlink():
            copy.symlink_to(command.readlink())
        elif (text := _read_script(command)) and bytes(shared) in text:
            copy.write_bytes(text.replace(bytes(shared), bytes(own)))
            shutil.copymode(command, copy)
        else:
            copy.symlink_to(command)


def is_layered(own: Path) -> bool:
    """Return whether a job's layer still gets its dependencies from the shared one."""
    return any(own.glob(f"lib/*/site-packages/{_PTH_NAME}"))


def merge_layers(shared: Path, own: Path) -> None:
    """Link the shared files into a job's layer, which must be locked. The job's processes may go on importing."""
    for pth in own.glob(f"lib/*/site-packages/{_PTH_NAME}"):
        packages, staging = shared / pth.parent.relative_to(own), own / _STAGING_NAME
        _merge_directory(packages, pth.parent, staging, _list_replaced_files(packages, pth.parent))
        for name in _DATA_DIRECTORIES:
            if (own / name).is_symlink():
                _stage(shared / name, staging, ())
                (own / name).unlink()
                staging.rename(own / name)
        pth.unlink()


def _list_replaced_files(shared_packages: Path, own_packages: Path) -> set[Path]:
    """Return the shared files of the distributions of which the job has installed another version, as with pip."""
    own_versions = {path.name.partition("-")[0].lower(): path.name for path in own_packages.glob("*.dist-info")}
    replaced = set()
    for info in shared_packages.glob("*.dist-info"):
        # The same version may be there because a merge was interrupted.
        if own_versions.get(info.name.partition("-")[0].lower(), info.name) != info.name:
            rows = csv.reader((info / "RECORD").read_text(errors="surrogateescape").splitlines())
            replaced |= {info, *(shared_packages / row[0] for row in rows if row)}
    return replaced


def _merge_directory(source: Path, target: Path, staging: Path, left_out: Container[Path]) -> None:
    for path in source.iterdir():
        if path in left_out:
            continue
        if not os.path.lexists(copy := target / path.name):
            _stage(path, staging, left_out)
            staging.rename(copy)  # A package must not be seen before it is complete.
        elif path.is_dir() and copy.is_dir():
            _merge_directory(path, copy, staging, left_out)


def _stage(source: Path, staging: Path, left_out: Container[Path]) -> None:
    if staging.is_dir(follow_symlinks=False):
        shutil.rmtree(staging)
    staging.unlink(missing_ok=True)
    _link_tree(source, staging, left_out)


def _link_tree(source: Path, target: Path, left_out: Container[Path]) -> None:
    if source.info.is_dir(follow_symlinks=False):
        target.mkdir()
        for path in source.iterdir():
            if path not in left_out:
                _link_tree(path, target / path.name, left_out)
        return
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError:  # The file system may have no hard links, or limit their number.
        shutil.copy2(source, target, follow_symlinks=False)


def _read_script(path: Path) -> bytes:
    """Return the text of a script, or nothing for any other file."""
    if not path.is_file():
        return b""
    with path.open("rb") as file:
        head = file.read(_HEAD_BYTES)
        return b"" if b"\0" in head else head + file.read()
