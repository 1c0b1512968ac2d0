"""Parser for job traces in the Standard Workload Format (SWF) or sacct output, optionally gzipped."""

import csv
import gzip
import re
import zlib
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from flurm.core.records.name_case import ascii_lower
from flurm.core.records.record import UNLIMITED
from flurm.util.durations import parse_seconds

SACCT_COMMAND = "sacct -aXP -S DATE -o jobid,user,account,partition,submit,elapsed,timelimit,ncpus,nnodes,alloctres"

_GPUS_PATTERN = re.compile(r"(?:gres/|gres:)?gpu(?::([^=:]+))?[=:]([^=:]*)")
_ARRAY_TASK_PATTERN = re.compile(r"([0-9]{1,10})_([0-9]{1,10})")
_MEMORY_PATTERN = re.compile(r"([0-9]+(?:\.[0-9]+)?)([KMGTP]?)", re.IGNORECASE)
_NO_TIME_LIMIT = ("unlimited", "infinite", "partition_limit")
_VALUE_LIMIT = 1 << 32


class TraceJob(NamedTuple):
    """One job of a workload trace. Fields that the file lacks are 0 or empty."""

    submit_s: int
    run_s: int
    cpus: int
    limit_s: int = 0
    """UNLIMITED if the job has no time limit of its own."""
    user: str = ""
    account: str = ""
    partition: str = ""
    nodes: int = 0
    gpus: int = 0
    gpu_type: str = ""
    memory_mib: int = 0
    """Like the CPUs and GPUs, this is the total over all nodes."""
    qos: str = ""
    features: str = ""
    eligible_s: int = 0
    """When the job's dependencies, hold or begin time stopped delaying it."""
    array_id: int = 0
    array_task: int = 0
    array_throttle: int = 0
    id: int = 0
    uid: int | None = None
    """The job ID and the uid are known only in a cluster's own history."""


class InvalidTraceError(Exception):
    """A workload trace cannot be used. The message gives the reason and the offending line, if any."""


def read_trace(path: Path) -> tuple[list[TraceJob], int]:
    """Read a job history in the Standard Workload Format or as sacct output, optionally gzipped.

    Return the jobs that ran and the number of jobs that did not. Raises `InvalidTraceError` or `OSError`.
    """
    lines = [
        (n, line) for n, line in enumerate(_read_text(path).splitlines(), 1) if line.strip(" \t|,")[:1] not in ";#\x1a"
    ]
    parse: Callable[[str], TraceJob | None] = _parse_swf_line
    if lines and not lines[0][1].strip()[0].isdigit():
        parse, lines = _make_sacct_parser(lines)
    jobs = list(_parse_lines(lines, parse))
    executed = [job for job in jobs if job.run_s > 0 and job.cpus > 0 and job.submit_s >= 0]
    if lines and not jobs:
        raise InvalidTraceError("the trace contains no jobs, only steps (ids with a dot, such as 7.0)")
    if not executed:
        raise InvalidTraceError("the trace contains no job that has run")
    return executed, len(jobs) - len(executed)


def _read_text(path: Path) -> str:
    """Read a UTF-8 file, decompressing it if it is gzipped."""
    data = path.read_bytes()
    try:
        data = gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data
    except (EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise InvalidTraceError(f"cannot decompress the trace: {error}") from error
    if b"\0" in data:
        raise InvalidTraceError("the trace is not UTF-8 text: it contains a NUL byte")
    return data.decode("utf-8-sig", "replace")


def _parse_lines(lines: list[tuple[int, str]], parse: Callable[[str], TraceJob | None]) -> Iterator[TraceJob]:
    """Yield the jobs in the numbered lines, raising `InvalidTraceError` at the first invalid line."""
    for number, line in lines:
        try:
            if (job := parse(line)) is None:
                continue
            if max(*job[:4], job.nodes, job.gpus, job.memory_mib >> 10) >= _VALUE_LIMIT:
                raise ValueError("a number is too large in the workload trace")
        except (ValueError, OverflowError, csv.Error) as error:
            raise InvalidTraceError(f"line {number}: {error}") from error
        yield job


def _parse_swf_line(line: str) -> TraceJob:
    """Parse one job from a line in the Standard Workload Format. Raises ValueError.

    The job's group becomes its account.
    """
    fields = line.partition(";")[0].split()
    if len(fields) < 18:
        raise ValueError(f"expected the 18 numbers of the Standard Workload Format, or the output of `{SACCT_COMMAND}`")
    submit_s, run_s, allocated, requested, limit_s = (round(float(fields[index])) for index in (1, 3, 4, 7, 8))
    user, group = (f"{kind}{value}" if value != "-1" else "" for kind, value in zip("ug", fields[11:13], strict=True))
    return TraceJob(submit_s, run_s, requested if requested > 0 else allocated, max(0, limit_s), user, group)


def _make_sacct_parser(lines: list[tuple[int, str]]) -> tuple[Callable[[str], TraceJob | None], list[tuple[int, str]]]:
    """Return a row parser for sacct output, and the lines after the header.

    Rows are split at the header's delimiter, or into the fixed columns that a line of dashes marks.
    """
    header, underline = lines[0][1], lines[1][1] if len(lines) > 1 else ""
    spans = [item.span() for item in re.finditer("-+", underline)] if not underline.strip("- ") else []
    delimiter = max("|\t,;", key=header.count)

    def split_row(line: str) -> list[str]:
        """Split a line of sacct output into stripped cells, by fixed columns or at the delimiter."""
        cells = [line[a:b] for a, b in spans] if spans else next(csv.reader([line], delimiter=delimiter))
        return [cell.strip() for cell in cells]

    columns = [re.sub("[ _]", "", item.lower()) for item in split_row(header[:10_000])]
    for alternatives in ("submit", "elapsed elapsedraw", "ncpus alloccpus reqcpus"):
        if set(columns).isdisjoint(alternatives.split()):
            raise InvalidTraceError(
                f"line {lines[0][0]}: there is no column {alternatives.split()[0]}; `{SACCT_COMMAND}` "
                "prints all required columns"
            )

    def parse_row(line: str) -> TraceJob | None:
        """Parse one line of sacct output. Return None for a header, a line of dashes or a step."""
        if len(row := split_row(line)) != len(columns):
            raise ValueError(f"expected {len(columns)} columns, found {len(row)}")
        return (
            None
            if line in (header, underline if spans else "")
            else _parse_sacct_row(dict(zip(columns, row, strict=True)))
        )

    return parse_row, lines[1:]


def _parse_sacct_row(row: dict[str, str]) -> TraceJob | None:
    """Convert an sacct row to a job, or return None if the row is a step."""

    def get_column(*names: str) -> str:
        """Return the value of the first of these columns that exists, or ""."""
        return next((row[name] for name in names if name in row), "")

    if "." in get_column("jobid", "jobidraw"):
        return None
    minutes, limit, eligible = get_column("timelimitraw"), get_column("timelimit"), get_column("eligible")
    limit_s = 60 * int(minutes) if minutes.isdecimal() else parse_seconds(limit) if limit[:1].isdigit() else 0
    requested = _split_tres(get_column("reqtres", "reqgres"))
    allocated = _split_tres(get_column("alloctres", "allocgres")) or requested
    requested_gpus, task = _count_gpus(requested), _ARRAY_TASK_PATTERN.fullmatch(get_column("jobid"))
    gpus = _count_gpus(allocated) or requested_gpus
    return TraceJob(
        _parse_time_s(row["submit"]),
        parse_seconds(get_column("elapsedraw", "elapsed"), bare_unit_s=1),
        _parse_count(get_column("ncpus", "alloccpus", "reqcpus")),
        UNLIMITED if (minutes or limit).lower() in _NO_TIME_LIMIT else limit_s,
        ascii_lower(get_column("user", "uid")),
        ascii_lower(get_column("account")),
        get_column("partition"),
        _parse_count(get_column("nnodes", "allocnodes") or "0"),
        gpus=gpus.get("") or sum(gpus.values()),
        # The allocation names a type even if any GPU would have done.
        gpu_type=types[0] if len(types := [*filter(None, requested_gpus)]) == 1 else "",
        memory_mib=next((_parse_memory_mib(item[4:]) for item in allocated if item.startswith("mem=")), 0),
        qos=ascii_lower(get_column("qos")),
        eligible_s=_parse_time_s(eligible) if eligible[:1].isdigit() else 0,
        array_id=int(task[1]) if task else 0,
        array_task=int(task[2]) if task else 0,
    )


def _parse_time_s(text: str) -> int:
    """Parse an ISO 8601 time or a number of seconds since the epoch."""
    if not re.match(r"\d+$|\d{4}-", text):
        raise ValueError(f"expected a time such as 2026-03-01T10:00:00, found {text!r}")
    return int(text) if text.isdecimal() else int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp())


def _split_tres(text: str) -> list[str]:
    """Split a TRES or GRES list into its items, in lower case."""
    if text.endswith("+"):
        raise ValueError(f"sacct has truncated the resources {text!r}; run it with -P")
    return [item.strip() for item in text.lower().split(",") if item.strip()]


def _count_gpus(items: list[str]) -> dict[str, int]:
    """Return the GPU counts of a TRES or GRES list by type. The empty type is the total."""
    return {match[1] or "": _parse_count(match[2]) for match in map(_GPUS_PATTERN.fullmatch, items) if match}


def _parse_memory_mib(text: str) -> int:
    """Parse an amount of memory, which is in MiB unless it has a suffix."""
    if (match := _MEMORY_PATTERN.fullmatch(text)) is None:
        raise ValueError(f"expected an amount of memory such as 500M or 1.50G, found {text!r}")
    return round(float(match[1]) * 1024.0 ** ("KMGTP".index(match[2].upper() or "M") - 1))


def _parse_count(text: str) -> int:
    """Parse an sacct count, in which the suffix K means 1024."""
    return round(float(text[:-1]) * 1024 if text.endswith(("K", "k")) else float(text))
