"""A site's SPANK plugins in srun (local context), sbatch and salloc (allocator context).

See docs/administration/spank.md.

They are loaded into the command's own process before its options are read, as they bring options. `present()` is them
for the rest of the command. Where plugstack.conf names none, that is `NONE`, and nothing else of SPANK is imported.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from flurm.client.no_plugins import NONE, Plugins

if TYPE_CHECKING:
    from flurm.config import Config

__all__ = ["COMMANDS", "NONE", "loaded", "present"]

COMMANDS = ("salloc", "sbatch", "srun")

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
