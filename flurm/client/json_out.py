"""`--json`, `--yaml` without a version: jobs and nodes as 22.05's squeue and sinfo print them (v0.0.38).

Every other document is one of REST's (`flurm.client.documents`).
"""

from __future__ import annotations

import json
import pwd
from collections.abc import Mapping, Sequence
from typing import Any

from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.writing import json_known, known_name
from flurm.client.scontrol.show_cluster import partitions_of
from flurm.client.states import node_base_word, node_flag_words
from flurm.client.texts import user_name
from protocol.constants import NO_VAL
from protocol.messages import JobInfo, NodeInfo, PartitionInfo

__all__ = ["jobs_document", "nodes_document", "print_document"]

_RELEASE = {"version": {"major": 22, "micro": 8, "minor": 5}, "release": "22.05.8"}


def print_document(document: Mapping[str, Any], *, as_yaml: bool = False) -> None:
    """Print a document the way Slurm lays JSON out: slashes escaped, empty lists over two lines.

    JSON is YAML as well, but for escaped slashes, which not every reader of YAML knows.
    """
    if as_yaml:
        print(json.dumps(document, indent=2, ensure_ascii=False))
    else:
        print(_laid_out(document, 0), end="")


def _laid_out(value: Any, depth: int) -> str:
    inner, outer = "  " * (depth + 1), "  " * depth
    if isinstance(value, Mapping):
        items = [f"{inner}{_quoted(str(key))}: {_laid_out(each, depth + 1)}" for key, each in value.items()]
        return "\n".join(["{", ",\n".join(items), outer + "}"]) if items else "{\n" + outer + "}"
    if isinstance(value, list):
        items = [inner + _laid_out(each, depth + 1) for each in value]
        return "\n".join(["[", ",\n".join(items), outer + "]"]) if items else "[\n" + outer + "]"
    return _quoted(value) if isinstance(value, str) else json.dumps(value)


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False).replace("/", "\\/")


def _document(name: str, records: list[dict[str, Any]]) -> dict[str, Any]:
    plugin = {"type": "openapi/v0.0.38", "name": "Slurm OpenAPI v0.0.38"}
    return {"meta": {"plugin": plugin, "Slurm": _RELEASE}, "errors": [], name: records}


def jobs_document(found: Sequence[JobInfo]) -> dict[str, Any]:
    """The document of squeue."""
    return _document("jobs", [_job(job) for job in found])


def nodes_document(nodes: Sequence[NodeInfo], parts: Sequence[PartitionInfo]) -> dict[str, Any]:
    """The document of sinfo."""
    member = partitions_of(parts)
    return _document("nodes", [_node(node, member.get(node.name or "", [])) for node in nodes])


def _text(value: str | None) -> str:
    return value or ""


_JOB_KEYS = [
    (key.name or field.info, key.write, field.value)
    for key, field in sorted(((row.json, row) for row in JOB_FIELDS if row.json), key=lambda each: each[0].place)
]


def _job(job: JobInfo) -> dict[str, Any]:
    document = {name: write(value(job)) for name, write, value in _JOB_KEYS}
    return {name: value for name, value in document.items() if value != {}}


def _node(node: NodeInfo, partitions: Sequence[str]) -> dict[str, Any]:
    alloc = node.select_nodeinfo
    return {
        "architecture": _text(node.arch),
        "burstbuffer_network_address": _text(node.bcast_address),
        "boards": node.boards,
        "boot_time": node.boot_time,
        "comment": _text(node.comment),
        "cores": node.cores,
        "cpu_binding": node.cpu_bind,
        "cpu_load": json_known(node.cpu_load),
        "extra": _text(node.extra),
        "free_memory": json_known(node.free_mem),
        "cpus": node.cpus,
        "last_busy": node.last_busy,
        "features": _text(node.features),
        "active_features": _text(node.features_act),
        "gres": _text(node.gres),
        "gres_drained": node.gres_drain or "N/A",
        "gres_used": _text(node.gres_used),
        "mcs_label": _text(node.mcs_label),
        "name": _text(node.name),
        "next_state_after_reboot": "invalid",
        "address": _text(node.node_addr),
        "hostname": _text(node.node_hostname),
        "state": node_base_word(node.node_state).lower(),
        "state_flags": node_flag_words(node.node_state),
        "next_state_after_reboot_flags": [],
        "operating_system": _text(node.os),
        "owner": None if node.owner == NO_VAL else user_name(node.owner),
        "partitions": list(partitions),
        "port": node.port,
        "real_memory": node.real_memory,
        "reason": _text(node.reason),
        "reason_changed_at": node.reason_time,
        "reason_set_by_user": known_name(pwd.getpwuid, node.reason_uid) if node.reason_time else None,
        "slurmd_start_time": node.slurmd_start_time,
        "sockets": node.sockets,
        "threads": node.threads,
        "temporary_disk": node.tmp_disk,
        "weight": node.weight,
        "tres": _text(node.tres_fmt_str),
        "slurmd_version": _text(node.version),
        "alloc_memory": alloc.alloc_memory,
        "alloc_cpus": alloc.alloc_cpus,
        "idle_cpus": max(node.cpus - alloc.alloc_cpus, 0),
        "tres_used": _text(alloc.tres_alloc_fmt_str) or None,
        "tres_weighted": alloc.tres_alloc_weighted,
    }
