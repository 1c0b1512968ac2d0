"""Options of Slurm's newer releases that are other words for older ones, or for little more.

They are turned into those before options are weighed against each other, so the later and the stronger counts whichever
way it is spelt.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from flurm.client.errors import CommandError
from flurm.client.options import Given

__all__ = ["NODE_COUNTS", "in_older_words"]

NODE_COUNTS = "node_counts"
"""Beside `nodes`, which has their range: the numbers of `--nodes=1,2,4`; None where it lists none."""
_SIZES = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9})(?::([0-9]{1,9}))?)?")
_OF_A_TASK = {"cpu": "cpus_per_task", "gres/gpu": "gpus_per_task"}


def in_older_words(given: Iterable[tuple[str, str | None]], program: str) -> Given:
    """The same options in the same order. Raises CommandError."""
    found: Given = []
    for name, value in given:
        match name:
            case "tres_per_task" if value:
                found += _each_task(value, program)
            case "tres_bind" if value:
                found.append(("gpu_bind", _binding(value, program)))
            case "nodes" if value and ("," in value or ":" in value):
                found += [(name, _range_of(value, program)), (NODE_COUNTS, value)]
            case "nodes":
                found += [(name, value), (NODE_COUNTS, None)]
            case _:
                found.append((name, value))
    return found


def _each_task(given: str, program: str) -> Given:
    """`cpu=4,gres/gpu=2`."""
    found: Given = []
    for item in given.split(","):
        name, _, count = item.replace("=", ":").partition(":")
        if name.lower() not in _OF_A_TASK or not count:
            taken = "only cpu=N and gres/gpu=N are supported"
            raise CommandError(f"{program}: error: Invalid --tres-per-task specification: {taken}", 255)
        found.append((_OF_A_TASK[name.lower()], count))
    return found


def _binding(given: str, program: str) -> str:
    """`closest` of `gres/gpu:closest`."""
    if not (found := re.fullmatch(r"gres/gpu:([^+]+)", given)):
        raise CommandError(f"{program}: error: --tres-bind={given}: only gres/gpu:BINDING is supported", 255)
    return re.sub(r"\b(map|mask):", r"\1_gpu:", found[1])


def _range_of(given: str, program: str) -> str:
    """`1-7` of `1,2,7` and of `1-8:2`."""
    ends = []
    for part in given.split(","):
        found = _SIZES.fullmatch(part)
        low, high, step = (int(found[1]), int(found[2] or found[1]), int(found[3] or 1)) if found else (0, 0, 0)
        if not (step and 0 < low <= high):
            raise CommandError(f'{program}: error: "{given}" is not a valid node count', 255)
        ends += [low, range(low, high + 1, step)[-1]]
    return f"{min(ends)}-{max(ends)}"
