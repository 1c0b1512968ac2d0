"""`--helpformat`, `--helpstate` and their like: the words that another option takes. Slurm's bash completion asks."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable
from typing import NamedTuple

from flurm.client.options import Option, flag

__all__ = ["NameList", "options_for", "told"]


class NameList(NamedTuple):
    """The option that asks for it, and how its names are laid out."""

    option: str
    names: Collection[str]
    on_a_line: int = 1
    width: int = 0
    letter: str = ""


def options_for(lists: Iterable[NameList]) -> list[Option]:
    """Those that ask for them."""
    return [flag(each.option, each.letter) for each in lists]


def told(lists: Iterable[NameList], given: Container[str]) -> bool:
    """Whether one is asked for; then it has been printed, and the command is to do nothing else."""
    if (asked := next((each for each in lists if each.option in given), None)) is None:
        return False
    names = [name.ljust(asked.width) for name in asked.names]
    for first in range(0, len(names), asked.on_a_line):
        print(" ".join(names[first : first + asked.on_a_line]))
    return True
