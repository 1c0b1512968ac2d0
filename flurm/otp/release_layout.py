"""Conversion of a release between the checkout and the installed package layout (`flurm.nesting`).

A hot upgrade matches modules by name and compares their source. A release in the other layout is therefore first copied
into the layout of the running controller.
"""

import hashlib
import shutil
from pathlib import Path

import msgspec

from flurm import nesting
from flurm.otp.code.errors import CodeError
from flurm.otp.release import MANIFEST, RELUP, Release, build_release, format_relup, read_release, read_relup

__all__ = ["convert_layout"]


def convert_layout(release: Release, nested: bool, cache_dir: Path) -> Release:
    """Return a release with `protocol`, `actors` and `supervisors` inside `flurm` or beside it.

    `nested` selects the former, which is the installed layout. If the release needs converting, the result is a copy
    under `cache_dir`. Raises CodeError.
    """
    flurm_packages = nesting.packages(nesting.is_nested(release.directory))
    if flurm_packages == nesting.packages(nested) or not set(flurm_packages) <= set(release.packages):
        return release
    extra_packages = [package for package in release.packages if package not in flurm_packages]
    try:
        digest = hashlib.sha256((release.directory / MANIFEST).read_bytes()).hexdigest()[:12]
        if not (directory := cache_dir / digest).exists():
            shutil.rmtree(temp_dir := cache_dir / "draft", ignore_errors=True)
            nesting.copy(release.directory, temp_dir, nested, extra_packages)
            build_release(temp_dir, release.name, release.version, [*nesting.packages(nested), *extra_packages])
            temp_dir.rename(directory)
        _copy_relup(release, directory / RELUP, nested)
    except (OSError, UnicodeDecodeError) as error:
        raise CodeError(f"{release.directory} cannot be copied to {cache_dir}: {error}") from error
    return read_release(directory)


def _copy_relup(release: Release, destination: Path, nested: bool) -> None:
    """Copy a release's upgrade instructions (relup.toml), if any, converting the module names.

    They become those of an installation (`flurm.actors`) if `nested`, or else of a checkout (`actors`).
    """
    destination.unlink(missing_ok=True)
    if (relup := read_relup(release, None)) is not None:
        steps = (
            msgspec.structs.replace(step, module=nesting.convert_module_name(step.module, nested))
            for step in relup.instructions
        )
        destination.write_text(format_relup(msgspec.structs.replace(relup, instructions=tuple(steps))))
