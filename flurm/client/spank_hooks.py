"""The SPANK hooks that srun, sbatch and salloc call, with no-op defaults (see `plugins`)."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from flurm.client.options import Option, ParsedOptions

if TYPE_CHECKING:
    from protocol import messages as wire


class SpankHooks:
    """No-op hooks for a site without SPANK plugins. `flurm.client.spank` overrides them."""

    options: tuple[Option, ...] = ()
    """The options that plugins add to the command's parser."""

    def help_lines(self) -> list[str]:
        """Return the `--help` lines for the plugins' options."""
        return []

    def options_by_plugin(self, given: Mapping[str, str | None]) -> dict[str, dict[str, str]]:
        """Return the values of the plugins' options in `given`, by plugin and option name."""
        return {}

    def apply_options(self, given: ParsedOptions) -> None:
        """Pass the plugins their options from the parsed command line. Raises CommandError."""

    def add_to_job(self, job: wire.JobDescription) -> None:
        """Add the plugin options and environment that must reach the job's nodes."""

    def before_launch(self, request: wire.LaunchTasks, argv: Sequence[str]) -> dict[str, str | None]:
        """Run the pre-launch hook and add the plugins' options and environment to the launch request.

        Returns the variables that the plugins changed, with None for removed ones. Raises CommandError.
        """
        return {}

    def finish(self) -> None:
        """Run the plugins' exit hooks when the command ends."""


NO_PLUGINS = SpankHooks()
