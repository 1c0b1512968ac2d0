"""Sorting of squeue's jobs and steps (`-S`)."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from flurm.client.errors import CommandError
from flurm.client.formatting import user_name
from flurm.client.jobs import first_node_sort_key
from flurm.client.squeue.fields import JOB_SORT_KEYS, FormatContext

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
    return _sort_by_spec(jobs, "-S", view, JOB_SORT_KEYS)


def sort_jobs(jobs: Sequence[Any], order: str, view: FormatContext) -> list[Any]:
    """Sort jobs by the letters of `squeue -S`, most significant first.

    `-` before a letter reverses it. Raises CommandError for an unknown letter.
    """
    return _sort_by_spec(jobs, order, view, JOB_SORT_KEYS)


def sort_steps(items: Sequence[Any], order: str, view: FormatContext) -> list[Any]:
    """Sort steps by the letters of `squeue -S`, ignoring letters that do not apply to steps."""
    return _sort_by_spec(items, order, view, _STEP_SORT_KEYS, strict=False)


def _sort_by_spec(
    items: Sequence[Any], order: str, view: FormatContext, keys: Mapping[str, SortKey], *, strict: bool = True
) -> list[Any]:
    """Sort jobs or steps by a `squeue -S` value such as `P,-t`, using the function for each letter.

    A letter that is not in `keys` raises CommandError if `strict` is set, and is ignored otherwise.
    """
    result = list(items)
    for sign, letter in reversed(re.findall(r"([+-]?)(cluster|[^-+,\s])", order)):
        if (key := _cluster_sort_key if letter == "cluster" else keys.get(letter)) is not None:
            result = _sort_none_last([(key(item, view), item) for item in result], reverse=sign == "-")
        elif strict:
            raise CommandError(f"squeue: error: Invalid sort specification: {letter}")
    return result


def _cluster_sort_key(item: Any, view: FormatContext) -> str:
    """Return the cluster name of a job or step, for `squeue -S cluster`."""
    return item.cluster or ""


def _sort_none_last(keyed: Sequence[tuple[Any, Any]], *, reverse: bool) -> list[Any]:
    """Sort (key, item) pairs and return the items. None keys always come last, in reverse input order."""
    with_keys = sorted((pair for pair in keyed if pair[0] is not None), key=lambda pair: pair[0], reverse=reverse)
    return [item for _, item in with_keys] + [item for value, item in reversed(keyed) if value is None]
