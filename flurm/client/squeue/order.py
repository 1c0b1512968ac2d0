"""In which order squeue shows jobs and steps (-S)."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from flurm.client.errors import CommandError
from flurm.client.jobs import first_node
from flurm.client.squeue.fields import JOB_ORDERS, View
from flurm.client.texts import user_name

__all__ = ["latest_first", "sort_jobs", "sort_steps"]

Key = Callable[[Any, View], Any]

_STEP_ORDERS: dict[str, Key] = {
    "i": lambda step, view: (step.array_job_id or step.step_id.job_id, step.step_id.job_id, step.step_id.step_id),
    "l": lambda step, view: step.time_limit,
    "M": lambda step, view: -step.start_time,
    "N": lambda step, view: first_node(step.nodes),
    "P": lambda step, view: step.partition or "",
    "S": lambda step, view: step.start_time,
    "u": lambda step, view: user_name(step.user_id),
    "U": lambda step, view: step.user_id,
}


def latest_first(jobs: Sequence[Any], view: View) -> list[Any]:
    """The jobs by their start, which decides where `-S` leaves jobs equal."""
    return _sorted(jobs, "-S", view, JOB_ORDERS)


def sort_jobs(jobs: Sequence[Any], order: str, view: View) -> list[Any]:
    """The jobs by the letters of `-S`, the first counting most; `-` before a letter reverses it.

    Raises CommandError for a letter that is none.
    """
    return _sorted(jobs, order, view, JOB_ORDERS)


def sort_steps(items: Sequence[Any], order: str, view: View) -> list[Any]:
    """The steps in the same way; letters that steps do not have count for nothing."""
    return _sorted(items, order, view, _STEP_ORDERS, strict=False)


def _sorted(items: Sequence[Any], order: str, view: View, keys: Mapping[str, Key], *, strict: bool = True) -> list[Any]:
    result = list(items)
    for sign, letter in reversed(re.findall(r"([+-]?)(cluster|[^-+,\s])", order)):
        if (key := _cluster if letter == "cluster" else keys.get(letter)) is not None:
            result = _by([(key(item, view), item) for item in result], reverse=sign == "-")
        elif strict:
            raise CommandError(f"squeue: error: Invalid sort specification: {letter}")
    return result


def _cluster(item: Any, view: View) -> str:
    return item.cluster or ""


def _by(keyed: Sequence[tuple[Any, Any]], *, reverse: bool) -> list[Any]:
    """Items sorted by the keys before them; where a key is None, last either way, and the other way round."""
    known = sorted((pair for pair in keyed if pair[0] is not None), key=lambda pair: pair[0], reverse=reverse)
    return [item for _, item in known] + [item for value, item in reversed(keyed) if value is None]
