"""What a command says of itself, between the output of its tasks."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from typing import NamedTuple

from flurm.client.errors import CommandError
from flurm.console.visible import visible
from flurm.streams import write_all

__all__ = ["Voice"]


class Voice(NamedTuple):
    """The program's name, and whether it is to say errors alone, or more than usual."""

    name: str
    is_quiet: bool = False
    is_verbose: bool = False

    def tell(self, text: str | None) -> None:
        """Say what goes on."""
        if not self.is_quiet:
            self._say(text, "")

    def tell_more(self, text: str) -> None:
        """Say it to who has asked for details."""
        self.tell(text if self.is_verbose else None)

    def tell_options(self, options: Mapping[str, str | None]) -> None:
        """The same of the options that are in force, wherever they have come from."""
        rule = f"{'-' * 20} {'-' * 20}"
        lines = (f"{name.replace('_', '-'):20}: {value or 'set'}" for name, value in sorted(options.items()))
        self.tell_more("\n".join(["defined options", rule, *lines, rule, "end of defined options"]))

    def complain(self, text: str | None) -> None:
        """Say what has gone wrong."""
        self._say(text, "error: ")

    def failure(self, text: str, status: int = 1) -> CommandError:
        """What ends the command with a complaint."""
        return CommandError(f"{self.name}: error: {text}", status)

    def _say(self, text: str | None, kind: str) -> None:
        end = "\r\n" if os.isatty(2) else "\n"  # a terminal may be raw
        with contextlib.suppress(OSError):
            for line in (text or "").splitlines():
                write_all(2, os.fsencode(f"{self.name}: {kind}{visible(line)}{end}"))
