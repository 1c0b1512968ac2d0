"""Command lines as GNU getopt_long reads them, because Slurm's programs use it and scripts rely on its habits.

Long options may be shortened while they stay unique, short ones may be bundled, an option's argument may stand in the
next word, and optional arguments only in the same one. Options and operands may be mixed unless a program says that
the first operand ends its options (`sbatch job.sh --not-for-sbatch`). The complaints are getopt's own.
"""

from __future__ import annotations

import re
from collections.abc import Container, Sequence
from enum import Enum
from typing import NamedTuple

from flurm.client.hints import meant
from flurm.client.lacked import LACKED, LACKED_LETTERS

__all__ = ["DOCUMENTS", "Argument", "Option", "UsageError", "flag", "maybe", "parse", "says_no", "shows_all", "takes"]


class Argument(Enum):
    """Whether an option has an argument."""

    NONE = 0
    REQUIRED = 1
    OPTIONAL = 2


class UsageError(Exception):
    """A command line that cannot be read; the text is what the program prints about it."""


class Option(NamedTuple):
    """One option: where it is stored, its letters, long names and argument, and the variable that stands for it (or
    several, the first that is set)."""

    dest: str
    short: str
    longs: tuple[str, ...]
    argument: Argument = Argument.NONE
    variable: str = ""
    apart: tuple[str, ...] = ()
    """Optional arguments that count in the next word too."""
    never_empty: bool = False
    """Of a job's options: `--name=` is refused, as by Slurm; its reader would take it for no option."""


def flag(dest: str, short: str = "", *longs: str, variable: str = "") -> Option:
    """An option without an argument; its long name is `dest` where none is given."""
    return Option(dest, short, longs or (dest.replace("_", "-"),), variable=variable)


def takes(dest: str, short: str = "", *longs: str, variable: str = "", never_empty: bool = False) -> Option:
    """An option that needs an argument."""
    return Option(dest, short, longs or (dest.replace("_", "-"),), Argument.REQUIRED, variable, (), never_empty)


def maybe(
    dest: str, short: str = "", *longs: str, variable: str = "", apart: tuple[str, ...] = (), never_empty: bool = False
) -> Option:
    """An option whose argument may be left out."""
    return Option(dest, short, longs or (dest.replace("_", "-"),), Argument.OPTIONAL, variable, apart, never_empty)


DOCUMENTS = (maybe("json"), maybe("yaml"))
"""Options for `flurm.client.documents`; the argument is a version."""

Given = list[tuple[str, str | None]]


def parse(
    program: str, options: Sequence[Option], argv: Sequence[str], *, operands_end: bool = False, signed_after: str = ""
) -> tuple[Given, list[str]]:
    """The options in their order as (dest, argument), and the operands. Behind a first operand that begins with
    `signed_after`, `-word` is an operand and no bundle of letters. Raises UsageError."""
    return _Parser(program, options, operands_end, signed_after).run(list(argv))


def says_no(value: str) -> bool:
    """Whether a variable with this value leaves its switch off."""
    return bool(re.fullmatch(r"0+|n|no|f|false|off", value, re.IGNORECASE))


def shows_all(options: Container[str], given: Given) -> bool:
    """Whether `--all` is among the options, typed or by a variable, and no later `--hide` takes it back."""
    last = next((name for name, _ in reversed(given) if name in ("all", "hide")), None)
    return "all" in options and last != "hide"


class _Parser:
    def __init__(self, program: str, options: Sequence[Option], operands_end: bool, signed_after: str) -> None:
        self.program, self.operands_end, self.signed_after = program, operands_end, signed_after
        self.shorts = {letter: each for each in options for letter in each.short}
        self.longs = {name: each for each in options for name in each.longs}
        self.given: Given = []
        self.operands: list[str] = []

    def run(self, words: list[str]) -> tuple[Given, list[str]]:
        while words:
            word = words.pop(0)
            if word == "--":
                self.operands += words
                break
            if word.startswith("--"):
                self._long(word[2:], words)
            elif word.startswith("-") and word != "-" and not self._is_signed(word):
                self._short(word[1:], words)
            else:
                self.operands.append(word)
                if self.operands_end:
                    self.operands += words
                    break
        return self.given, self.operands

    def _is_signed(self, word: str) -> bool:
        first = "".join(self.operands[:1]).lower()
        return bool(self.signed_after) and first.startswith(self.signed_after) and len(word) > 2

    def _long(self, text: str, words: list[str]) -> None:
        name, equals, value = text.partition("=")
        option = self.longs.get(name) or self._shortened(name, text)
        full = next(each for each in option.longs if each.startswith(name))
        if equals and option.argument is Argument.NONE:
            if {f"{full}=", f"{full}={value.lower()}"} & {*LACKED.get(self.program, ())}:
                raise self._lacked(f"--{text}")
            raise self._error(f"option '--{full}' doesn't allow an argument")
        if not equals and (option.argument is Argument.REQUIRED or "".join(words[:1]).lower() in option.apart):
            if not words:
                raise self._error(f"option '--{full}' requires an argument")
            equals, value = "=", words.pop(0)
        self.given.append((option.dest, value if equals else None))

    def _shortened(self, name: str, text: str) -> Option:
        if name in LACKED.get(self.program, ()):
            raise self._lacked(f"--{name}")
        found = [each for each in self.longs if each.startswith(name)]
        if not found:
            hint = meant(f"--{name}", (f"--{each}" for each in self.longs))
            raise self._error(f"unrecognized option '--{text}'{hint}")
        if len({self.longs[each].dest for each in found}) > 1:
            possible = "".join(f" '--{each}'" for each in found)
            raise self._error(f"option '--{text}' is ambiguous; possibilities:{possible}")
        return self.longs[found[0]]

    def _short(self, letters: str, words: list[str]) -> None:
        while letters:
            letter, letters = letters[0], letters[1:]
            option = self.shorts.get(letter)
            if letter in LACKED_LETTERS.get(self.program, ""):
                raise self._lacked(f"-{letter}")
            if option is None:
                raise self._error(f"invalid option -- '{letter}'")
            if option.argument is Argument.NONE:
                self.given.append((option.dest, None))
                continue
            value: str | None = letters or None
            if value is None and option.argument is Argument.REQUIRED:
                if not words:
                    raise self._error(f"option requires an argument -- '{letter}'")
                value = words.pop(0)
            self.given.append((option.dest, value))
            return

    def _lacked(self, option: str) -> UsageError:
        return self._error(f"Slurm option '{option}' is not supported by FLURM's {self.program}")

    def _error(self, text: str) -> UsageError:
        return UsageError(f'{self.program}: {text}\nTry "{self.program} --help" for more information')
