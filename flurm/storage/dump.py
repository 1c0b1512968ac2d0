"""Presents a state directory's log entries and newest snapshot as plain data."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from flurm.core import commands, snapshot
from flurm.core.records import encoding
from flurm.raft import machine_versions
from flurm.raft.records import Configuration, Entry, EntryKind
from flurm.storage import read_only


def snapshot_summary(directory: Path) -> dict[str, Any] | None:
    """Summarize a state directory's newest intact snapshot, or return None. Raises StorageError."""
    newest = read_only.newest_snapshot(directory)
    if newest is None:
        return None
    summary = {
        "index": newest.index,
        "term": newest.term,
        "bytes": len(newest.content),
        "configuration": msgspec.to_builtins(newest.configuration),
    }
    try:
        cluster = snapshot.load(newest.content)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        return {**summary, "unreadable": str(error)}
    partitions, closed = len(cluster.partitions), cluster.closed
    counts = {"jobs": len(cluster.jobs), "nodes": len(cluster.nodes), "partitions": partitions}
    return {**summary, **counts, "next_job_id": cluster.next_job_id, "closed": closed}


def entries(directory: Path, first: int = 1, last: int | None = None) -> Iterator[Entry]:
    """Yield a state directory's Raft log entries from index `first` to `last`, as far as available.

    Raises CorruptLogError or StorageError.
    """
    for segment in read_only.iter_segments(directory):
        if segment.scan.last_index < first or (last is not None and segment.scan.first_index > last):
            continue
        for entry in segment.entries():
            if first <= entry.index and (last is None or entry.index <= last):
                yield entry


def last_index(directory: Path) -> int:
    """Return the index of the last Raft log entry in a state directory, or 0 if there is none.

    Raises CorruptLogError or StorageError.
    """
    index = 0
    for segment in read_only.iter_segments(directory):
        index = segment.scan.last_index
    return index


def describe_entry(entry: Entry) -> dict[str, Any]:
    """Convert a log entry to JSON-compatible data: its index, term, kind and decoded payload.

    Scripts and environments appear only as sizes, because they may hold secrets.
    """
    fields: dict[str, Any] = {"index": entry.index, "term": entry.term, "kind": entry.kind.name}
    try:
        match entry.kind:
            case EntryKind.COMMAND:
                fields["command"] = _describe_command(commands.decode(entry.payload))
            case EntryKind.CONFIGURATION:
                fields["configuration"] = msgspec.to_builtins(Configuration.decode(entry.payload))
            case EntryKind.MACHINE_VERSION:
                fields["machine_version"] = machine_versions.decode(entry.payload)
            case _ if entry.payload:
                fields["payload"] = entry.payload.hex()
    except (msgspec.DecodeError, UnicodeDecodeError, ValueError) as error:
        fields["unreadable"], fields["payload"] = str(error), entry.payload.hex()
    return fields


def _describe_command(command: commands.AnyCommand) -> dict[str, Any]:
    """Convert a state machine command to plain data, showing only the sizes of scripts and environments."""
    fields: dict[str, Any] = encoding.to_builtins(command)
    if blobs := commands.get_blobs(command):
        fields["blobs"] = {digest: f"{len(content)} bytes" for digest, content in blobs.items()}
    if isinstance(command, commands.AddDestination):
        fields["destination"]["secret"] = repr(command.destination.secret)
    return fields
