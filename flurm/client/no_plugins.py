"""What srun, sbatch and salloc ask of SPANK plugins (see `plugins`), as it is answered where a site has none."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from flurm.client.options import Given, Option

if TYPE_CHECKING:
    from protocol import messages as wire

__all__ = ["NONE", "Plugins"]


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
