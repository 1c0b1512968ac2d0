"""A command-line parser compatible with GNU getopt_long, which Slurm uses and scripts rely on.

Long options may be abbreviated to a unique prefix, and short options may be bundled. A required value may be in the
next argument, but an optional value must be attached. Options and operands may be mixed unless the program stops at the
first operand (`sbatch job.sh --not-for-sbatch`). Error messages match getopt's.
"""

import re
from collections.abc import Container, Sequence
from enum import Enum
from typing import NamedTuple

from flurm.client.hints import did_you_mean
from flurm.client.unsupported_options import UNSUPPORTED_OPTIONS, UNSUPPORTED_SHORT_OPTIONS


class Argument(Enum):
    """Whether an option takes no argument, a required one or an optional one."""

    NONE = 0
    REQUIRED = 1
    OPTIONAL = 2


class UsageError(Exception):
    """An invalid command line. The message is printed unchanged."""


class Option(NamedTuple):
    """A command-line option: its result key, short letters, long names, argument and environment variable.

    `env_var` may list several variables, of which the first that is set applies.
    """

    dest: str
    short: str
    longs: tuple[str, ...]
    argument: Argument = Argument.NONE
    env_var: str = ""
    detached_values: tuple[str, ...] = ()
    """Values of an optional argument that are also accepted as the next command-line argument."""
    never_empty: bool = False
    """For job options: reject `--name=` as Slurm does, because the field's parser would treat it as unset."""
    is_recent: bool = False
    """Whether an abbreviation that also fits an older option means that one, as `--res` means --reservation."""


def flag(dest: str, short: str = "", *longs: str, env_var: str = "") -> Option:
    """Define an option without an argument. Its long name defaults to `dest`."""
    return Option(dest, short, longs or (dest.replace("_", "-"),), env_var=env_var)


def with_arg(dest: str, short: str = "", *longs: str, env_var: str = "", never_empty: bool = False) -> Option:
    """Define an option that requires an argument."""
    return Option(dest, short, longs or (dest.replace("_", "-"),), Argument.REQUIRED, env_var, (), never_empty)


def optional_arg(
    dest: str,
    short: str = "",
    *longs: str,
    env_var: str = "",
    detached_values: tuple[str, ...] = (),
    never_empty: bool = False,
) -> Option:
    """Define an option whose argument may be omitted."""
    return Option(
        dest, short, longs or (dest.replace("_", "-"),), Argument.OPTIONAL, env_var, detached_values, never_empty
    )


def recent(option: Option) -> Option:
    """Mark an option as added later, so that it does not make the abbreviations in existing scripts ambiguous."""
    return option._replace(is_recent=True)


JSON_YAML_OPTIONS = (optional_arg("json"), optional_arg("yaml"))
"""The options for `structured_output`. Their argument is a data_parser version."""

ParsedOptions = list[tuple[str, str | None]]


def parse(
    program: str,
    options: Sequence[Option],
    argv: Sequence[str],
    *,
    stop_at_operand: bool = False,
    dash_operands_after: str = "",
) -> tuple[ParsedOptions, list[str]]:
    """Parse `argv` into ordered (dest, argument) pairs and a list of operands. Raises UsageError.

    If the first operand starts with `dash_operands_after`, a later `-word` is an operand rather than bundled short
    options.
    """
    return _Parser(program, options, stop_at_operand, dash_operands_after).run(list(argv))


def is_false_value(value: str) -> bool:
    """Return whether an environment variable's value turns its flag off."""
    return bool(re.fullmatch(r"0+|n|no|f|false|off", value, re.IGNORECASE))


def shows_all(options: Container[str], given: ParsedOptions) -> bool:
    """Return whether `--all` is set, by option or variable, and not overridden by a later `--hide`."""
    last = next((name for name, _ in reversed(given) if name in ("all", "hide")), None)
    return "all" in options and last != "hide"


class _Parser:
    """The state of parsing one command line."""

    def __init__(
        self, program: str, options: Sequence[Option], stop_at_operand: bool, dash_operands_after: str
    ) -> None:
        """Index `options` by short letter and long name to parse one command line of `program`.

        With `stop_at_operand`, the first operand ends option parsing. If the first operand starts with
        `dash_operands_after`, a later `-word` is an operand too.
        """
        self.program, self.stop_at_operand, self.dash_operands_after = program, stop_at_operand, dash_operands_after
        self.shorts = {letter: option for option in options for letter in option.short}
        self.longs = {name: option for option in options for name in option.longs}
        self.parsed: ParsedOptions = []
        self.operands: list[str] = []

    def run(self, args: list[str]) -> tuple[ParsedOptions, list[str]]:
        """Consume `args` and return ordered (dest, argument) pairs and the operands. Raises UsageError."""
        while args:
            arg = args.pop(0)
            if arg == "--":
                self.operands += args
                break
            if arg.startswith("--"):
                self._parse_long(arg[2:], args)
            elif arg.startswith("-") and arg != "-" and not self._is_dash_operand(arg):
                self._parse_short(arg[1:], args)
            else:
                self.operands.append(arg)
                if self.stop_at_operand:
                    self.operands += args
                    break
        return self.parsed, self.operands

    def _is_dash_operand(self, arg: str) -> bool:
        """Return whether `-word` is an operand, because the subcommand takes operands with a dash."""
        first = "".join(self.operands[:1]).lower()
        return bool(self.dash_operands_after) and first.startswith(self.dash_operands_after) and len(arg) > 2

    def _parse_long(self, text: str, args: list[str]) -> None:
        """Record the long option in `text`, given without `--`, popping a separate value from `args`."""
        name, equals, value = text.partition("=")
        option = self.longs.get(name) or self._resolve_abbreviation(name, text)
        full = next(long_name for long_name in option.longs if long_name.startswith(name))
        if equals and option.argument is Argument.NONE:
            if {f"{full}=", f"{full}={value.lower()}"} & {*UNSUPPORTED_OPTIONS.get(self.program, ())}:
                raise self._unsupported_error(f"--{text}")
            raise self._error(f"option '--{full}' doesn't allow an argument")
        if not equals and (option.argument is Argument.REQUIRED or "".join(args[:1]).lower() in option.detached_values):
            if not args:
                raise self._error(f"option '--{full}' requires an argument")
            equals, value = "=", args.pop(0)
        self.parsed.append((option.dest, value if equals else None))

    def _resolve_abbreviation(self, name: str, text: str) -> Option:
        """Return the long option of which `name` is a prefix. `text` includes any `=value`, for errors.

        Raises UsageError if the option is unknown, ambiguous or not supported by FLURM.
        """
        if name in UNSUPPORTED_OPTIONS.get(self.program, ()):
            raise self._unsupported_error(f"--{name}")
        matches = [long_name for long_name in self.longs if long_name.startswith(name)]
        matches = [long_name for long_name in matches if not self.longs[long_name].is_recent] or matches
        if not matches:
            hint = did_you_mean(f"--{name}", (f"--{long_name}" for long_name in self.longs))
            raise self._error(f"unrecognized option '--{text}'{hint}")
        if len({self.longs[long_name].dest for long_name in matches}) > 1:
            possible = "".join(f" '--{long_name}'" for long_name in matches)
            raise self._error(f"option '--{text}' is ambiguous; possibilities:{possible}")
        return self.longs[matches[0]]

    def _parse_short(self, letters: str, args: list[str]) -> None:
        """Record the bundled short options in `letters`, popping a separate value from `args`."""
        while letters:
            letter, letters = letters[0], letters[1:]
            option = self.shorts.get(letter)
            if letter in UNSUPPORTED_SHORT_OPTIONS.get(self.program, ""):
                raise self._unsupported_error(f"-{letter}")
            if option is None:
                raise self._error(f"invalid option -- '{letter}'")
            if option.argument is Argument.NONE:
                self.parsed.append((option.dest, None))
                continue
            value: str | None = letters or None
            if value is None and option.argument is Argument.REQUIRED:
                if not args:
                    raise self._error(f"option requires an argument -- '{letter}'")
                value = args.pop(0)
            self.parsed.append((option.dest, value))
            return

    def _unsupported_error(self, option: str) -> UsageError:
        """Build the error for a valid Slurm option that FLURM's command does not implement."""
        return self._error(f"Slurm option '{option}' is not supported by FLURM's {self.program}")

    def _error(self, text: str) -> UsageError:
        """Build a usage error that starts with the program name and ends by suggesting `--help`."""
        return UsageError(f'{self.program}: {text}\nTry "{self.program} --help" for more information')
