"""Jobs of the past, from a file in the Standard Workload Format or from what sacct has printed; also gzipped."""

from __future__ import annotations

import codecs
import csv
import gzip
import re
import zlib
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from flurm.core.records.case import lowered

SACCT = "sacct -aXP -S DATE -o jobid,user,account,partition,submit,elapsed,timelimit,ncpus,nnodes"
_SPAN = re.compile(r"(?:(\d+)-)?(?:(\d+):)?(\d+):(\d+)")
_MOST = 1 << 32


class Past(NamedTuple):
    """One job; 0 or nothing where the file does not say."""

    submit_s: int
    run_s: int
    cpus: int
    limit_s: int = 0
    user: str = ""
    account: str = ""
    partition: str = ""
    nodes: int = 0


class NoTrace(Exception):
    """The text says which line is wrong, and how."""


def read(path: Path) -> tuple[list[Past], int]:
    """The jobs that have run, and how many have not. Raises NoTrace, OSError."""
    lines = [(n, line) for n, line in enumerate(_text(path).splitlines(), 1) if line.strip(" \t|,")[:1] not in ";#\x1a"]
    parse: Callable[[str], Past | None] = _of_swf
    if lines and not lines[0][1].strip()[0].isdigit():
        parse, lines = _for_sacct(lines)
    every = list(_parsed(lines, parse))
    ran = [each for each in every if each.run_s > 0 and each.cpus > 0 and each.submit_s >= 0]
    if lines and not every:
        raise NoTrace("the trace contains no jobs, only steps (ids with a dot, such as 7.0)")
    if not ran:
        raise NoTrace("the trace contains no job that has run")
    return ran, len(every) - len(ran)


def _text(path: Path) -> str:
    data = path.read_bytes()
    try:
        data = gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data
    except (EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise NoTrace(f"cannot decompress the trace: {error}") from error
    return data.decode(
        "utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig", "replace"
    )


def _parsed(lines: list[tuple[int, str]], parse: Callable[[str], Past | None]) -> Iterator[Past]:
    for number, line in lines:
        try:
            if (job := parse(line)) is None:
                continue
            if max(*job[:4], job.nodes) >= _MOST:
                raise ValueError("a number is too large in the workload trace")
        except (ValueError, OverflowError, csv.Error) as error:
            raise NoTrace(f"line {number}: {error}") from error
        yield job


def _of_swf(line: str) -> Past:
    words = line.partition(";")[0].split()
    if len(words) < 18:
        raise ValueError(f"expected the 18 numbers of the Standard Workload Format, or the output of `{SACCT}`")
    submit_s, run_s, given, asked, limit_s = (round(float(words[place])) for place in (1, 3, 4, 7, 8))
    user, group = (f"{kind}{word}" if word != "-1" else "" for kind, word in zip("ug", words[11:13], strict=True))
    return Past(submit_s, run_s, asked if asked > 0 else given, max(0, limit_s), user, group)


def _for_sacct(lines: list[tuple[int, str]]) -> tuple[Callable[[str], Past | None], list[tuple[int, str]]]:
    """How rows are read, by the heading: with a delimiter, or in the columns that a line of dashes marks."""
    heading, rule = lines[0][1], lines[1][1] if len(lines) > 1 else ""
    spans = [each.span() for each in re.finditer("-+", rule)] if not rule.strip("- ") else []
    delimiter = max("|\t,;", key=heading.count)

    def cells(line: str) -> list[str]:
        found = [line[a:b] for a, b in spans] if spans else next(csv.reader([line], delimiter=delimiter))
        return [each.strip() for each in found]

    names = [each.lower() for each in cells(heading[:10_000])]
    for needed in ("submit", "elapsed elapsedraw", "ncpus alloccpus reqcpus"):
        if set(names).isdisjoint(needed.split()):
            raise NoTrace(
                f"line {lines[0][0]}: there is no column {needed.split()[0]}; `{SACCT}` prints all required columns"
            )

    def parse(line: str) -> Past | None:
        if len(row := cells(line)) != len(names):
            raise ValueError(f"expected {len(names)} columns, found {len(row)}")
        return None if line in (heading, rule * bool(spans)) else _of_sacct(dict(zip(names, row, strict=True)))

    return parse, lines[1:]


def _of_sacct(row: dict[str, str]) -> Past | None:
    def first(*names: str) -> str:
        return next((row[name] for name in names if name in row), "")

    if "." in first("jobid", "jobidraw"):
        return None
    when, minutes, limit = row["submit"], first("timelimitraw"), first("timelimit")
    if not re.match(r"\d+$|\d{4}-", when):
        raise ValueError(f"expected a submit time such as 2026-03-01T10:00:00, found {when!r}")
    return Past(
        int(when) if when.isdecimal() else int(datetime.fromisoformat(when).replace(tzinfo=UTC).timestamp()),
        _seconds(first("elapsedraw", "elapsed")),
        _count(first("ncpus", "alloccpus", "reqcpus")),
        60 * int(minutes) if minutes.isdecimal() else _seconds(limit) if limit[:1].isdigit() else 0,
        lowered(first("user", "uid")),
        lowered(first("account")),
        first("partition"),
        _count(first("nnodes", "allocnodes") or "0"),
    )


def _count(text: str) -> int:
    return round(float(text[:-1]) * 1024 if text.endswith("K") else float(text))


def _seconds(text: str) -> int:
    if (found := _SPAN.fullmatch(text)) is None:
        return int(text)
    return sum(int(part or 0) * unit for part, unit in zip(found.groups(), (86400, 3600, 60, 1), strict=True))
