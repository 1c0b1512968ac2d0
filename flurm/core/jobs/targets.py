"""Which array tasks and which jobs a user means: `0-15:4,20%2` of --array, `12`, `12_3` or `12_[1-3,7]` of scancel.

Such texts are read here, once and before there is a command: commands hold an `ArrayRequest` or a `Target`, which every
controller applies, and applies again after a restart, without reading anything. Reading takes time in proportion to the
text and to the tasks it names, whatever it says.
"""

import re
from collections.abc import Iterable

from flurm.core.records.bits import EMPTY, Mask, as_mask, bits_of, keep_mask
from flurm.core.records.record import Record

MOST_TASKS = 4_000_001
"""No array has more."""
_MOST_NAMED = 64_000_000
"""So many a list may name, counting what it names twice."""

_PART = re.compile(r"([0-9]{1,10})(?:-([0-9]{1,10})(?::([0-9]{1,10}))?)?")
_LIMIT, _STEP, _THROTTLE = re.compile(r"%([0-9]{1,10})"), re.compile(r":([0-9]{1,10})"), re.compile(r"%[^,]*")
_TARGET = re.compile(r"\+?([0-9]{1,40})(?:_(\*|[0-9\[][^*]*)|\+([0-9]{1,4}))?")
_HIGHEST_JOB_ID = 0xFFFFFFFF


class ArrayRequest(Record, frozen=True):
    """The tasks of a new array, and how many of them may run at once (0: all)."""

    tasks: Mask = EMPTY
    max_running: int = 0
    step: int = 0
    """What stands behind its first colon, else 1; 0 where that is not known."""

    def __post_init__(self) -> None:
        if type(self.tasks) is not Mask:
            keep_mask(self, "tasks")


class Target(Record, frozen=True):
    """A job as a user names it. `tasks` None means the job, or the whole array."""

    job_id: int
    tasks: Mask | None = None
    part: int | None = None
    """Of a heterogeneous job: `12+1`."""

    def __post_init__(self) -> None:
        if self.tasks is not None and type(self.tasks) is not Mask:
            keep_mask(self, "tasks")

    def __str__(self) -> str:
        if self.tasks is None:
            return str(self.job_id) if self.part is None else f"{self.job_id}+{self.part}"
        text = describe(self.tasks)
        return f"{self.job_id}_{text}" if text.isdigit() else f"{self.job_id}_[{text}]"


def together(targets: Iterable[Target]) -> list[Target]:
    """The same jobs, each named once."""
    found: dict[tuple[int, int | None], Target] = {}
    for target in targets:
        known = found.setdefault((target.job_id, target.part), target)
        if known is not target:
            tasks = None if known.tasks is None or target.tasks is None else as_mask(known.tasks | target.tasks)
            found[target.job_id, target.part] = target.with_(tasks=tasks)
    return list(found.values())


def parse_array(text: str, max_array_size: int = MOST_TASKS) -> ArrayRequest | None:
    """Read a --array text; None where it is not one or a task id is too large.

    As in Slurm the limit is a number after `%`, where there is one (`--array=1-9%$LIMIT`), behind whichever item of the
    list, and items may be empty.
    """
    most, step = _LIMIT.search(text), _STEP.search(text)
    listed = filter(None, _THROTTLE.sub("", text).lstrip().removeprefix("[").removesuffix("]").split(","))
    tasks = parse_tasks(",".join(listed), max_array_size)
    return ArrayRequest(tasks, int(most[1]) if most else 0, int(step[1]) if step else 1) if tasks else None


def parse_target(text: str, max_array_size: int = MOST_TASKS) -> Target | None:
    """Read a job's name as users write it and as scontrol sends it, without brackets; None where it is none."""
    found = _TARGET.fullmatch(text.strip())
    if found is None or int(found[1]) > _HIGHEST_JOB_ID:
        return None
    job_id, part = int(found[1]), found[2]
    if part is None or part == "*":
        return Target(job_id, part=int(found[3]) if found[3] else None)
    tasks = parse_tasks(part.removeprefix("[").partition("%")[0].removesuffix("]"), max_array_size)
    return None if tasks is None else Target(job_id, tasks)


def parse_tasks(text: str, max_array_size: int) -> Mask | None:
    """Read a list of task ids such as `0-15:4,20`; None where it is not one, or names too large an id."""
    ranges, named = [], 0
    for part in text.split(","):
        found = _PART.fullmatch(part.strip())
        if found is None:
            return None
        low, high, step = int(found[1]), int(found[2] or found[1]), int(found[3] or 1)
        if high < low or step < 1 or high >= max_array_size:
            return None
        ranges.append(range(low, high + 1, step))
        named += len(ranges[-1])
    return _union(ranges) if named <= _MOST_NAMED else None


def _union(ranges: list[range]) -> Mask:
    """The set of all members: written as digits, since each step of arithmetic on a long number copies all of it."""
    highest = max(each[-1] for each in ranges)
    digits = bytearray(b"0") * (highest + 1)
    for each in ranges:
        digits[each.start : each.stop : each.step] = b"1" * len(each)
    return as_mask(int(digits[::-1], 2))


def describe(tasks: int, max_running: int = 0) -> str:
    """A set of tasks as text, ranges folded: `0-3,7%2`."""
    firsts, lasts = bits_of(tasks & ~(tasks << 1)), bits_of(tasks & ~(tasks >> 1))
    text = ",".join(
        str(first) if first == last else f"{first}-{last}" for first, last in zip(firsts, lasts, strict=True)
    )
    return f"{text}%{max_running}" if max_running else text
