"""Which of a step's cards each of its tasks on a node is shown: srun's --gpu-bind and --tres-bind."""

from __future__ import annotations

import re
from collections.abc import Sequence

__all__ = ["bound", "wish_for"]

_NUMBER = re.compile(r"(0x[0-9a-f]{1,256}|[0-9]{1,9})(?:\*([0-9]{1,4}))?")


def wish_for(name: str, text: str | None) -> str:
    """What a launch says of one name: `closest` of `gres/gpu:closest+gres/nic:none`."""
    parts = (each.removeprefix("gres/").partition(":") for each in re.split(r"[+;]", text or ""))
    return next((wish.lower() for named, _, wish in parts if named == name), "")


def bound(wish: str, cards: Sequence[int], tasks: Sequence[int], numbers: Sequence[int]) -> list[list[int]]:
    """For each task the places of its cards. `cards` are the cores near each, `tasks` those that each runs on, 0 for
    any; `numbers` is what the cards are called. Who names none of the step's cards has none."""
    how, _, given = re.sub(r"^(verbose,)?([\w.-]+:(?=per_task))?", "", wish).partition(":")
    every = list(range(len(cards)))
    near = [[at for at in every if (cards[at] or -1) & (own or -1)] or every for own in tasks]
    listed = [
        int(number, 16 if "x" in number else 10) for number, times in _NUMBER.findall(given)[: len(tasks)]
        for _ in range(min(int(times or 1), len(tasks)))
    ]  # fmt: skip
    match how.removesuffix("_gpu") if listed or how == "closest" else "none":
        case "closest":
            return near
        case "single":
            return _in_turn(near, len(cards), 1, max(1, listed[0]))
        case "per_task":
            return _in_turn(near, len(cards), listed[0], 1)
        case "map" | "mask" as kind:
            masks = listed if kind == "mask" else [1 << min(each, 1024) for each in listed]
            return [[at for at in every if masks[n % len(masks)] >> numbers[at] & 1] for n in range(len(tasks))]
    return [every] * len(tasks)


def _in_turn(near: list[list[int]], count: int, each: int, tasks_on_one: int) -> list[list[int]]:
    """So many for each task, near ones first, and no card more often than it has to be."""
    uses, found = [0] * count, []
    for own in near:
        ranked = sorted((uses[at] // tasks_on_one, at not in own, at) for at in range(count))
        found.append(sorted(at for *_, at in ranked[:each]))
        for at in found[-1]:
            uses[at] += 1
    return found
