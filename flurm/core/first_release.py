"""What the first release (13b9d49) has written, as this one writes it: commands of its log, and its snapshots.

Everything that is different is turned over here, when it is read, so that the rules know one form alone. Nothing else
ever writes these forms: a state directory that a later release has written to is closed to the first one.

In its log, what a user's texts mean was found out anew each time a command was applied. Later releases read the texts
before there is a command (`flurm.core.jobs.targets`, `flurm.core.jobs.dependencies`). One whose text meant nothing was
refused, and becomes one that is refused.
"""

import re
import struct
from collections.abc import Iterator
from typing import Any

import msgspec

from flurm.core.jobs import dependencies, targets
from flurm.core.records import encoding
from flurm.core.records.bulk import SMALL
from flurm.core.records.jobs import Script

_encoder = encoding.encoder()
_TARGET = re.compile(r"\d+(?:_(?:\d+|\*|\[[^\]]*\]))?")
"""What named a job then; other names that do today were refused, and stay so."""
_ONE = r"[0-9]+(?:_(?:[0-9]+|\*))?"
_CONDITION = re.compile(rf"singleton:?|after(?::{_ONE}(?:\+[0-9]+)?)+|[a-z]+(?::{_ONE})+", re.IGNORECASE)
"""The forms that a part of a dependency had then; today there are more."""
_NEW_FEATURES = re.compile(r"[&,|]\s*$|\)\s*\*")
"""What no feature expression had then, and some have today."""
_NO_FEATURES = "&"
"""An update to it is refused for each job as one with a bad text was, so that tasks get the same records and ids."""
_ANY_DEPENDENCY = msgspec.msgpack.encode("dependency")


def may_have_written(data: bytes) -> bool:
    """Whether a command that reads well may be one of these nevertheless."""
    return _ANY_DEPENDENCY in data


def rewritten(data: bytes) -> bytes:
    """The bytes of the same command as this release writes it. Raises msgspec.DecodeError."""
    command = msgspec.msgpack.decode(data)
    if not isinstance(command, dict):
        return data
    if isinstance(command.get("target"), str):
        command["target"] = _target(command["target"])
        if _NEW_FEATURES.search(command.get("spec_changes", {}).get("features") or ""):
            command["spec_changes"]["features"] = _NO_FEATURES
    if isinstance(command.get("targets"), list):
        command["targets"] = [_target(each) if isinstance(each, str) else each for each in command["targets"]]
    if isinstance(command.get("array"), str):
        command["array"] = _array(command["array"])
    for fields in (command.get("spec"), command.get("spec_changes")):
        if isinstance(fields, dict) and "dependency" in fields:
            _read_dependency(command, fields.pop("dependency"))
    if isinstance(command.get("spec"), dict):
        command["script"] = command.get("script") or _script_in(command["spec"])
    for start in command.get("starts") or ():
        _read_shares(start["allocation"])
    return _encoder.encode(command)


def _target(text: str) -> targets.Target:
    return (targets.parse_target(text) if _TARGET.fullmatch(text.strip()) else None) or targets.Target(0)


def _array(text: str) -> targets.ArrayRequest:
    """The array that a text meant then: list items were not empty, and a `%` had a number behind it."""
    body, throttled, limit = text.strip().partition("%")
    items = body.removeprefix("[").removesuffix("]").split(",")
    was_read = all(map(str.strip, items)) and (not throttled or limit.rstrip("]").isdigit())
    return ((targets.parse_array(text) if was_read else None) or targets.ArrayRequest()).with_(step=0)


def _read_dependency(command: dict[str, Any], text: str | None) -> None:
    found = (dependencies.parse(text) if _was_a_dependency(text) else None) if text else ()
    if found is not None:
        command["dependencies"] = found
    elif "spec" in command:
        command["array"] = targets.ArrayRequest()
    else:
        command["spec_changes"]["features"] = _NO_FEATURES


def _was_a_dependency(text: str) -> bool:
    """Its parts were joined by commas or by question marks, not by both."""
    return all(_CONDITION.fullmatch(part.strip()) for part in text.split("?" if "?" in text else ","))


MAGIC = b"FLURM-2\n"
_LENGTH = struct.Struct(">I")


def tables(data: bytes) -> Iterator[tuple[str, bytes]]:
    """A snapshot as `flurm.core.snapshot` has it: first "" with the plain fields, then names of tables with some rows.

    It was a frame, that is everything but jobs, and then lists of jobs; before that, a frame with all of them. Raises
    msgspec.DecodeError.
    """
    found = _parts(data) if data.startswith(MAGIC) else iter([memoryview(data)])
    frame = msgspec.msgpack.decode(next(found))
    if not isinstance(frame, dict) or "settings" not in frame:
        raise msgspec.DecodeError("the snapshot does not contain a cluster state")
    in_frame = {
        "nodes": [(node["name"], _node(node)) for node in frame.pop("nodes")],
        "partitions": [(partition["name"], partition) for partition in frame.pop("partitions")],
        "join_tokens": [(token["id"], token) for token in frame.pop("join_tokens", ())],
        "programs": [(run["id"], _run(run)) for run in frame.pop("programs", ())],
        "triggers": [(trigger["id"], trigger) for trigger in frame.pop("triggers", ())],
        "answers": frame.pop("answers", []),
    }
    first = frame.get("answers_given", 0) - len(in_frame["answers"])
    in_frame["answered"] = [(first + number, request) for number, (request, _) in enumerate(in_frame["answers"])]
    jobs = frame.pop("jobs", [])
    yield "", _encoder.encode(_plain(frame, [name for name, _ in in_frame["nodes"]]))
    for name, rows in in_frame.items():
        yield name, _encoder.encode(rows)
    yield from _rows_of(jobs)
    for part in found:
        yield from _rows_of(msgspec.msgpack.decode(part))


def _rows_of(jobs: list[dict[str, Any]]) -> Iterator[tuple[str, bytes]]:
    rows = [(job["id"], _encoder.encode(_job(job))) for job in jobs]
    yield "jobs", _encoder.encode([(job_id, msgspec.Raw(row)) for job_id, row in rows])
    yield "bulky", _encoder.encode([(job_id, len(row)) for job_id, row in rows if len(row) > SMALL])


def _job(job: dict[str, Any]) -> dict[str, Any]:
    """A job without the text of its dependencies, of which it has what they mean as well."""
    job["spec"].pop("dependency", None)
    if job.get("allocation"):
        _read_shares(job["allocation"])
    return job | {"script": _script_in(job["spec"])}


_RENAMED = {"script_digest": "digest", "script_size": "size"}


def _script_in(spec: dict[str, Any]) -> dict[str, Any]:
    """What is a job's own, taken out of what it asks for, where all of it stood."""
    old = [name for name in spec if name in _RENAMED or name in Script.__struct_fields__]
    return {_RENAMED.get(name, name): spec.pop(name) for name in old}


def _node(node: dict[str, Any]) -> dict[str, Any]:
    used = {"cpus": node.pop("used_cpus", 0), "memory_mib": node.pop("used_memory_mib", 0)}
    return node | {"used": used}


def _read_shares(allocation: dict[str, Any]) -> None:
    """What a job holds of a node is an amount of resources; it was two numbers."""
    for share in allocation["shares"]:
        share["held"] = {name: share.pop(name) for name in ("cpus", "memory_mib") if name in share}


def _run(run: dict[str, Any]) -> dict[str, Any]:
    return run | {"job": _job(run["job"])} if run.get("job") else run


def _plain(frame: dict[str, Any], node_order: list[str]) -> dict[str, Any]:
    jobs_s, nodes_s, partitions_s = frame.pop("changed_s")
    changed = {"jobs_changed_s": jobs_s, "nodes_changed_s": nodes_s, "partitions_changed_s": partitions_s}
    events = frame.pop("trigger_events", None)
    if events is not None:
        frame["trigger_events"] = dict(zip(("since_s", "nodes", "other"), events, strict=True))
    return frame | changed | {"node_order": node_order}


def _parts(data: bytes) -> Iterator[memoryview]:
    view, offset = memoryview(data), len(MAGIC)
    while offset < len(view):
        (length,) = _LENGTH.unpack_from(view, offset)
        offset += _LENGTH.size
        yield view[offset : offset + length]
        offset += length
