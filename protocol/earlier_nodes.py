"""The nodes that have the files of a continued job, which its successor prefers.

The controllers may have purged that job, so `flurm continue` names them in an entry of `spank_job_env`, as in
`_FLURM_EARLIER_NODES=gpu1 gpu2`, or for the tasks of an array `_FLURM_EARLIER_NODES=gpu1:1-4,7 gpu2:5-6`.
It is only a preference, so whatever is malformed or does not fit is left out.
"""

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache

PREFIX = "_FLURM_EARLIER_NODES="
MAX_CHARS = 4096
_RANGE = re.compile("([0-9]{1,9})(?:-([0-9]{1,9}))?")


def format_entry(tasks_by_node: Mapping[str, str]) -> str:
    """Return the entry for some nodes, each with the ranges of tasks that ran there, or "" for a single job."""
    words = (f"{node}:{tasks}".removesuffix(":") for node, tasks in tasks_by_node.items())
    text = " ".join(words)
    return PREFIX + (text if len(text) <= MAX_CHARS else text[:MAX_CHARS].rpartition(" ")[0])


def list_nodes(entries: Iterable[str], task_id: int | None) -> list[str]:
    """Return the nodes that a job's entries name for it, or for one of its tasks."""
    text = next((entry[len(PREFIX) :][:MAX_CHARS] for entry in entries if entry.startswith(PREFIX)), "")
    return [node for node, ranges in _parse(text) if not ranges or any((task_id or 0) in each for each in ranges)]


@lru_cache(maxsize=16)  # All tasks of an array have the same entry.
def _parse(text: str) -> list[tuple[str, list[range]]]:
    words = (word.partition(":") for word in text.split())
    return [
        (node, [range(int(first), int(last or first) + 1) for first, last in _RANGE.findall(tasks)])
        for node, _, tasks in words
    ]
