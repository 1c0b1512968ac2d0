"""The document of an answer: its records, who has answered whom, errors and warnings; as JSON or YAML, in pieces."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from operator import attrgetter
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgspec

from flurm.config.accounting import keeper_of
from flurm.rest import versions
from flurm.rest.calls import LEFT_OUT, Call, Result
from flurm.rest.kinds import GROUP, MOMENT, TEXT, TEXTS, U32, USER, Kind
from flurm.rest.scene import Scene
from flurm.rest.shapes import Many, Row, Shape
from protocol.errno import errno_text
from protocol.versions import name as release_name

__all__ = ["Meta", "as_json", "as_yaml", "entries", "sent_back", "shape_of"]

AT_ONCE = 200
"""So many records of a list are written in one piece."""
_MICRO = "5"


class Meta(NamedTuple):
    """`area` is slurm, slurmdb or util, and empty for a command's `--json`; `source` where the request came from."""

    call: Call
    area: str
    source: str
    uid: int
    gid: int
    command: Sequence[str] = ()

    @property
    def plugin(self) -> str:
        return {"slurm": "slurmctld", "slurmdb": "slurmdbd"}.get(self.area, self.area)

    @property
    def release(self) -> list[str]:
        return [*release_name(versions.release_of(self.call.scene.version)).split("."), _MICRO]


def _storage(meta: Meta) -> str:
    return "" if keeper_of(meta.call.config) == "nobody" else "accounting_storage/slurmdbd"


_META = Shape(
    "openapi_meta",
    Row("plugin.type", TEXT, lambda meta: meta.plugin and f"openapi/{meta.plugin}"),
    Row("plugin.name", TEXT, lambda meta: "FLURM"),
    Row("plugin.data_parser", TEXT, lambda meta: f"data_parser/{versions.name(meta.call.scene.version)}"),
    Row("plugin.accounting_storage", TEXT, _storage),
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
_ERROR = Shape(
    "openapi_error",
    Row("description", TEXT),
    Row("error_number", U32, "number"),
    Row("error", TEXT, lambda remark: errno_text(remark.number, remark.description)),
    Row("source", TEXT),
)
_WARNING = Shape("openapi_warning", Row("description", TEXT), Row("source", TEXT))
_AROUND = Row("meta", _META), Row("errors", Many(_ERROR)), Row("warnings", Many(_WARNING))


def shape_of(name: str, rows: Iterable[Row]) -> Shape:
    """Of a whole answer, with the keys that all have."""
    return Shape(name, *rows, *_AROUND)


def sent_back(name: str, lists: Sequence[Row], *others: Row) -> Shape:
    """Of a body that may be the answer of a GET: keys other than those of its lists mean nothing."""
    passed_over = (row._replace(source=lambda body: None) for row in (*others, *_AROUND))
    return Shape(name, *lists, *passed_over, make=lambda: SimpleNamespace(**{row.key: [] for row in lists}))


Entry = tuple[str, Any]
"""A key and its value; an iterator in the place of a list gives that in pieces."""


def entries(rows: Iterable[Row], result: Result | None, meta: Meta) -> Iterator[Entry]:
    """What the document holds. Without a result lists are empty and times 0: generated clients insist on those."""
    scene = meta.call.scene
    record = SimpleNamespace(**result or {}, meta=meta, errors=scene.errors, warnings=scene.warnings)
    for row in shape_of("", rows).rows_in(scene.version):
        if result is not None or row in _AROUND:
            value = row.source(record) if callable(row.source) else attrgetter(row.source or row.key)(record)
        elif isinstance(row.kind, Many) or row.kind is MOMENT:
            value = 0
        else:
            continue
        if value is LEFT_OUT:
            continue
        write = partial(_written, row.kind, scene)
        yield row.key, map(write, _pieces(value)) if isinstance(row.kind, Many) else write(value)


def _written(kind: Kind, scene: Scene, value: Any) -> Any:
    return kind.write(value, scene)


def _pieces(records: Iterable[Any] | None) -> Iterator[list[Any]]:
    rest = iter(records or ())
    while piece := list(islice(rest, AT_ONCE)):
        yield piece


def as_json(document: Iterable[Entry]) -> Iterator[bytes]:
    """On one line."""
    for index, (key, value) in enumerate(document):
        yield (b"," if index else b"{") + _encoded(key) + b":"
        if isinstance(value, Iterator):
            yield b"["
            yield from (b"," * bool(number) + _encoded(piece)[1:-1] for number, piece in enumerate(value))
            yield b"]"
        else:
            yield _encoded(value)
    yield b"}\n"


def _encoded(value: Any) -> bytes:
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:  # a script may hold bytes that are no text
        return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")


def as_yaml(document: Iterable[Entry]) -> Iterator[bytes]:
    """In block style."""
    for key, value in document:
        pieces = value if isinstance(value, Iterator) else iter([value])
        yield _dumped({key: next(pieces, [])})
        yield from map(_dumped, pieces)


def _dumped(value: Any) -> bytes:
    """By way of JSON: so nothing stands twice in it, which YAML would write as a reference."""
    import yaml

    dumper = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
    plain = msgspec.json.decode(_encoded(value))
    return yaml.dump(plain, Dumper=dumper, sort_keys=False, allow_unicode=True).encode()
