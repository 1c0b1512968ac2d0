"""Programs that Debian does not have, from conda-forge. They are fetched when a test first asks for them, and kept
beside the roots of `tests.slurm.roots`. Needs micromamba."""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.slurm.roots import TRIXIE

needs_micromamba = pytest.mark.skipif(
    shutil.which("micromamba") is None,
    reason="no micromamba on the PATH: it fetches this test's programs from conda-forge",
)


def environment(*packages: str, seen_as: str | None = None) -> Path:
    """A folder with these packages. `seen_as`: where their programs will find it, if not where it lies."""
    name = hashlib.sha256(repr((packages, seen_as)).encode()).hexdigest()[:16]
    place = TRIXIE.directory().parent.with_name("conda") / name
    place.parent.mkdir(parents=True, exist_ok=True)
    with place.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (place / ".ready").exists():
            shutil.rmtree(place, ignore_errors=True)
            where = ["--prefix", place, *(["--relocate-prefix", seen_as] if seen_as else [])]
            channel = ["--override-channels", "--channel", "conda-forge"]
            subprocess.run(["micromamba", "create", "--quiet", "--yes", *where, *channel, *packages], check=True)
            (place / ".ready").touch()
    return place
