"""A site's SPANK plugins in srun (local context), sbatch and salloc (allocator context): see docs/spank.md.

They are loaded into the command's own process before its options are read, as they bring options. `present()` is them
for the rest of the command. Where plugstack.conf names none, that is `NONE`, and nothing else of SPANK is imported.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from flurm.client.options import Given, Option

if TYPE_CHECKING:
    from flurm.config import Config
    from protocol import messages as wire

__all__ = ["COMMANDS", "NONE", "Plugins", "loaded", "present"]

COMMANDS = ("salloc", "sbatch", "srun")


class Plugins:
    """None at all; `flurm.client.spank` has some."""

    options: tuple[Option, ...] = ()
    """Theirs, for the command's parser."""

    def help_lines(self) -> list[str]:
        """What --help says of those."""
        return []

    def settle(self, given: Given) -> None:
        """Tells them which were given, among all the command's. Raises CommandError."""

    def put_into(self, job: wire.JobDescription) -> None:
        """Adds to a job what has to reach its nodes."""

    def before_launch(self, request: wire.LaunchTasks, argv: Sequence[str]) -> dict[str, str | None]:
        """The same of a step, which they hear of first; what they have done to the environment. Raises CommandError."""
        return {}

    def finish(self) -> None:
        """The command is over."""


NONE = Plugins()
_present: list[Plugins] = []


def present() -> Plugins:
    """Those of the command that runs."""
    return _present[0] if _present else NONE


@contextlib.contextmanager
def loaded(command: str, config: Config | None) -> Iterator[None]:
    """Has them for the time of a command. Raises CommandError."""
    if config is None or _present:
        yield
        return
    from flurm.config.plugstack import plugstack_file

    if plugstack_file(config):
        from flurm.client.spank import plugins_of

        _present.append(plugins_of(command, config))
    try:
        yield
    finally:
        if _present:
            _present.pop().finish()
