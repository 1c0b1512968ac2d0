"""`--json`, `--yaml` without a version: jobs and nodes as 22.05's squeue and sinfo lay them out (v0.0.38).

The keys are those of `flurm.rest.tables`, as of every other document (`flurm.client.documents`).
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from flurm.rest.scene import Scene
from flurm.rest.shapes import Shape
from flurm.rest.tables import v38
from flurm.rest.tables.nodes import members
from protocol.messages import JobInfo, NodeInfo, PartitionInfo

__all__ = ["jobs_document", "nodes_document", "print_document"]

_RELEASE = {"version": {"major": 22, "micro": 8, "minor": 5}, "release": "22.05.8"}


def print_document(document: Mapping[str, Any], *, as_yaml: bool = False) -> None:
    """Print a document; JSON the way Slurm lays it out: slashes escaped, empty lists over two lines."""
    if as_yaml:
        from flurm.rest import answers

        print(b"".join(answers.as_yaml(document.items())).decode(), end="")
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
    """With `?` for bytes that are no UTF-8, as in the other documents: no parser would take one that has them."""
    return json.dumps(text, ensure_ascii=False).encode(errors="replace").decode().replace("/", "\\/")


def _document(name: str, shape: Shape, records: Iterable[Any]) -> dict[str, Any]:
    """A key whose object is empty is left out."""
    scene, plugin = Scene(v38.VERSION, lambda *_: []), {"type": "openapi/v0.0.38", "name": "Slurm OpenAPI v0.0.38"}
    written = [{key: value for key, value in shape.write(each, scene).items() if value != {}} for each in records]
    return {"meta": {"plugin": plugin, "Slurm": _RELEASE}, "errors": [], name: written}


def jobs_document(found: Sequence[JobInfo]) -> dict[str, Any]:
    """The document of squeue."""
    return _document("jobs", v38.JOB, found)


def nodes_document(nodes: Sequence[NodeInfo], parts: Sequence[PartitionInfo]) -> dict[str, Any]:
    """The document of sinfo."""
    return _document("nodes", v38.NODE, members(nodes, parts))
