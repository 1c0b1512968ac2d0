"""A release in the other shape (`flurm.nesting`): a checkout for an installed controller, or the other way round.

Modules are replaced by name, and compared by their text. So such a release is copied, in the shape that runs.
"""

from __future__ import annotations

import hashlib
import shutil
from pathlib import Path

import msgspec

from flurm import nesting
from flurm.otp.code.errors import CodeError
from flurm.otp.release import MANIFEST, RELUP, Release, make, read, read_relup, relup_text

__all__ = ["reshaped"]


def reshaped(release: Release, nested: bool, place: Path) -> Release:
    """The release in a shape: itself, or a copy in a directory below `place`. Raises CodeError."""
    has = nesting.packages(nesting.is_nested(release.directory))
    if has == nesting.packages(nested) or not set(has) <= set(release.packages):
        return release
    others = [each for each in release.packages if each not in has]
    try:
        digest = hashlib.sha256((release.directory / MANIFEST).read_bytes()).hexdigest()[:12]
        if not (directory := place / digest).exists():
            shutil.rmtree(draft := place / "draft", ignore_errors=True)
            nesting.copy(release.directory, draft, nested, others)
            make(draft, release.name, release.version, [*nesting.packages(nested), *others])
            draft.rename(directory)
        _copy_instructions(release, directory / RELUP, nested)
    except (OSError, UnicodeDecodeError) as error:
        raise CodeError(f"{release.directory} cannot be copied to {place}: {error}") from error
    return read(directory)


def _copy_instructions(release: Release, to: Path, nested: bool) -> None:
    to.unlink(missing_ok=True)
    if (relup := read_relup(release, None)) is not None:
        steps = (msgspec.structs.replace(it, module=nesting.name_in(it.module, nested)) for it in relup.instructions)
        to.write_text(relup_text(msgspec.structs.replace(relup, instructions=tuple(steps))))
