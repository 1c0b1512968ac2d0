"""The JSON table for a line of sinfo's output, which is a `flurm.client.sinfo.groups.NodeGroup`."""

from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any

from flurm.rest.codecs import LIMIT32, LIMIT64, TEXT, TEXTS, U16, U32, U64, USER, Codec
from flurm.rest.record_codec import ListOf, RecordCodec, Row
from flurm.rest.tables import enums
from flurm.rest.tables.nodes import PARTITION, NodeWithPartitions
from protocol.constants import NO_VAL


def _of_first(name: str, default: object = None) -> Callable[[Any], Any]:
    return lambda group: getattr(group.first, name) if group.first else default


def _of_each(name: str) -> Callable[[Any], list[str]]:
    return lambda group: [*dict.fromkeys(map(attrgetter(name), group.nodes))]


def _pick(values: Callable[[Any], tuple[int, ...]], index: int) -> Callable[[Any], int]:
    return lambda group: values(group)[index]


def _range(key: str, codec: Codec, name: str) -> Iterator[Row]:
    for index, end in enumerate(("minimum", "maximum")):
        yield Row(f"{key}.{end}", codec, _pick(lambda group: group.value_range(attrgetter(name)), index))


def _counts(key: str, counts: Callable[[Any], tuple[int, ...]]) -> Iterator[Row]:
    for index, kind in enumerate(("allocated", "idle", "other", "total")):
        yield Row(f"{key}.{kind}", U32, _pick(counts, index))


def _add_allocated_memory(group: Any) -> int:
    return sum(node.alloc_memory or node.select_nodeinfo.alloc_memory for node in group.nodes)


def _find_reason_uid(group: Any) -> int:
    return int(group.first.reason_uid) if group.first and group.first.reason else NO_VAL


_LINE = RecordCodec(
    "sinfo_data",
    Row("port", U16, _of_first("port", 0)),
    Row("node.state", enums.NODE_STATE, lambda group: NodeWithPartitions(group.first, []).state if group.first else 0),
    *_counts("nodes", lambda group: group.node_counts()),
    Row("nodes.hostnames", TEXTS, _of_each("node_hostname")),
    Row("nodes.addresses", TEXTS, _of_each("node_addr")),
    Row("nodes.nodes", TEXTS, _of_each("name")),
    *_counts("cpus", lambda group: group.cpu_counts()),
    *_range("cpus", U32, "cpus"),
    *_range("cpus.load", U32, "cpu_load"),
    Row("cpus.per_node.max", LIMIT32, lambda group: group.partition.max_cpus_per_node if group.nodes else 0),
    *_range("sockets", U32, "sockets"),
    *_range("cores", U32, "cores"),
    *_range("threads", U32, "threads"),
    *_range("disk", U32, "tmp_disk"),
    *_range("memory", U64, "real_memory"),
    *_range("memory.free", LIMIT64, "free_mem"),
    Row("memory.allocated", U64, _add_allocated_memory),
    *_range("weight", U32, "weight"),
    Row("features.total", TEXT, _of_first("features")),
    Row("features.active", TEXT, _of_first("features_act")),
    Row("gres.total", TEXT, _of_first("gres")),
    Row("gres.used", TEXT, _of_first("gres_used")),
    Row("cluster", TEXT),
    Row("comment", TEXT, _of_first("comment")),
    Row("extra", TEXT, _of_first("extra")),
    Row("reason.description", TEXT, _of_first("reason")),
    Row("reason.time", U64, _of_first("reason_time", 0)),
    Row("reason.user", USER, _find_reason_uid, until=44),
    Row("reservation", TEXT, _of_first("resv_name")),
    Row("reason_set_by_user", USER, _find_reason_uid, since=45),
    Row("resource_spec.cpus", TEXT, _of_first("cpu_spec_list")),
    Row("resource_spec.memory", U64, _of_first("mem_spec_limit", 0)),
    Row("partition", PARTITION),
)
SINFO = (Row("sinfo", ListOf(_LINE)),)
