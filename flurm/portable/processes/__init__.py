"""The processes of this machine: `linux` reads /proc, `elsewhere` asks psutil, and both answer the same questions."""

from __future__ import annotations

from flurm.portable import IS_LINUX
from flurm.portable.processes.records import Facts, Use

if IS_LINUX:
    from flurm.portable.processes import linux as _system
else:
    from flurm.portable.processes import elsewhere as _system  # type: ignore[no-redef]

__all__ = [
    "MAX_RSS_BYTES", "Facts", "Use", "children_of", "facts_of", "has_open", "has_socket", "has_variable",
    "moved_by", "name_of", "numbers", "orphans_of", "own_memory_of", "pss_of", "reap", "signal_one",
    "use_of", "user_of",
]  # fmt: skip

MAX_RSS_BYTES = 1024 if IS_LINUX else 1
"""The unit of `ru_maxrss`."""

children_of = _system.children_of
facts_of = _system.facts_of
has_open = _system.has_open
has_socket = _system.has_socket
has_variable = _system.has_variable
moved_by = _system.moved_by
name_of = _system.name_of
numbers = _system.numbers
orphans_of = _system.orphans_of
own_memory_of = _system.own_memory_of
pss_of = _system.pss_of
reap = _system.reap
signal_one = _system.signal_one
use_of = _system.use_of
user_of = _system.user_of
