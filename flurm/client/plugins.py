"""Loading of cli_filter.lua and SPANK plugins in srun (local context), sbatch and salloc (allocator context).

Plugins add options, so they are loaded into the command's process before it parses its arguments. `active_hooks()`
returns them for the rest of the command. If plugstack.conf lists none, it returns `NO_PLUGINS` and no other SPANK code
is imported. See docs/administration/site-scripts.md. `active_filter()` likewise returns the site's cli_filter.lua.
"""

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from flurm.client import caller
from flurm.client.spank_hooks import NO_PLUGINS, SpankHooks

if TYPE_CHECKING:
    from flurm.client.cli_filter.script import CliFilter
    from flurm.config.records import Config

__all__ = ["COMMANDS", "NO_PLUGINS", "active_filter", "active_hooks", "loaded"]

COMMANDS = ("salloc", "sbatch", "srun")

_active: list[SpankHooks] = []
_filters: list[CliFilter] = []


def active_filter() -> CliFilter | None:
    """Return the running command's cli_filter.lua, or None if the site has none."""
    return _filters[0] if _filters else None


def active_hooks() -> SpankHooks:
    """Return the SPANK hooks of the running command."""
    return _active[0] if _active else NO_PLUGINS


@contextlib.contextmanager
def loaded(command: str, config: Config | None) -> Iterator[None]:
    """Keep the site's plugins loaded for the duration of the block. Raises CommandError."""
    if config is None or _active or _filters:
        yield
        return
    from flurm.config.plugstack import plugstack_file

    if command == "srun" and (config.srun_prolog or config.srun_epilog):  # They may use the terminal.
        caller.require_own_process()
    if plugstack_file(config):
        from flurm.client.spank import load_plugins

        _active.append(load_plugins(command, config))
    try:
        if config.cli_filter_plugins:
            from flurm.client.cli_filter.location import cli_filter_script_path

            if path := cli_filter_script_path(config):
                caller.require_own_process()
                from flurm.client.cli_filter.script import CliFilter

                _filters.append(CliFilter(command, path, config, active_hooks()))
        yield
    finally:
        _filters.clear()
        if _active:
            _active.pop().finish()
