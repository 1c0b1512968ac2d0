"""Convert log entries and snapshots of the first release (13b9d49) to the current format.

Conversion happens on read, so the rules see only one format. The legacy format is never written: the first release
cannot open a state directory that a later release has written to.

The first release stored user input as text and parsed it whenever a command was applied. Later releases parse it before
creating the command (`flurm.core.jobs.targets`, `flurm.core.jobs.dependencies`). A command whose text was invalid is
converted to one that is also rejected.
"""

import re
import struct
from collections.abc import Iterator
from typing import Any

import msgspec

from flurm.core.jobs import dependencies, targets
from flurm.core.records import encoding
from flurm.core.records.jobs import Script
from flurm.core.records.text_budget import MAX_UNCOUNTED_CHARS

_encoder = encoding.make_encoder()
_TARGET = re.compile(r"\d+(?:_(?:\d+|\*|\[[^\]]*\]))?")
"""The job id syntax of the first release. Forms added later must still be rejected on replay."""
_JOB_ID = r"[0-9]+(?:_(?:[0-9]+|\*))?"
_CONDITION = re.compile(rf"singleton:?|after(?::{_JOB_ID}(?:\+[0-9]+)?)+|[a-z]+(?::{_JOB_ID})+", re.IGNORECASE)
"""The dependency syntax of the first release, a subset of the current one."""
_NEW_FEATURES = re.compile(r"[&,|]\s*$|\)\s*\*")
"""Feature expression syntax that the first release did not accept."""
_INVALID_FEATURES = "&"
"""An update to this value is rejected per job, like the original invalid text, so array tasks get the same records and
ids.
"""
_DEPENDENCY_KEY = msgspec.msgpack.encode("dependency")


def may_be_legacy(data: bytes) -> bool:
    """Return whether an encoded command may be in the legacy format even if it decodes without error."""
    return _DEPENDENCY_KEY in data


def convert_command(data: bytes) -> bytes:
    """Re-encode a log entry of FLURM's first release in the current format.

    Raises msgspec.DecodeError.
    """
    command = msgspec.msgpack.decode(data)
    if not isinstance(command, dict):
        return data
    if isinstance(command.get("target"), str):
        command["target"] = _parse_legacy_target(command["target"])
        if _NEW_FEATURES.search(command.get("spec_changes", {}).get("features") or ""):
            command["spec_changes"]["features"] = _INVALID_FEATURES
    if isinstance(command.get("targets"), list):
        command["targets"] = [
            _parse_legacy_target(target) if isinstance(target, str) else target for target in command["targets"]
        ]
    if isinstance(command.get("array"), str):
        command["array"] = _parse_legacy_array(command["array"])
    for fields in (command.get("spec"), command.get("spec_changes")):
        if isinstance(fields, dict) and "dependency" in fields:
            _convert_dependency(command, fields.pop("dependency"))
    if isinstance(command.get("spec"), dict):
        command["script"] = command.get("script") or _pop_script_fields(command["spec"])
    for start in command.get("starts") or ():
        _convert_shares(start["allocation"])
    return _encoder.encode(command)


def _parse_legacy_target(text: str) -> targets.Target:
    """Parse a job id as the first release did. Invalid text yields job id 0."""
    return (targets.parse_target(text) if _TARGET.fullmatch(text.strip()) else None) or targets.Target(0)


def _parse_legacy_array(text: str) -> targets.ArrayRequest:
    """Parse --array as the first release did: no empty items, and a number after any `%`."""
    body, throttled, limit = text.strip().partition("%")
    items = body.removeprefix("[").removesuffix("]").split(",")
    was_valid = all(map(str.strip, items)) and (not throttled or limit.rstrip("]").isdigit())
    return ((targets.parse_array(text) if was_valid else None) or targets.ArrayRequest()).with_(step=0)


def _convert_dependency(command: dict[str, Any], text: str | None) -> None:
    """Parse a legacy log entry's --dependency text into `command`, in place.

    If the first release found the text invalid, make the command invalid so that it is still rejected.
    """
    parsed = (dependencies.parse(text) if _is_legacy_dependency(text) else None) if text else ()
    if parsed is not None:
        command["dependencies"] = parsed
    elif "spec" in command:
        command["array"] = targets.ArrayRequest()
    else:
        command["spec_changes"]["features"] = _INVALID_FEATURES


def _is_legacy_dependency(text: str) -> bool:
    """Return whether the first release accepted a dependency string. It did not allow mixing `,` and `?`."""
    return all(_CONDITION.fullmatch(part.strip()) for part in text.split("?" if "?" in text else ","))


MAGIC = b"FLURM-2\n"
_LENGTH = struct.Struct(">I")


def convert_snapshot(data: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield a legacy snapshot as (table name, encoded rows), starting with "" for the non-table fields.

    A legacy snapshot is a frame with everything except jobs, followed by lists of jobs. The oldest ones are a single
    frame that includes the jobs. Raises msgspec.DecodeError.
    """
    sections = _split_sections(data) if data.startswith(MAGIC) else iter([memoryview(data)])
    frame = msgspec.msgpack.decode(next(sections))
    if not isinstance(frame, dict) or "settings" not in frame:
        raise msgspec.DecodeError("the snapshot does not contain a cluster state")
    in_frame = {
        "nodes": [(node["name"], _convert_node(node)) for node in frame.pop("nodes")],
        "partitions": [(partition["name"], partition) for partition in frame.pop("partitions")],
        "join_tokens": [(token["id"], token) for token in frame.pop("join_tokens", ())],
        "programs": [(run["id"], _convert_program_run(run)) for run in frame.pop("programs", ())],
        "triggers": [(trigger["id"], trigger) for trigger in frame.pop("triggers", ())],
        "answers": frame.pop("answers", []),
    }
    first = frame.get("answers_given", 0) - len(in_frame["answers"])
    in_frame["answered"] = [(first + number, request) for number, (request, _) in enumerate(in_frame["answers"])]
    jobs = frame.pop("jobs", [])
    yield "", _encoder.encode(_convert_header(frame, [name for name, _ in in_frame["nodes"]]))
    for name, rows in in_frame.items():
        yield name, _encoder.encode(rows)
    yield from _convert_job_rows(jobs)
    for section in sections:
        yield from _convert_job_rows(msgspec.msgpack.decode(section))


def _convert_job_rows(jobs: list[dict[str, Any]]) -> Iterator[tuple[str, bytes]]:
    """Yield (snapshot table name, encoded rows) for a list of legacy job records.

    The tables are "jobs" and "bulky", which holds the encoded size of each unusually large job.
    """
    rows = [(job["id"], _encoder.encode(_convert_job(job))) for job in jobs]
    yield "jobs", _encoder.encode([(job_id, msgspec.Raw(row)) for job_id, row in rows])
    yield "bulky", _encoder.encode([(job_id, len(row)) for job_id, row in rows if len(row) > MAX_UNCOUNTED_CHARS])


def _convert_job(job: dict[str, Any]) -> dict[str, Any]:
    """Convert a legacy job record, dropping the dependency text because the parsed form is also stored."""
    job["spec"].pop("dependency", None)
    if job.get("allocation"):
        _convert_shares(job["allocation"])
    return job | {"script": _pop_script_fields(job["spec"])}


_RENAMED = {"script_digest": "digest", "script_size": "size"}


def _pop_script_fields(spec: dict[str, Any]) -> dict[str, Any]:
    """Remove the `Script` fields from a legacy job spec and return them under their current names."""
    names = [name for name in spec if name in _RENAMED or name in Script.__struct_fields__]
    return {_RENAMED.get(name, name): spec.pop(name) for name in names}


def _convert_node(node: dict[str, Any]) -> dict[str, Any]:
    """Convert a legacy node record by grouping its used CPUs and memory under "used"."""
    used = {"cpus": node.pop("used_cpus", 0), "memory_mib": node.pop("used_memory_mib", 0)}
    return node | {"used": used}


def _convert_shares(allocation: dict[str, Any]) -> None:
    """Group the CPUs and memory of each node share of a legacy allocation under "held", in place."""
    for share in allocation["shares"]:
        share["held"] = {name: share.pop(name) for name in ("cpus", "memory_mib") if name in share}


def _convert_program_run(run: dict[str, Any]) -> dict[str, Any]:
    """Convert the job, if any, in a legacy snapshot's record of an external program run."""
    return run | {"job": _convert_job(run["job"])} if run.get("job") else run


def _convert_header(frame: dict[str, Any], node_order: list[str]) -> dict[str, Any]:
    """Convert the non-table fields of a legacy snapshot."""
    jobs_s, nodes_s, partitions_s = frame.pop("changed_s")
    changed = {"jobs_changed_s": jobs_s, "nodes_changed_s": nodes_s, "partitions_changed_s": partitions_s}
    events = frame.pop("trigger_events", None)
    if events is not None:
        frame["trigger_events"] = dict(zip(("since_s", "nodes", "other"), events, strict=True))
    return frame | changed | {"node_order": node_order}


def _split_sections(data: bytes) -> Iterator[memoryview]:
    """Yield the length-prefixed sections of a legacy snapshot."""
    view, offset = memoryview(data), len(MAGIC)
    while offset < len(view):
        (length,) = _LENGTH.unpack_from(view, offset)
        offset += _LENGTH.size
        yield view[offset : offset + length]
        offset += length
