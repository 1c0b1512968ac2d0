"""The golden schema: every tag, field name, type, default and enum value that is stored or sent to other controllers.

Schemas are compared by structure, starting from the roots. A class name is only a label unless it is also the tag, so a
class can be renamed if it keeps its tag with `tag="OldName"`.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import get_args, get_origin, get_type_hints

import msgspec
from immutables import Map
from msgspec import inspect

from flurm.accounting import event_types
from flurm.core import commands, snapshot
from flurm.core.digest import canonical
from flurm.core.records.cluster import Cluster
from flurm.raft import messages, records
from flurm.storage import backup, snapshots

FILE = "schema.json"
MACHINE_ROOTS = {"command": commands.AnyCommand, "state": Cluster}
"""Older releases refuse what they do not know in these, so even an addition needs a new machine version."""
OTHER_ROOTS = {
    "raft message": messages.AnyMessage,
    "raft configuration": records.Configuration,
    "raft entry kind": records.EntryKind,
    "snapshot compression": snapshots.Compression,
    "backup manifest": backup.Manifest,
    **{f"accounting record {int(number)}": kind for number, kind in event_types.RECORD_TYPES.items()},
}
REQUIRED = "required"


def describe(roots: dict | None = None) -> dict:
    """Return the schema of the running code. A type is a list of its kind and its arguments."""
    classes = {}
    described = {
        name: _describe_type(inspect.type_info(kind), classes)
        for name, kind in (roots or MACHINE_ROOTS | OTHER_ROOTS).items()
    }
    return {"roots": described, "classes": dict(sorted(classes.items()))}


def _describe_type(info: inspect.Type, classes: dict) -> list:
    if isinstance(info, inspect.StructType | inspect.NamedTupleType | inspect.EnumType):
        label = f"{info.cls.__module__.rpartition('.')[2]}.{info.cls.__name__}"
        if label not in classes:
            classes[label] = {}  # A record may contain its own type.
            classes[label] = _describe_class(info, classes)
        return ["class", label]
    if isinstance(info, inspect.LiteralType):
        return ["Union", *([repr(value)] for value in info.values)]
    if isinstance(info, inspect.CustomType):
        assert info.cls is not Map, "a Map is only supported as the whole type of a field"
        kind, arguments = info.cls.__name__, []
    else:
        values = [
            item for value in msgspec.structs.astuple(info) for item in (value if type(value) is tuple else [value])
        ]
        kind, arguments = type(info).__name__.removesuffix("Type"), [v for v in values if isinstance(v, inspect.Type)]
    return [kind, *(_describe_type(item, classes) for item in arguments)]


def _describe_class(info, classes: dict) -> dict:
    """Describe an enum as a record whose fields are its members."""
    if isinstance(info, inspect.EnumType):
        return {"tag": None, "fields": {name: [["member"], item.value] for name, item in info.cls.__members__.items()}}
    fields, hints = {}, get_type_hints(info.cls)
    for position, field in enumerate(info.fields):
        if info.cls is not Cluster or field.name in snapshot.STORED_FIELDS:
            default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
            name = f"{position}: {field.encode_name}" if getattr(info, "array_like", True) else field.encode_name
            if get_origin(hints[field.name]) is Map:  # msgspec drops the arguments of a type that it does not know.
                kind = [
                    "Map",
                    *(_describe_type(inspect.type_info(item), classes) for item in get_args(hints[field.name])),
                ]
            else:
                kind = _describe_type(field.type, classes)
            fields[name] = [kind, REQUIRED if field.required else repr(canonical(default))]
    tag = getattr(info, "tag", None)
    return {"tag": tag and f"{info.tag_field}={tag}", "fields": fields}


def incompatibilities(written: dict, reader: dict, roots=None) -> list[str]:
    """List the reasons why code with the schema `reader` would refuse or misread data with the schema `written`."""
    compared = set()

    def kind_of(schema: dict, described: list) -> str:
        return (described[0] == "class" and schema["classes"][described[1]]["tag"]) or described[0]

    def compare_types(path: str, old: list, new: list) -> Iterator[str]:
        readable = {kind_of(reader, variant): variant for variant in (new[1:] if new[0] == "Union" else [new])}
        for variant in old[1:] if old[0] == "Union" else [old]:
            counterpart = readable.get(kind_of(written, variant))
            if counterpart is None or len(counterpart) != len(variant):
                yield f"{path}: {kind_of(written, variant)} is unknown"
            elif variant[0] != "class":
                for pair in zip(variant[1:], counterpart[1:], strict=True):
                    yield from compare_types(path, *pair)
            elif (variant[1], counterpart[1]) not in compared:
                compared.add((variant[1], counterpart[1]))
                yield from compare_classes(variant[1], counterpart[1])

    def compare_classes(label: str, new_label: str) -> Iterator[str]:
        old, new = written["classes"][label]["fields"], reader["classes"][new_label]["fields"]
        for name, (kind, default) in old.items():
            if name not in new:
                yield f"{label}.{name} is unknown"
            elif default != new[name][1]:
                yield f"{label}.{name}: {default} has become {new[name][1]}"
            else:
                yield from compare_types(f"{label}.{name}", kind, new[name][0])
        yield from (f"{label}.{name} is required" for name in new.keys() - old.keys() if new[name][1] == REQUIRED)

    return [
        problem
        for root in roots or written["roots"]
        for problem in compare_types(root, written["roots"][root], reader["roots"].get(root, ["Union"]))
    ]


def added_fields(previous: dict, newest: dict) -> set[str]:
    """Return the fields and enum members that the existing types of commands and state gained, as `Class.name`."""
    problems = incompatibilities(newest, previous, MACHINE_ROOTS)
    return {match[1] for problem in problems if (match := re.fullmatch(r"\w+\.(\w+\.\w+) is unknown", problem))}


def read(directory: Path) -> dict:
    return json.loads((directory / FILE).read_text())


def record(directory: Path) -> None:
    (directory / FILE).write_text(_format_json(describe()) + "\n")


def _format_json(value, indent: str = "") -> str:
    """Format a value as JSON with one dictionary entry per line."""
    if not isinstance(value, dict) or not value:
        return json.dumps(value)
    lines = (f"{indent} {json.dumps(key)}: {_format_json(item, indent + ' ')}" for key, item in value.items())
    return "{\n" + ",\n".join(lines) + f"\n{indent}}}"
