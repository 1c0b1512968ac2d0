"""A command's own messages on stderr, as distinct from the output of its tasks."""

import contextlib
import os
from collections.abc import Mapping
from typing import NamedTuple

from flurm.client import caller
from flurm.client.errors import CommandError
from flurm.util.terminal_text import sanitize_text


class CommandLog(NamedTuple):
    """A writer of stderr messages that prefixes the command's name and honours --quiet and --verbose."""

    name: str
    is_quiet: bool = False
    is_verbose: bool = False

    def info(self, text: str | None) -> None:
        """Print a status message unless --quiet is set. None prints nothing."""
        if not self.is_quiet:
            self._write(text, "")

    def verbose(self, text: str) -> None:
        """Print a message only if --verbose is set."""
        self.info(text if self.is_verbose else None)

    def dump_options(self, options: Mapping[str, str | None]) -> None:
        """Print the effective options from all sources if --verbose is set."""
        rule = f"{'-' * 20} {'-' * 20}"
        lines = (f"{name.replace('_', '-'):20}: {value or 'set'}" for name, value in sorted(options.items()))
        self.verbose("\n".join(["defined options", rule, *lines, rule, "end of defined options"]))

    def error(self, text: str | None) -> None:
        """Print an error message. None prints nothing."""
        self._write(text, "error: ")

    def make_error(self, text: str, status: int = 1) -> CommandError:
        """Return a CommandError with this message for the caller to raise."""
        return CommandError(f"{self.name}: error: {text}", status)

    def _write(self, text: str | None, level_prefix: str) -> None:
        """Write each line to stderr after the command's name and `level_prefix`, ignoring I/O errors.

        Control characters are escaped.
        """
        end = "\r\n" if caller.is_terminal(2) else "\n"  # The terminal may be in raw mode.
        with contextlib.suppress(OSError):
            for line in (text or "").splitlines():
                caller.write(2, os.fsencode(f"{self.name}: {level_prefix}{sanitize_text(line)}{end}"))
