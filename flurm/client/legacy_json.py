"""Unversioned `--json` and `--yaml` output of squeue and sinfo, in Slurm 22.05's format (v0.0.38).

The keys come from `flurm.rest.tables`, as they do for versioned output (`structured_output`).
"""

import json
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from flurm.rest.codecs import ValueCodec
from flurm.rest.record_codec import RecordCodec, Row
from flurm.rest.request_context import RequestContext
from flurm.rest.tables import v38
from flurm.rest.tables.nodes import attach_partitions
from flurm.util.batches import batched
from protocol.messages.job_info import JobInfo
from protocol.messages.nodes import NodeInfo
from protocol.messages.partitions import PartitionInfo

_RELEASE = {"version": {"major": 22, "micro": 8, "minor": 5}, "release": "22.05.8"}
_PLUGIN = {"type": "openapi/v0.0.38", "name": "Slurm OpenAPI v0.0.38"}
_HEAD = {"meta": {"plugin": _PLUGIN, "Slurm": _RELEASE}, "errors": []}
_BATCH_SIZE = 16
_encode_json = json.JSONEncoder(ensure_ascii=False).encode


def print_jobs(jobs: Iterable[JobInfo], *, as_yaml: bool = False) -> None:
    """Print the document of `squeue --json`, a few jobs at a time."""
    _print_document("jobs", v38.JOB, jobs, as_yaml=as_yaml)


def print_nodes(nodes: Sequence[NodeInfo], partitions: Sequence[PartitionInfo], *, as_yaml: bool = False) -> None:
    """Print the document of `sinfo --json`."""
    _print_document("nodes", v38.NODE, attach_partitions(nodes, partitions), as_yaml=as_yaml)


def _print_document(name: str, shape: RecordCodec, records: Iterable[Any], *, as_yaml: bool) -> None:
    """Print records under `name` with the v0.0.38 metadata, omitting keys with empty objects."""
    context = RequestContext(v38.VERSION, lambda *_: [])
    sys.stdout.writelines((_stream_yaml if as_yaml else _stream_json)(name, shape, records, context))


def _stream_yaml(name: str, shape: RecordCodec, records: Iterable[Any], context: RequestContext) -> Iterator[str]:
    from flurm.rest import responses

    converted = map(shape.listing_writer(context), records)
    objects = ({key: value for key, value in item.items() if value != {}} for item in converted)
    return map(bytes.decode, responses.stream_yaml([*_HEAD.items(), (name, batched(objects, _BATCH_SIZE))]))


def _stream_json(name: str, shape: RecordCodec, records: Iterable[Any], context: RequestContext) -> Iterator[str]:
    """Yield Slurm-style JSON, which has escaped slashes and two-line empty lists."""
    # A listing writer converts only what differs from the previous record, so it also formats each line only then.
    write_lines = RecordCodec(name, *map(_as_line, shape.rows)).listing_writer(context)
    objects = ("\n    {" + "".join(write_lines(record).values())[1:] + "\n    }" for record in records)
    yield _format_json(_HEAD, 0).removesuffix("\n}") + f',\n  "{name}": ['
    for index, batch in enumerate(batched(objects, _BATCH_SIZE)):
        comma = "," if index else ""
        yield comma + ",".join(batch)
    yield "\n  ]\n}"


def _as_line(row: Row) -> Row:
    """Return a row that writes a comma and the key's whole line, or nothing for an empty object."""
    start, convert = f',\n      "{row.key}": ', row.codec.write

    def write(value: Any, context: RequestContext) -> str:
        return "" if (data := convert(value, context)) == {} else start + _format_json(data, 3)

    return row._replace(codec=ValueCodec({}, write))


def _format_json(value: Any, depth: int) -> str:
    """Format a value as JSON in Slurm 22.05's layout, indented for nesting level `depth`."""
    if type(value) is int:
        return str(value)
    if isinstance(value, str):
        return _quote_string(value)
    inner, outer = "  " * (depth + 1), "  " * depth
    if isinstance(value, dict):
        items = [f"{inner}{_quote_string(str(key))}: {_format_json(item, depth + 1)}" for key, item in value.items()]
        return "\n".join(["{", ",\n".join(items), outer + "}"]) if items else "{\n" + outer + "}"
    if isinstance(value, list):
        items = [inner + _format_json(item, depth + 1) for item in value]
        return "\n".join(["[", ",\n".join(items), outer + "]"]) if items else "[\n" + outer + "]"
    return json.dumps(value)


def _quote_string(text: str) -> str:
    """Encode a JSON string, replacing invalid UTF-8 with `?` because parsers would reject it."""
    return _encode_json(text if text.isascii() else text.encode(errors="replace").decode()).replace("/", "\\/")
