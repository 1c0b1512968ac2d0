"""Parse array specifications (`0-15:4,20%2`) and job id expressions (`12`, `12_3`, `12_[1-3,7]`).

Text is parsed once, before a command is created. Commands carry an `ArrayRequest` or a `Target`, so applying or
replaying them needs no parsing. For any input, parsing is linear in the length of the text and the number of tasks.
"""

import re
from collections.abc import Iterable

import msgspec

from flurm.core.records.bits import EMPTY, Mask, as_mask, bit_indexes, coerce_mask_field
from flurm.core.records.record import Record

MAX_ARRAY_TASKS = 4_000_001
"""The absolute limit on the size of an array."""
_MAX_LISTED_TASKS = 64_000_000
"""The most tasks that a list may name, counting duplicates."""

_RANGE = re.compile(r"([0-9]{1,10})(?:-([0-9]{1,10})(?::([0-9]{1,10}))?)?")
_LIMIT, _STEP, _THROTTLE = re.compile(r"%([0-9]{1,10})"), re.compile(r":([0-9]{1,10})"), re.compile(r"%[^,]*")
_TARGET = re.compile(r"\+?([0-9]{1,40})(?:_(\*|[0-9\[][^*]*)|\+([0-9]{1,4}))?")
_HIGHEST_JOB_ID = 0xFFFFFFFF


class ArrayRequest(Record, frozen=True):
    """The tasks of a new array, and how many of them may run at once (0: all)."""

    tasks: Mask = EMPTY
    max_running: int = 0
    step: int = 0
    """The number after the first colon, 1 if there is none, or 0 if unknown."""

    def __post_init__(self) -> None:
        """Convert `tasks` to a `Mask` if it was given as a plain integer."""
        if type(self.tasks) is not Mask:
            coerce_mask_field(self, "tasks")


class Target(Record, frozen=True):
    """A parsed job id expression. If `tasks` is None, it selects the whole job or array."""

    job_id: int
    tasks: Mask | None = None
    component: int | None = msgspec.field(default=None, name="part")
    """The hetjob offset, as in `12+1`."""

    def __post_init__(self) -> None:
        """Convert `tasks` to a `Mask` if it was given as a plain integer."""
        if self.tasks is not None and type(self.tasks) is not Mask:
            coerce_mask_field(self, "tasks")

    def __str__(self) -> str:
        """Format the job id expression as `12`, `12+1`, `12_3` or `12_[1-3,7]`."""
        if self.tasks is None:
            return str(self.job_id) if self.component is None else f"{self.job_id}+{self.component}"
        text = format_tasks(self.tasks)
        return f"{self.job_id}_{text}" if text.isdigit() else f"{self.job_id}_[{text}]"


def merge_targets(targets: Iterable[Target]) -> list[Target]:
    """Merge job id expressions that refer to the same job, combining their sets of array tasks."""
    merged: dict[tuple[int, int | None], Target] = {}
    for target in targets:
        existing = merged.setdefault((target.job_id, target.component), target)
        if existing is not target:
            tasks = None if existing.tasks is None or target.tasks is None else as_mask(existing.tasks | target.tasks)
            merged[target.job_id, target.component] = target.with_(tasks=tasks)
    return list(merged.values())


def parse_array(text: str, max_array_size: int = MAX_ARRAY_TASKS) -> ArrayRequest | None:
    """Parse an --array value. Return None if it is invalid or a task id is too large.

    As in Slurm, the `%` throttle may follow any item and may lack a number (`--array=1-9%$LIMIT`), and items may be
    empty.
    """
    throttle, step = _LIMIT.search(text), _STEP.search(text)
    items = filter(None, _THROTTLE.sub("", text).lstrip().removeprefix("[").removesuffix("]").split(","))
    tasks = parse_tasks(",".join(items), max_array_size)
    return ArrayRequest(tasks, int(throttle[1]) if throttle else 0, int(step[1]) if step else 1) if tasks else None


def parse_target(text: str, max_array_size: int = MAX_ARRAY_TASKS) -> Target | None:
    """Parse a job id expression, with or without brackets around its tasks. Return None if it is invalid."""
    matched = _TARGET.fullmatch(text.strip())
    if matched is None or int(matched[1]) > _HIGHEST_JOB_ID:
        return None
    job_id, task_text = int(matched[1]), matched[2]
    if task_text is None or task_text == "*":
        return Target(job_id, component=int(matched[3]) if matched[3] else None)
    tasks = parse_tasks(task_text.removeprefix("[").partition("%")[0].removesuffix("]"), max_array_size)
    return None if tasks is None else Target(job_id, tasks)


def parse_tasks(text: str, max_array_size: int) -> Mask | None:
    """Parse a task list such as `0-15:4,20` into a mask. Return None if it is invalid or too large."""
    ranges, total = [], 0
    for item in text.split(","):
        matched = _RANGE.fullmatch(item.strip())
        if matched is None:
            return None
        low, high, step = int(matched[1]), int(matched[2] or matched[1]), int(matched[3] or 1)
        if high < low or step < 1 or high >= max_array_size:
            return None
        ranges.append(range(low, high + 1, step))
        total += len(ranges[-1])
    return _ranges_to_mask(ranges) if total <= _MAX_LISTED_TASKS else None


def _ranges_to_mask(ranges: list[range]) -> Mask:
    """Return the union of ranges as a bitmask.

    The mask is built as a digit string, because every operation on a big integer copies it.
    """
    highest = max(span[-1] for span in ranges)
    digits = bytearray(b"0") * (highest + 1)
    for span in ranges:
        digits[span.start : span.stop : span.step] = b"1" * len(span)
    return as_mask(int(digits[::-1], 2))


def format_tasks(tasks: int, max_running: int = 0) -> str:
    """Format a task mask as ranges with an optional throttle, such as `0-3,7%2`."""
    firsts, lasts = bit_indexes(tasks & ~(tasks << 1)), bit_indexes(tasks & ~(tasks >> 1))
    text = ",".join(
        str(first) if first == last else f"{first}-{last}" for first, last in zip(firsts, lasts, strict=True)
    )
    return f"{text}%{max_running}" if max_running else text
