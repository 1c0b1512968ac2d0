"""The configuration file of `srun --multi-prog`, which assigns a program to each task.

    # tasks          program and arguments; %t is the task ID, %o its offset among the line's tasks
    0,4-5            ./server --rank %t
    *                ./worker "two words"

A task uses the first line that lists it, and * matches all tasks. A backslash continues a line. Nothing is substituted
inside single quotes or after a backslash. The task parses the text itself, because it comes from the user.
"""

import re

_TOKEN = re.compile(r"""(?:[^\s"'\\]|\\.|"[^"]*"|'[^']*')+""", re.DOTALL)
_QUOTED_OR_SPECIFIER = re.compile(r"""\\(.)|'([^']*)'|"([^"]*)"|(%[to])""", re.DOTALL)


def multi_prog_command(text: str, task_id: int) -> list[str]:
    """Return a task's argv from a --multi-prog file, or an empty list if no line matches."""
    for tasks, *tokens in _tokenize_lines(text):
        offset = _task_offset(tasks, task_id)
        if offset is not None:
            return [_expand_token(token, task_id, offset) for token in tokens]
    return []


def multi_prog_task_count(text: str) -> int:
    """Return the number of tasks needed to cover every task ID that a --multi-prog file lists."""
    ranges = (tasks for tasks, *_ in _tokenize_lines(text) if re.fullmatch(r"[0-9,-]+", tasks))
    return max((int(number) + 1 for tasks in ranges for number in re.findall(r"[0-9]{1,9}", tasks)), default=0)


def _tokenize_lines(text: str) -> list[list[str]]:
    """Split a --multi-prog file into the words of each non-empty line, joining continued lines.

    The words keep their quotes and escapes.
    """
    joined = re.sub(r"\\(\r\n?|\n)", " ", text)
    return [tokens for line in joined.splitlines() if (tokens := _TOKEN.findall(line))]


def _expand_token(token: str, task_id: int, offset: int) -> str:
    """Unquote a word of a --multi-prog file, replacing %t with `task_id` and %o with `offset`."""

    def substitute(match: re.Match[str]) -> str:
        """Return the replacement for one escape, quoted string or % specifier."""
        literal, template = match[1] or match[2], match[3] or match[4] or ""
        return literal or template.replace("%t", str(task_id)).replace("%o", str(offset))

    return _QUOTED_OR_SPECIFIER.sub(substitute, token)


def _task_offset(tasks: str, task_id: int) -> int | None:
    """Return a task's index within a range list such as 0,4-5, or None if it is not listed."""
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
