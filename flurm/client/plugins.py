"""Loading of SPANK plugins in srun (local context), sbatch and salloc (allocator context).

Plugins add options, so they are loaded into the command's process before it parses its arguments. `active_hooks()`
returns them for the rest of the command. If plugstack.conf lists none, it returns `NO_PLUGINS` and no other SPANK code
is imported. See docs/administration/spank.md.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from flurm.client.spank_hooks import NO_PLUGINS, SpankHooks

if TYPE_CHECKING:
    from flurm.config.records import Config

__all__ = ["COMMANDS", "NO_PLUGINS", "active_hooks", "loaded"]

COMMANDS = ("salloc", "sbatch", "srun")

_active: list[SpankHooks] = []


def active_hooks() -> SpankHooks:
    """Return the SPANK hooks of the running command."""
    return _active[0] if _active else NO_PLUGINS


@contextlib.contextmanager
def loaded(command: str, config: Config | None) -> Iterator[None]:
    """Keep the site's SPANK plugins loaded for the duration of the block. Raises CommandError."""
    if config is None or _active:
        yield
        return
    from flurm.config.plugstack import plugstack_file

    if plugstack_file(config):
        from flurm.client.spank import load_plugins

        _active.append(load_plugins(command, config))
    try:
        yield
    finally:
        if _active:
            _active.pop().finish()
