"""Options in a batch script: its #SBATCH lines, and those of other systems as Slurm understands them.

They stand above the first command, each line on its own. What cannot be an option is refused, as sbatch does: text from
a word processor has long dashes and curly quotes, and half of what was meant would run.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator

from flurm.client import plugins
from flurm.client.errors import CommandError
from flurm.client.options import Given, parse
from flurm.client.sbatch.options import OPTIONS
from flurm.client.sbatch.other_systems import OTHERS

__all__ = ["from_script", "parts_of"]

_PIECE = re.compile(
    r"""(?P<blank>\s+)|(?P<note>#.*)|(?P<quoted>'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")"""
    r"""|(?:[^\s'"#\\]|\\(?!\s+$).)+|\\""",
    re.ASCII,
)
_ESCAPED = re.compile(r"\\(.)")


def from_script(script: str, name: str = "-", beside: Container[str] = ()) -> Given:
    """The options that a script gives; `name` is what it is called in complaints, `beside` has the options that were
    given in other ways. Raises CommandError, UsageError."""
    given: Given = []
    for words in _directives(script, "#SBATCH", name):
        found, strays = parse("sbatch", OPTIONS + plugins.present().options, words)
        if strays:
            raise CommandError(f"sbatch: error: Invalid directive found in batch script: {strays[0]}", 255)
        given += found
    if "ignore_pbs" not in beside and "ignore_pbs" not in dict(given):
        for mark, read in OTHERS.items():
            for words in _directives(script, mark, name):
                given += read(words)
    return given


def parts_of(script: str) -> list[str]:
    """The lines for each part of a heterogeneous job, as scripts of their own."""
    head = re.match(r"(?:[ \t]*(?:#.*)?(?:\n|$))*", script)
    return re.split(r"(?mi)^#SBATCH[ \t]+(?:het|pack)job[ \t]*(?:#.*)?$", head[0] if head else "")


def _directives(script: str, mark: str, name: str) -> Iterator[list[str]]:
    """The words of each line with this mark, as far as the first command."""
    for number, line in enumerate(script.split("\n"), start=1):
        if line.startswith(mark):
            yield _words(line.removeprefix(mark), f"{name}: line {number}")
        elif line.strip() and not line.lstrip().startswith("#"):
            return


def _words(text: str, place: str) -> list[str]:
    """The words of a line: quotes hold them together, a backslash makes what follows plain, # ends the line."""
    words: list[str] = []
    at, begun = 0, False
    while at < len(text):
        piece = _PIECE.match(text, at)
        if piece is None:
            raise CommandError(f"sbatch: fatal: {place}: Unmatched `{text[at]}` in [{text.strip()}]")
        at = piece.end()
        match piece.lastgroup:
            case "note":
                break
            case "blank":
                begun = False
                continue
            case "quoted":
                part = piece[0][1:-1]
            case _ if piece[0] == "\\":
                continue
            case _:
                part = piece[0]
        if not begun:
            words.append("")
        words[-1] += _ESCAPED.sub(r"\1", part)
        begun = True
    return words
