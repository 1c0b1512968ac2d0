"""Sorting of squeue's jobs and steps (`-S`)."""

import re
from collections.abc import Callable, Sequence
from typing import Any

from flurm.client.errors import CommandError
from flurm.client.formatting import user_name
from flurm.client.jobs import first_node_sort_key
from flurm.client.squeue.fields import JOB_FIELDS_BY_LETTER, JOB_SORT_KEYS, FormatContext
from flurm.util.batches import map_distinct

SortKey = Callable[[Any, FormatContext], Any]

_STEP_SORT_KEYS: dict[str, SortKey] = {
    "i": lambda step, view: (step.array_job_id or step.step_id.job_id, step.step_id.job_id, step.step_id.step_id),
    "l": lambda step, view: step.time_limit,
    "M": lambda step, view: -step.start_time,
    "N": lambda step, view: first_node_sort_key(step.nodes),
    "P": lambda step, view: step.partition or "",
    "S": lambda step, view: step.start_time,
    "u": lambda step, view: user_name(step.user_id),
    "U": lambda step, view: step.user_id,
}


def sort_latest_first(jobs: Sequence[Any], view: FormatContext) -> list[Any]:
    """Sort jobs by descending start time, which breaks ties in a later `-S` sort."""
    return _sort_by_spec(jobs, "-S", view, are_jobs=True)


def sort_jobs(jobs: Sequence[Any], order: str, view: FormatContext) -> list[Any]:
    """Sort jobs by the letters of `squeue -S`, most significant first.

    `-` before a letter reverses it. Raises CommandError for an unknown letter.
    """
    return _sort_by_spec(jobs, order, view, are_jobs=True)


def sort_steps(items: Sequence[Any], order: str, view: FormatContext) -> list[Any]:
    """Sort steps by the letters of `squeue -S`, ignoring letters that do not apply to steps."""
    return _sort_by_spec(items, order, view, are_jobs=False)


def attributes_sorted_by(order: str) -> set[str]:
    """Return the job attributes that `sort_latest_first` and `sort_jobs` read."""
    return {name for _, letter in _parse_order(f"S,{order}") for name in _job_reads(letter)}


def _parse_order(order: str) -> list[tuple[str, str]]:
    """Split a `squeue -S` value such as `P,-t` into signs and letters."""
    return re.findall(r"([+-]?)(cluster|[^-+,\s])", order)


def _job_reads(letter: str) -> tuple[str, ...]:
    return (
        ("cluster",) if letter == "cluster" else JOB_FIELDS_BY_LETTER[letter].reads if letter in JOB_SORT_KEYS else ()
    )


def _sort_by_spec(items: Sequence[Any], order: str, view: FormatContext, *, are_jobs: bool) -> list[Any]:
    """Sort jobs or steps by a `squeue -S` value. An unknown letter raises CommandError only for jobs."""
    keys, indexes = JOB_SORT_KEYS if are_jobs else _STEP_SORT_KEYS, list(range(len(items)))
    for sign, letter in reversed(_parse_order(order)):
        if (key := _cluster_sort_key if letter == "cluster" else keys.get(letter)) is not None:
            values = map_distinct(key, items, _job_reads(letter) if are_jobs else (), view)
            indexes = _sort_none_last(indexes, values, reverse=sign == "-")
        elif are_jobs:
            raise CommandError(f"squeue: error: Invalid sort specification: {letter}")
    return list(map(items.__getitem__, indexes))


def _cluster_sort_key(item: Any, view: FormatContext) -> str:
    """Return the cluster name of a job or step, for `squeue -S cluster`."""
    return item.cluster or ""


def _sort_none_last(indexes: list[int], values: Sequence[Any], *, reverse: bool) -> list[int]:
    """Sort indexes by their values. Those of None always come last, in reverse input order."""
    if None not in values:
        return sorted(indexes, key=values.__getitem__, reverse=reverse)
    known = sorted([index for index in indexes if values[index] is not None], key=values.__getitem__, reverse=reverse)
    return known + [index for index in reversed(indexes) if values[index] is None]
