"""Grouping of failed array tasks by the last line of their output, which usually names the error."""

import re
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping

from flurm.client.history.source import HistorySource
from flurm.client.output.tail import read_run_output
from flurm.slurm.run_records import JobRuns

TIMEOUT_S = 2.0
MAX_SINGLES = 5
"""If more lines than this occur only once, they are not errors but the tasks' own text, and form no groups."""
_NUMBER = re.compile(r"(0x[0-9a-fA-F]+|[0-9]+(?:\.[0-9]+)?)")


def read_last_lines(source: HistorySource, tasks: Iterable[JobRuns]) -> dict[int, str]:
    """Return the last line of each task's latest ended run by task ID, as far as it gets within `TIMEOUT_S`."""
    lines, deadline_s = {}, time.monotonic() + TIMEOUT_S
    for job in tasks:
        if job.task_id is not None and job.runs:
            output = read_run_output(source.output, job, job.runs[-1], source.uid)
            lines[job.task_id] = output.lines[-1].strip() if output.lines else ""
        if time.monotonic() > deadline_s:
            break
    return lines


def group_by_line(lines: Mapping[int, str]) -> dict[str, list[int]]:
    """Group task IDs by line, the largest group first. Numbers may differ within a group, and then become "..."."""
    similar = defaultdict[tuple[str, ...], list[int]](list)
    for task, line in sorted(lines.items()):
        if line:
            similar[tuple(_NUMBER.split(line)[::2])].append(task)
    groups = sorted(similar.values(), key=len, reverse=True)
    if sum(len(tasks) == 1 for tasks in groups) > MAX_SINGLES:
        groups = [tasks for tasks in groups if len(tasks) > 1]
    return {_merge([lines[task] for task in tasks]): tasks for tasks in groups}


def _merge(lines: list[str]) -> str:
    columns = zip(*map(_NUMBER.split, lines), strict=True)
    return "".join(column[0] if len(set(column)) == 1 else "..." for column in columns)
