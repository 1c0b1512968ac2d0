"""Options such as `--helpformat` and `--helpstate`, which list valid values for bash completion."""

from collections.abc import Collection, Container, Iterable
from typing import NamedTuple

from flurm.client.options import Option, flag


class HelpList(NamedTuple):
    """A list of valid names that an option such as `--helpformat` prints, and its layout.

    `letter` is the option's short form, if it has one.
    """

    option: str
    names: Collection[str]
    per_line: int = 1
    width: int = 0
    letter: str = ""


def help_list_options(lists: Iterable[HelpList]) -> list[Option]:
    """Return the command-line flags that print the given lists."""
    return [flag(entry.option, entry.letter) for entry in lists]


def print_if_requested(lists: Iterable[HelpList], options: Container[str]) -> bool:
    """Print the names that an option such as `--helpformat` requests, if one was given.

    Returns True if a list was printed and the command should now exit.
    """
    if (requested := next((entry for entry in lists if entry.option in options), None)) is None:
        return False
    names = [name.ljust(requested.width) for name in requested.names]
    for first in range(0, len(names), requested.per_line):
        print(" ".join(names[first : first + requested.per_line]))
    return True
