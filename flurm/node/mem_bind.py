"""Binding of a task's memory to NUMA nodes (`--mem-bind`).

The task binds itself after its CPU affinity is set.
"""

import ctypes
import os
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.portable.machine import usable_cpus

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import MemBindSection

__all__ = ["bind_memory", "numa_mask"]

_SET_MEMPOLICY = {"x86_64": 238, "ppc64le": 261, "s390x": 270}
_SET_MEMPOLICY_DEFAULT = 237
_PREFERRED, _BIND = 1, 2
_MAX_NUMA_NODES = 1024


def numa_mask(kind: str, bind_list: str, local_id: int, numa_by_cpu: dict[int, int], task_cpus: set[int]) -> int:
    """Return the mask of NUMA nodes that --mem-bind selects for a task. Raises ValueError."""
    numa_nodes = sorted(set(numa_by_cpu.values()))
    if kind in ("MAP", "MASK"):
        tokens = bind_list.split(",")
        token = tokens[local_id % len(tokens)]
        return int(token, 16) if kind == "MASK" else 1 << min(int(token, 16 if "x" in token else 10), _MAX_NUMA_NODES)
    if kind == "RANK":
        return 1 << numa_nodes[local_id % len(numa_nodes)]
    return sum({1 << node for cpu, node in numa_by_cpu.items() if kind == "NONE" or cpu in task_cpus})


def bind_memory(request: MemBindSection, node: str, task_id: int, local_id: int) -> str:
    """Bind this process's memory and return the `--mem-bind=verbose` line.

    Raises ValueError if the selected NUMA nodes have no memory.
    """
    links = Path("/sys/devices/system/node").glob("node[0-9]*/cpu[0-9]*")
    numa_by_cpu = {int(link.name[3:]): int(link.parent.name[4:]) for link in links}
    task_cpus = usable_cpus()
    mask = numa_mask(
        request["kind"], request["listed"], local_id, numa_by_cpu or dict.fromkeys(task_cpus, 0), task_cpus
    )
    binds = request["kind"] != "NONE"
    # A kernel without NUMA has only node 0.
    if binds and not (_set_policy(mask, request["prefers"]) if numa_by_cpu else mask == 1):
        raise ValueError(f"{node} has no memory at NUMA mask {mask:#x}, which --mem-bind selects")
    mode = f"{' PREFER ' if request['prefers'] else '='}{request['kind']}"
    suffix = " set" if binds else ""
    return f"mem-bind{mode} - {node}, task {task_id:2} {local_id:2} [{os.getpid()}]: mask {mask:#x}{suffix}"


def _set_policy(mask: int, prefers: bool) -> bool:
    """Bind this process's memory to the NUMA nodes in `mask`, or only prefer them with `prefers`.

    Return whether set_mempolicy(2) succeeded.
    """
    if not 0 < mask < 1 << _MAX_NUMA_NODES:
        return False
    words = (ctypes.c_uint64 * (_MAX_NUMA_NODES // 64))(
        *(mask >> shift & (1 << 64) - 1 for shift in range(0, _MAX_NUMA_NODES, 64))
    )
    number = ctypes.c_long(_SET_MEMPOLICY.get(os.uname().machine, _SET_MEMPOLICY_DEFAULT))
    return not ctypes.CDLL(None).syscall(
        number, _PREFERRED if prefers else _BIND, words, ctypes.c_ulong(_MAX_NUMA_NODES + 1)
    )
