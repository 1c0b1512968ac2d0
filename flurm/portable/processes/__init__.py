"""This host's process table. `linux` reads /proc, and `psutil_backend` offers the same functions elsewhere.

The import rules of `flurm.portable` apply here too.
"""

from flurm.portable import IS_LINUX
from flurm.portable.processes.records import ProcessInfo, ProcessUsage

if IS_LINUX:
    from flurm.portable.processes import linux as _system
else:
    from flurm.portable.processes import psutil_backend as _system  # type: ignore[no-redef]

__all__ = [
    "MAX_RSS_BYTES",
    "ProcessInfo",
    "ProcessUsage",
    "anon_rss_of",
    "children_of",
    "get_io_bytes",
    "get_process_info",
    "get_process_usage",
    "has_open",
    "has_socket",
    "has_variable",
    "list_pids",
    "name_of",
    "orphans_of",
    "pss_of",
    "reap",
    "send_signal",
    "user_of",
]  # fmt: skip

MAX_RSS_BYTES = 1024 if IS_LINUX else 1
"""The unit of `ru_maxrss`."""

children_of = _system.children_of
get_process_info = _system.get_process_info
has_open = _system.has_open
has_socket = _system.has_socket
has_variable = _system.has_variable
get_io_bytes = _system.get_io_bytes
name_of = _system.name_of
list_pids = _system.list_pids
orphans_of = _system.orphans_of
anon_rss_of = _system.anon_rss_of
pss_of = _system.pss_of
reap = _system.reap
send_signal = _system.send_signal
get_process_usage = _system.get_process_usage
user_of = _system.user_of
