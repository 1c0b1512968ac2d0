"""Ranks the results, and flags the operations that grow faster than their output needs.

An operation's *ratio* is its CPU time at the larger size, divided by that of a reference with the same kind of input.
Its *growth* is its CPU time at the larger size, divided by its own at the smaller one.
"""

from typing import NamedTuple

from bench.breadth.meter import Cost
from bench.breadth.operation import Case, Interface, Size, Sizes
from bench.report import align_columns

REFERENCES = {
    None: "host: flurm queue --jobs $RUNNING",
    Size.QUEUE: "host: flurm queue",
    Size.HISTORY: "host: sacct -X -S now-7days",
    Size.TASKS: "host: flurm show $ARRAY",
    Size.FILES: "host: flurm cp $BIG:many ~/tmp",
    Size.BYTES: "host: flurm cp $BIG:file ~/tmp",
}
"""The name of the reference for each kind of input. That for a constant cost counts at the smaller size."""
TOLERANCE = 1.5
NOISE = Cost(wall_ms=1000, cpu_ms=40, memory_mib=48)
"""Growth by less than this is never flagged."""
BUFFERED_BYTES = 8 << 20
"""A file of this size fills the buffers of a stream, so a larger one needs no more memory."""
MAX_NAME_LENGTH = 80
_HEADER = (
    "operation", "input", "ratio", "growth", "CPU ms", "", "wall ms", "", "MiB", "", "round trips", "",
    "grows too fast",
)  # fmt: skip


class Result(NamedTuple):
    """The cost of an operation at the two sizes."""

    case: Case
    smaller: Cost
    larger: Cost


def find_excess_growth(result: Result, smaller: Sizes, larger: Sizes) -> list[str]:
    """Return which of "wall", "CPU" and "memory" have grown faster than the operation's output."""
    grows = result.case.operation.grows
    factor = larger[grows] / smaller[grows] if grows else 1
    may_return_file = result.case.interface in (Interface.PYTHON, Interface.LAPTOP_PYTHON)
    is_streamed = grows is Size.BYTES and smaller[grows] >= BUFFERED_BYTES and not may_return_file
    needed = Cost(factor, factor, 1 if is_streamed else factor)
    measures = zip(("wall", "CPU", "memory"), result.smaller, result.larger, needed, NOISE, strict=False)
    return [name for name, before, after, need, noise in measures if after > TOLERANCE * need * before + noise]


def format_results(results: list[Result], smaller: Sizes, larger: Sizes) -> str:
    """Return the table of all results, with the worst ratio first, and then the flagged operations."""
    by_name = {result.case.name: result for result in results}

    def ratio_of(result: Result) -> float:
        grows = result.case.operation.grows
        if not (reference := by_name.get(REFERENCES[grows])):
            return float("inf")  # The reference has failed.
        return result.larger.cpu_ms / (reference.larger if grows else reference.smaller).cpu_ms

    rows = [_HEADER]
    flagged = []
    for result in sorted(results, key=ratio_of, reverse=True):
        case, before, after = result
        excess = ", ".join(find_excess_growth(result, smaller, larger))
        flagged += [f"  {case.name} ({excess})"] if excess else []
        grows = case.operation.grows
        pairs = ((before.cpu_ms, after.cpu_ms), (before.wall_ms, after.wall_ms), (before.memory_mib, after.memory_mib))
        rows.append((
            case.name[:MAX_NAME_LENGTH], grows.name.lower() if grows else "-", f"{ratio_of(result):.1f}",
            f"{after.cpu_ms / before.cpu_ms:.1f}", *(f"{value:,.0f}" for pair in pairs for value in pair),
            str(before.round_trips or ""), str(after.round_trips or ""), excess,
        ))  # fmt: skip
    legend = ["Each pair of columns is the smaller and the larger size. A ratio compares CPU time with, for the input"]
    legend += [f"  {size.name.lower() if size else '-':8} {name}" for size, name in REFERENCES.items()]
    verdict = f"{len(flagged)} of {len(results)} operations grow faster than their output needs"
    return "\n".join([*align_columns(rows, (0, 1, 12)), "", *legend, "", verdict, *flagged])
