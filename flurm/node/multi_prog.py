"""srun's `--multi-prog`: a text that says which program each task runs.

    # tasks          program and arguments; %t is the task's number, %o its place among the line's tasks
    0,4-5            ./server --rank %t
    *                ./worker "two words"

A task goes by the first line that names it; * stands for all. A backslash continues a line. Within single quotes
and after a backslash nothing is replaced. Read by the task itself: the text is its user's. Standard library only.
"""

from __future__ import annotations

import re

__all__ = ["command_of", "tasks_named"]

_WORD = re.compile(r"""(?:[^\s"'\\]|\\.|"[^"]*"|'[^']*')+""", re.DOTALL)
_PIECE = re.compile(r"""\\(.)|'([^']*)'|"([^"]*)"|(%[to])""", re.DOTALL)


def command_of(text: str, task_id: int) -> list[str]:
    """The program of a task and its arguments; empty where no line names it."""
    for tasks, *words in _lines(text):
        place = _place(tasks, task_id)
        if place is not None:
            return [_meant(word, task_id, place) for word in words]
    return []


def tasks_named(text: str) -> int:
    """How many tasks it takes for each to run that a line names by its number."""
    named = (tasks for tasks, *_ in _lines(text) if re.fullmatch(r"[0-9,-]+", tasks))
    return max((int(number) + 1 for tasks in named for number in re.findall(r"[0-9]{1,9}", tasks)), default=0)


def _lines(text: str) -> list[list[str]]:
    whole = re.sub(r"\\(\r\n?|\n)", " ", text.removeprefix("\ufeff"))
    return [words for line in whole.splitlines() if (words := _WORD.findall(line))]


def _meant(word: str, task_id: int, place: int) -> str:
    """A word without its quotes, and with the task's numbers."""

    def piece(found: re.Match[str]) -> str:
        kept, filled = found[1] or found[2], found[3] or found[4] or ""
        return kept or filled.replace("%t", str(task_id)).replace("%o", str(place))

    return _PIECE.sub(piece, word)


def _place(tasks: str, task_id: int) -> int | None:
    """Where a task stands among those that are named, as 0,4-5; None where it does not."""
    if tasks == "*":
        return task_id
    before = 0
    for part in tasks.split(","):
        first, _, last = part.partition("-")
        if not (first.isdecimal() and (last or first).isdecimal()):
            return None
        if int(first) <= task_id <= int(last or first):
            return before + task_id - int(first)
        before += int(last or first) - int(first) + 1
    return None
