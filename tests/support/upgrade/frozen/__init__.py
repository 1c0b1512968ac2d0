"""Recorded behaviour and stored formats of each frozen machine version, and the tools that record them.

`python -m tests.support.upgrade.frozen` writes `tests/data/frozen/vN`; see docs/internals/contributing.md. `corpus`
defines the recorded logs, `schema` the stored types, `installation` the files that running daemons leave on disk, and
`copies` those that a node keeps for other nodes.
"""

from pathlib import Path

import flurm
from flurm.core.versions import NEWEST_VERSION

DATA = Path(__file__).parents[3] / "data/frozen"
UNRELEASED_VERSIONS = (3, 4, 5)
"""Only development commits wrote these, so they have no recordings."""


def frozen_versions() -> list[int]:
    return sorted(int(path.name.removeprefix("v")) for path in DATA.glob("v*"))


def unfrozen_versions() -> list[int]:
    """Return the newest machine version if a development version of FLURM may still change it, or else nothing."""
    return [NEWEST_VERSION] if ".dev" in flurm.__version__ and NEWEST_VERSION not in frozen_versions() else []


def is_intermediate(version: int) -> bool:
    """Return whether a version is neither the oldest nor the newest one. `make test` opens no files of these."""
    return version in frozen_versions()[1:-1]


def directory_of(version: int) -> Path:
    return DATA / f"v{version}"
