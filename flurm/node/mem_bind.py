"""srun's `--mem-bind`: from which NUMA nodes a task has its memory. The task binds itself, once it is on its CPUs.

Standard library only.
"""

from __future__ import annotations

import ctypes
import os
from pathlib import Path
from typing import Any

from flurm.portable.machine import usable_cpus

__all__ = ["bind_memory", "numa_mask"]

_SET_MEMPOLICY = {"x86_64": 238, "ppc64le": 261, "s390x": 270}
_SET_MEMPOLICY_ELSEWHERE = 237
_PREFERRED, _BIND = 1, 2
_MOST_NODES = 1024


def numa_mask(kind: str, listed: str, local: int, of_cpus: dict[int, int], own_cpus: set[int]) -> int:
    """The NUMA nodes of the task at this place on its node; `of_cpus` says where each CPU is. Raises ValueError."""
    everywhere = sorted(set(of_cpus.values()))
    if kind in ("MAP", "MASK"):
        words = listed.split(",")
        word = words[local % len(words)]
        return int(word, 16) if kind == "MASK" else 1 << min(int(word, 16 if "x" in word else 10), _MOST_NODES)
    if kind == "RANK":
        return 1 << everywhere[local % len(everywhere)]
    return sum({1 << node for cpu, node in of_cpus.items() if kind == "NONE" or cpu in own_cpus})


def bind_memory(wish: dict[str, Any], node: str, task_id: int, local: int) -> str:
    """Binds this process; what the task says of it. Raises ValueError where the node has no such memory."""
    links = Path("/sys/devices/system/node").glob("node[0-9]*/cpu[0-9]*")
    of_cpus = {int(link.name[3:]): int(link.parent.name[4:]) for link in links}
    own = usable_cpus()
    mask = numa_mask(wish["kind"], wish["listed"], local, of_cpus or dict.fromkeys(own, 0), own)
    binds = wish["kind"] != "NONE"
    if binds and not (_set_policy(mask, wish["prefers"]) if of_cpus else mask == 1):  # a kernel without NUMA has one
        raise ValueError(f"{node} has no memory at NUMA mask {mask:#x}, which --mem-bind selects")
    how = f"{' PREFER ' if wish['prefers'] else '='}{wish['kind']}"
    return f"mem-bind{how} - {node}, task {task_id:2} {local:2} [{os.getpid()}]: mask {mask:#x}{' set' * binds}"


def _set_policy(mask: int, prefers: bool) -> bool:
    if not 0 < mask < 1 << _MOST_NODES:
        return False
    words = (ctypes.c_uint64 * (_MOST_NODES // 64))(*(mask >> at & (1 << 64) - 1 for at in range(0, _MOST_NODES, 64)))
    number = ctypes.c_long(_SET_MEMPOLICY.get(os.uname().machine, _SET_MEMPOLICY_ELSEWHERE))
    return not ctypes.CDLL(None).syscall(
        number, _PREFERRED if prefers else _BIND, words, ctypes.c_ulong(_MOST_NODES + 1)
    )
