"""Builds REST responses (records, metadata, errors and warnings) and streams them as JSON or YAML."""

import json
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgspec

from flurm.config.accounting import accounting_backend
from flurm.rest import versions
from flurm.rest.calls import OMITTED, ApiCall, Result
from flurm.rest.codecs import GROUP, TEXT, TEXTS, TIMESTAMP, U32, USER
from flurm.rest.record_codec import ListOf, RecordCodec, Row
from flurm.rest.request_context import RequestContext
from flurm.util.batches import batched
from protocol.errno import errno_text
from protocol.versions import name as release_name

CHUNK_RECORDS = 16
"""The number of list items that are encoded in one chunk. Larger chunks would not stay in the CPU's cache."""
_MIN_LISTING_RECORDS = 8
"""For fewer records, setting up a listing writer takes longer than it saves."""
_MICRO_VERSION = "5"


class ResponseMeta(NamedTuple):
    """The data for the `meta` object of a response.

    `area` is slurm, slurmdb or util, or empty for a command's `--json` output. `source` is the origin of the request.
    """

    call: ApiCall
    area: str
    source: str
    uid: int
    gid: int
    command: Sequence[str] = ()

    @property
    def plugin(self) -> str:
        """The name of the slurmrestd OpenAPI plugin for the request's path: slurmctld, slurmdbd or util."""
        return {"slurm": "slurmctld", "slurmdb": "slurmdbd"}.get(self.area, self.area)

    @property
    def release(self) -> list[str]:
        """The Slurm release to report for this API version, as [major, minor, micro]."""
        return [*release_name(versions.slurm_release(self.call.context.version)).split("."), _MICRO_VERSION]


def _accounting_plugin(meta: ResponseMeta) -> str:
    """Return the accounting plugin name for a REST response's `meta`, or "" if accounting is disabled."""
    return "" if accounting_backend(meta.call.config) == "nobody" else "accounting_storage/slurmdbd"


_META = RecordCodec(
    "openapi_meta",
    Row("plugin.type", TEXT, lambda meta: meta.plugin and f"openapi/{meta.plugin}"),
    Row("plugin.name", TEXT, lambda meta: "FLURM"),
    Row("plugin.data_parser", TEXT, lambda meta: f"data_parser/{versions.format_version(meta.call.context.version)}"),
    Row("plugin.accounting_storage", TEXT, _accounting_plugin),
    Row("client.source", TEXT, "source"),
    Row("client.user", USER, "uid"),
    Row("client.group", GROUP, "gid"),
    Row("command", TEXTS),
    Row("slurm.version.major", TEXT, lambda meta: meta.release[0]),
    Row("slurm.version.micro", TEXT, lambda meta: meta.release[2]),
    Row("slurm.version.minor", TEXT, lambda meta: meta.release[1]),
    Row("slurm.release", TEXT, lambda meta: ".".join(meta.release)),
    Row("slurm.cluster", TEXT, "call.config.cluster_name"),
)
_ERROR = RecordCodec(
    "openapi_error",
    Row("description", TEXT),
    Row("error_number", U32, "number"),
    Row("error", TEXT, lambda error: errno_text(error.number, error.description)),
    Row("source", TEXT),
)
_WARNING = RecordCodec("openapi_warning", Row("description", TEXT), Row("source", TEXT))
_ENVELOPE = Row("meta", _META), Row("errors", ListOf(_ERROR)), Row("warnings", ListOf(_WARNING))


def response_codec(name: str, rows: Iterable[Row]) -> RecordCodec:
    """Return the JSON codec of a REST response: the fields in `rows` plus meta, errors and warnings."""
    return RecordCodec(name, *rows, *_ENVELOPE)


def round_trip_codec(name: str, lists: Sequence[Row], *ignored_rows: Row) -> RecordCodec:
    """Return the codec of a request body that may be a GET response sent back. Only `lists` are read."""
    ignored = (row._replace(source=lambda body: None) for row in (*ignored_rows, *_ENVELOPE))
    return RecordCodec(name, *lists, *ignored, factory=lambda: SimpleNamespace(**{row.key: [] for row in lists}))


Entry = tuple[str, Any]
"""A top-level key and its value. A list may be given as an iterator of chunks."""


def response_entries(rows: Iterable[Row], result: Result | None, meta: ResponseMeta) -> Iterator[Entry]:
    """Yield the top-level (key, value) pairs of a response.

    If `result` is None, lists are empty and timestamps are 0, because generated clients require those keys.
    """
    context = meta.call.context
    record = SimpleNamespace(**result or {}, meta=meta, errors=context.errors, warnings=context.warnings)
    for row in response_codec("", rows).rows_in(context.version):
        if result is not None or row in _ENVELOPE:
            value = row.source(record) if callable(row.source) else attrgetter(row.source or row.key)(record)
        elif isinstance(row.codec, ListOf) or row.codec is TIMESTAMP:
            value = 0
        else:
            continue
        if value is OMITTED:
            continue
        codec = row.codec
        yield row.key, _write_list(codec, value, context) if isinstance(codec, ListOf) else codec.write(value, context)


def _write_list(codec: ListOf, records: Iterable[Any] | None, context: RequestContext) -> Iterator[list[Any]]:
    """Yield the JSON data of a list in chunks."""
    write = None
    for chunk in batched(records or (), CHUNK_RECORDS):
        if write is None and isinstance(codec.item, RecordCodec) and len(chunk) >= _MIN_LISTING_RECORDS:
            write = codec.item.listing_writer(context)
        yield list(map(write, chunk)) if write else codec.write(chunk, context)


def stream_json(document: Iterable[Entry]) -> Iterator[bytes]:
    """Yield a response as chunks of single-line JSON."""
    for index, (key, value) in enumerate(document):
        yield (b"," if index else b"{") + _encode_json(key) + b":"
        if isinstance(value, Iterator):
            yield b"["
            yield from ((b"," if position else b"") + _encode_json(chunk)[1:-1] for position, chunk in enumerate(value))
            yield b"]"
        else:
            yield _encode_json(value)
    yield b"}\n"


def stream_indented_json(document: Iterable[Entry]) -> Iterator[bytes]:
    """Yield a response as chunks of JSON that is indented by two spaces."""
    for index, (key, value) in enumerate(document):
        yield (b",\n  " if index else b"{\n  ") + _encode_json(key) + b": "
        if not isinstance(value, Iterator):
            yield _indent_entry(value)
            continue
        separator = b"["
        for chunk in value:
            yield separator + _indent_entry(chunk)[1 : -len(b"\n  ]")]
            separator = b","
        yield b"[]" if separator == b"[" else b"\n  ]"
    yield b"\n}\n"


def _indent_entry(value: Any) -> bytes:
    """Encode a value of the top-level object. A list around it gives it the right depth."""
    return msgspec.json.format(_encode_json([value]))[len(b"[\n  ") : -len(b"\n]")]


def _encode_json(value: Any) -> bytes:
    """Encode a value as compact JSON, replacing characters that are not valid in UTF-8."""
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:  # A batch script may contain bytes that are not valid UTF-8.
        return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")


def stream_yaml(document: Iterable[Entry]) -> Iterator[bytes]:
    """Yield a response as chunks of block-style YAML."""
    for key, value in document:
        chunks = value if isinstance(value, Iterator) else iter([value])
        yield _encode_yaml({key: next(chunks, [])})
        yield from map(_encode_yaml, chunks)


def _encode_yaml(value: Any) -> bytes:
    """Encode a value as YAML, copying it through JSON so that shared objects do not become YAML aliases."""
    import yaml

    dumper = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
    plain = msgspec.json.decode(_encode_json(value))
    return yaml.dump(plain, Dumper=dumper, sort_keys=False, allow_unicode=True).encode()
