"""A partition as a request has it: the keys of an answer, of which those that are given are set."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from flurm.rest.kinds import LIMIT64, TEXT
from flurm.rest.scene import Scene
from flurm.rest.shapes import Row, Shape, Words, unheeded, words
from flurm.rest.tables.nodes import PARTITION
from protocol.constants import INFINITE64, MEM_PER_CPU, NO_VAL64, SHARED_FORCE, PartitionFlag
from protocol.messages import PartitionUpdate

__all__ = ["PARTITION_CHANGE"]

_SHARED_BY = 4
"""Jobs that share a core where no number is given."""
_SWITCHES = "DEFAULT HIDDEN NO_ROOT ROOT_ONLY REQ_RESV LLN PDOI"
_FLAGS = Words(*words(PartitionFlag, " ".join(f"{each} {each}_CLEAR:{each}_CLR" for each in _SWITCHES.split())))
_EXCLUSIVE = {
    "NO": PartitionFlag.EXC_USER_CLR | PartitionFlag.EXC_TOPO_CLR,
    "NODE": PartitionFlag.EXC_USER_CLR | PartitionFlag.EXC_TOPO_CLR,
    "USER": PartitionFlag.EXCLUSIVE_USER | PartitionFlag.EXC_TOPO_CLR,
    "TOPO": PartitionFlag.EXCLUSIVE_TOPO | PartitionFlag.EXC_USER_CLR,
}


def _put_flags(change: PartitionUpdate, flags: int) -> None:
    change.flags |= int(flags)


def _put_exclusive(change: PartitionUpdate, word: str) -> None:
    """After `oversubscribe`, which is NO for whole nodes too."""
    if word.upper() not in _EXCLUSIVE:
        raise ValueError(f"expected one of {', '.join(_EXCLUSIVE)}")
    _put_flags(change, _EXCLUSIVE[word.upper()])
    if word.upper() == "NODE":
        change.max_share = 0


def _sharing(given: Any, scene: Scene) -> int:
    if not (found := re.fullmatch(r"NO|(YES|FORCE)(?::([1-9][0-9]{0,3}))?", TEXT.read(given, scene).upper())):
        raise ValueError("expected NO, YES[:COUNT] or FORCE[:COUNT]")
    return int(found[2] or _SHARED_BY) | SHARED_FORCE * (found[1] == "FORCE") if found[1] else 1


def _memory(key: str, field: str, flag: int) -> Row:
    def put(change: PartitionUpdate, mib: int) -> None:
        if mib != NO_VAL64:
            setattr(change, field, 0 if mib == INFINITE64 else mib | flag)

    return Row(key, LIMIT64, put=put)


_OWN = (
    Row("defaults.job", TEXT, "job_defaults_str"),
    _memory("defaults.partition_memory_per_node", "def_mem_per_cpu", 0),
    _memory("defaults.partition_memory_per_cpu", "def_mem_per_cpu", MEM_PER_CPU),
    _memory("maximums.partition_memory_per_node", "max_mem_per_cpu", 0),
    _memory("maximums.partition_memory_per_cpu", "max_mem_per_cpu", MEM_PER_CPU),
    Row("flags", _FLAGS, put=_put_flags),
    Row("partition.oversubscribe", TEXT._replace(read=_sharing), "max_share"),
    Row("partition.exclusive", TEXT, put=_put_exclusive),
)


_UNHEEDED = {
    **dict.fromkeys(
        ("select_type", "timeouts.resume", "timeouts.suspend", "suspend_time"),
        "the field cannot be changed through the API",
    ),
    **dict.fromkeys(
        ("maximums.shares", "maximums.oversubscribe.jobs", "maximums.oversubscribe.flags"),
        "use partition.oversubscribe",
    ),
    "defaults.memory_per_cpu": "use defaults.partition_memory_per_cpu",
    "maximums.memory_per_cpu": "use maximums.partition_memory_per_cpu",
    "node_sets": "use nodes.configured",
}


def _as_asked(row: Row) -> Row:
    """What only a controller can say, such as the count of nodes, is passed over."""
    if row.key in _UNHEEDED:
        return unheeded(row, _UNHEEDED[row.key])
    passed_over: Callable[[Any], None] = lambda change: None  # noqa: E731
    return row if (row.source or row.key) in PartitionUpdate.__struct_fields__ else row._replace(source=passed_over)


PARTITION_CHANGE = Shape(
    "partition_change",
    *(_as_asked(row) for row in PARTITION.rows if row.key not in {each.key for each in _OWN}),
    *_OWN,
    make=PartitionUpdate,
)
