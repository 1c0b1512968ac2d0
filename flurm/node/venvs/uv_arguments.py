"""Splitting a command line of uv into its options and operands, as uv's own help describes them."""

import re
import subprocess
from functools import cache
from typing import NamedTuple

from flurm.util.uv_projects import TIMEOUT_S


class OptionHelp(NamedTuple):
    """An option as uv's help describes it."""

    name: str
    takes_value: bool = False
    section: str = ""


class GivenOption(NamedTuple):
    """An option on a command line, under its long name."""

    name: str
    value: str
    section: str
    position: int


class Call(NamedTuple):
    """A command line of uv. What follows the command of `uv run` counts as operands."""

    words: list[str]
    subcommand: str
    position: int
    """The index of the subcommand in `words`."""
    options: list[GivenOption]
    operands: list[str]

    def has(self, *names: str) -> bool:
        """Return whether one of these options is given."""
        return any(option.name in names for option in self.options)

    def value(self, name: str) -> str | None:
        """Return the last value of an option."""
        return next((option.value for option in reversed(self.options) if option.name == name), None)

    def edited(self, added: list[str], removed: tuple[str, ...] = ()) -> list[str]:
        """Return the words with more options after the subcommand, and without some flags."""
        dropped = {option.position for option in self.options if option.name in removed}
        rest = (word for index, word in enumerate(self.words) if index > self.position and index not in dropped)
        return [*self.words[: self.position + 1], *added, *rest]


def parse_call(uv: str, words: list[str]) -> Call:
    """Parse the arguments of the program `uv`. Raises OSError or TimeoutExpired."""
    subcommand, position, options, operands = "", 0, list[GivenOption](), list[str]()
    remaining = enumerate(words)
    for index, word in remaining:
        if word == "--":
            operands += words[index + 1 :]
            break
        if word.startswith("-") and word != "-":
            # The help of every subcommand lists the global options.
            for option, value in _split_word(word, _read_help(uv, subcommand or "run")):
                is_detached = option.takes_value and value is None
                text = next(remaining, (0, ""))[1] if is_detached else value or ""
                options.append(GivenOption(option.name, text, option.section, index))
        elif not subcommand:
            subcommand, position = word, index
        elif subcommand == "run":
            operands += words[index:]
            break
        else:
            operands.append(word)
    return Call(words, subcommand, position, options, operands)


def _split_word(word: str, known: dict[str, OptionHelp]) -> list[tuple[OptionHelp, str | None]]:
    """Return the options in a word such as --extra=gpu or -qp3.12, with the value that is attached."""
    if word.startswith("--"):
        name, equals, value = word.partition("=")
        return [(known.get(name, OptionHelp(name)), value if equals else None)]
    options: list[tuple[OptionHelp, str | None]] = []
    for index, letter in enumerate(word[1:], start=2):
        if (option := known.get(f"-{letter}", OptionHelp(f"-{letter}"))).takes_value:
            return [*options, (option, word[index:].removeprefix("=") or None)]
        options.append((option, None))
    return options


@cache
def _read_help(uv: str, subcommand: str) -> dict[str, OptionHelp]:
    text = subprocess.run(
        [uv, subcommand, "--help"],
        env={},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=TIMEOUT_S,
        check=False,
    ).stdout.decode(errors="replace")
    options, section = dict[str, OptionHelp](), ""
    for line in text.splitlines():
        if re.fullmatch(r"\w.*:", line):
            section = line.removesuffix(":")
        elif match := re.match(r"  (?:(-\w), |    )(--[\w-]+)( <)?", line):
            options |= dict.fromkeys(filter(None, match.group(1, 2)), OptionHelp(match[2], bool(match[3]), section))
    return options
