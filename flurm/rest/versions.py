"""The versions of the API, by their last number: 42 is v0.0.42."""

from __future__ import annotations

from protocol.versions import Version

__all__ = ["BY_NAME", "NEWEST", "OLDEST", "name", "release_of"]

OLDEST, NEWEST = 40, 45


def name(version: int) -> str:
    """As it stands in paths."""
    return f"v0.0.{version}"


def release_of(version: int) -> Version:
    """The release whose slurmrestd it is held against, and in whose form the controller is asked."""
    return Version.V24_11 if version < 42 else Version.V26_05


BY_NAME = {name(version): version for version in range(OLDEST, NEWEST + 1)}
