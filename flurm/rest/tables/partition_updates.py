"""The JSON table for creating or updating a partition. It has a response's keys and sets those given."""

import re
from collections.abc import Callable
from typing import Any

from flurm.rest.codecs import LIMIT64, TEXT
from flurm.rest.record_codec import FlagSet, RecordCodec, Row, enum_flags, no_effect
from flurm.rest.request_context import RequestContext
from flurm.rest.tables.nodes import PARTITION
from protocol.constants import INFINITE64, MEM_PER_CPU, NO_VAL64, SHARED_FORCE, PartitionFlag
from protocol.messages import PartitionUpdate

_DEFAULT_MAX_SHARE = 4
"""The number of jobs that may share a core if OverSubscribe has no count."""
_FLAG_NAMES = "DEFAULT HIDDEN NO_ROOT ROOT_ONLY REQ_RESV LLN PDOI"
_FLAGS = FlagSet(
    *enum_flags(PartitionFlag, " ".join(f"{name} {name}_CLEAR:{name}_CLR" for name in _FLAG_NAMES.split()))
)
_EXCLUSIVE = {
    "NO": PartitionFlag.EXC_USER_CLR | PartitionFlag.EXC_TOPO_CLR,
    "NODE": PartitionFlag.EXC_USER_CLR | PartitionFlag.EXC_TOPO_CLR,
    "USER": PartitionFlag.EXCLUSIVE_USER | PartitionFlag.EXC_TOPO_CLR,
    "TOPO": PartitionFlag.EXCLUSIVE_TOPO | PartitionFlag.EXC_USER_CLR,
}


def _add_flags(update: PartitionUpdate, flags: int) -> None:
    """Add partition flag bits to an update, keeping those already set."""
    update.flags |= int(flags)


def _set_exclusive(update: PartitionUpdate, mode: str) -> None:
    """Set the partition's exclusive mode: NO, NODE, USER or TOPO.

    This must run after `oversubscribe` is read, because that is also NO for whole-node partitions.
    """
    if mode.upper() not in _EXCLUSIVE:
        raise ValueError(f"expected one of {', '.join(_EXCLUSIVE)}")
    _add_flags(update, _EXCLUSIVE[mode.upper()])
    if mode.upper() == "NODE":
        update.max_share = 0


def _read_oversubscribe(data: Any, context: RequestContext) -> int:
    """Convert NO, YES[:COUNT] or FORCE[:COUNT] to Slurm's `max_share` encoding."""
    if not (match := re.fullmatch(r"NO|(YES|FORCE)(?::([1-9][0-9]{0,3}))?", TEXT.read(data, context).upper())):
        raise ValueError("expected NO, YES[:COUNT] or FORCE[:COUNT]")
    return int(match[2] or _DEFAULT_MAX_SHARE) | SHARED_FORCE * (match[1] == "FORCE") if match[1] else 1


def _memory_row(key: str, field: str, flag: int) -> Row:
    """Define a JSON key that sets the memory limit `field` of a partition update.

    The value is combined with `flag`, which is MEM_PER_CPU or 0.
    """

    def set_memory(update: PartitionUpdate, mib: int) -> None:
        """Store the memory limit unless it is unset. Unlimited is stored as 0."""
        if mib != NO_VAL64:
            setattr(update, field, 0 if mib == INFINITE64 else mib | flag)

    return Row(key, LIMIT64, put=set_memory)


_REQUEST_ROWS = (
    Row("defaults.job", TEXT, "job_defaults_str"),
    _memory_row("defaults.partition_memory_per_node", "def_mem_per_cpu", 0),
    _memory_row("defaults.partition_memory_per_cpu", "def_mem_per_cpu", MEM_PER_CPU),
    _memory_row("maximums.partition_memory_per_node", "max_mem_per_cpu", 0),
    _memory_row("maximums.partition_memory_per_cpu", "max_mem_per_cpu", MEM_PER_CPU),
    Row("flags", _FLAGS, put=_add_flags),
    Row("partition.oversubscribe", TEXT._replace(read=_read_oversubscribe), "max_share"),
    Row("partition.exclusive", TEXT, put=_set_exclusive),
)


_IGNORED_KEYS = {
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


def _to_request_row(row: Row) -> Row:
    """Adapt a JSON field of the partition response for use in create and update requests.

    Read-only fields, such as the node count, are ignored.
    """
    if row.key in _IGNORED_KEYS:
        return no_effect(row, _IGNORED_KEYS[row.key])
    ignore: Callable[[Any], None] = lambda update: None  # noqa: E731
    return row if (row.source or row.key) in PartitionUpdate.__struct_fields__ else row._replace(source=ignore)


PARTITION_UPDATE = RecordCodec(
    "partition_change",
    *(
        _to_request_row(row)
        for row in PARTITION.rows
        if row.key not in {request_row.key for request_row in _REQUEST_ROWS}
    ),
    *_REQUEST_ROWS,
    factory=PartitionUpdate,
)
