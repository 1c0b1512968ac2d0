"""What FLURM says beyond the words of Slurm's programs: to people at a terminal, never to a program that reads them."""

from __future__ import annotations

import sys
from collections.abc import Iterable

__all__ = ["for_people", "meant"]


def for_people(line: str) -> str:
    """A further line for a message; nothing where that goes to no terminal."""
    return f"\n{line}" if sys.stderr.isatty() else ""


def meant(typed: str, known: Iterable[str]) -> str:
    """A further line with the word that was probably meant, where there is one."""
    from flurm.config.errors import nearest

    found = nearest(typed, known)
    return for_people(f"Did you mean '{found}'?") if found else ""
