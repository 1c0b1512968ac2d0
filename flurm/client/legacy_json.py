"""Unversioned `--json` and `--yaml` output of squeue and sinfo, in Slurm 22.05's format (v0.0.38).

The keys come from `flurm.rest.tables`, as they do for versioned output (`structured_output`).
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from flurm.rest.record_codec import RecordCodec
from flurm.rest.request_context import RequestContext
from flurm.rest.tables import v38
from flurm.rest.tables.nodes import attach_partitions
from protocol.messages.job_info import JobInfo
from protocol.messages.nodes import NodeInfo
from protocol.messages.partitions import PartitionInfo

_RELEASE = {"version": {"major": 22, "micro": 8, "minor": 5}, "release": "22.05.8"}


def print_document(document: Mapping[str, Any], *, as_yaml: bool = False) -> None:
    """Print a document as YAML, or as Slurm-style JSON with escaped slashes and two-line empty lists."""
    if as_yaml:
        from flurm.rest import responses

        print(b"".join(responses.stream_yaml(document.items())).decode(), end="")
    else:
        print(_format_json(document, 0), end="")


def _format_json(value: Any, depth: int) -> str:
    """Format a value as JSON in Slurm 22.05's layout, indented for nesting level `depth`."""
    inner, outer = "  " * (depth + 1), "  " * depth
    if isinstance(value, Mapping):
        items = [f"{inner}{_quote_string(str(key))}: {_format_json(item, depth + 1)}" for key, item in value.items()]
        return "\n".join(["{", ",\n".join(items), outer + "}"]) if items else "{\n" + outer + "}"
    if isinstance(value, list):
        items = [inner + _format_json(item, depth + 1) for item in value]
        return "\n".join(["[", ",\n".join(items), outer + "]"]) if items else "[\n" + outer + "]"
    return _quote_string(value) if isinstance(value, str) else json.dumps(value)


def _quote_string(text: str) -> str:
    """Encode a JSON string, replacing invalid UTF-8 with `?` because parsers would reject it."""
    return json.dumps(text, ensure_ascii=False).encode(errors="replace").decode().replace("/", "\\/")


def _build_document(name: str, shape: RecordCodec, records: Iterable[Any]) -> dict[str, Any]:
    """Serialize records under `name` with the v0.0.38 metadata, omitting keys with empty objects."""
    context, plugin = (
        RequestContext(v38.VERSION, lambda *_: []),
        {"type": "openapi/v0.0.38", "name": "Slurm OpenAPI v0.0.38"},
    )
    objects = [{key: value for key, value in shape.write(record, context).items() if value != {}} for record in records]
    return {"meta": {"plugin": plugin, "Slurm": _RELEASE}, "errors": [], name: objects}


def jobs_document(jobs: Sequence[JobInfo]) -> dict[str, Any]:
    """Build the document for `squeue --json`."""
    return _build_document("jobs", v38.JOB, jobs)


def nodes_document(nodes: Sequence[NodeInfo], partitions: Sequence[PartitionInfo]) -> dict[str, Any]:
    """Build the document for `sinfo --json`."""
    return _build_document("nodes", v38.NODE, attach_partitions(nodes, partitions))
