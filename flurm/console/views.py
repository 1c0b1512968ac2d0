"""The output of `flurm nodes list` and `flurm plan`, as JSON objects.

The controller fills these from its state for administrators, and `flurm.cli.user_view` from Slurm's RPCs for users.
"""

from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from typing import Any, NamedTuple

from flurm.core.records.enums import NodeFlag, NodeState
from protocol.constants import NODE_STATE_BASE, NodeStateFlag


class Use(NamedTuple):
    """The allocated and total amounts of one of a node's resources."""

    allocated: int | float
    total: int | float

    def __str__(self) -> str:
        return f"{self.allocated}/{self.total}"


class PlanRow(NamedTuple):
    """A job's run or a reservation. Without a time, `end` is "suspended", or "none" if there is no time limit."""

    start_s: int
    end: int | str
    job: str
    name: str | None
    user: str
    nodes: str
    unknown: tuple[str, ...] = ()
    """Which of "start" and "end" rest on a job without a time limit."""


def format_node_state(state: int) -> str:
    """Format a node's base state with its flags, such as "IDLE+DRAIN"."""
    flags = [str(flag.name) for flag in NodeFlag if state & flag]
    is_reserved = state & NodeStateFlag.RES and not state & NodeStateFlag.MAINT
    return "+".join([NodeState(state & NODE_STATE_BASE).name, *flags, *(["RESERVED"] if is_reserved else [])])


def describe_node(
    name: str, state: int, *, gpus: Use, cpus: Use, memory_mib: Use, jobs: int, reason: str | None
) -> dict[str, Any]:
    """Return a node's row in `flurm nodes list`."""
    return {
        "node": name,
        "state": format_node_state(state),
        **({"gpus": str(gpus)} if gpus.total else {}),
        "cpus": str(cpus),
        "memory_mib": str(memory_mib),
        "jobs": jobs,
        "reason": reason,
    }


def describe_plan(
    rows: Iterable[PlanRow], until_s: int, waiting: Counter[str], *, too_late: Iterable[str] = (), is_cut: bool = False
) -> dict[str, Any]:
    """Return the plan up to `until_s`, with its rows ordered by start and end.

    `waiting` counts the jobs still pending then by reason code, and `too_late` lists those that would miss their
    deadlines. `is_cut` means that the computation timed out.
    """
    formatted = [
        {
            "start": _format_timestamp(row.start_s),
            "end": row.end if isinstance(row.end, str) else _format_timestamp(row.end),
            "job": row.job,
            "name": row.name,
            "user": row.user,
            "nodes": row.nodes,
            **({"unknown": list(row.unknown)} if row.unknown else {}),
        }
        for row in sorted(rows, key=lambda row: (row.start_s, isinstance(row.end, str), row.end, row.job))
    ]
    until = _format_timestamp(until_s)
    plan = {"rows": formatted, "until": until, "is_cut": is_cut, "waiting": waiting.total(), "too_late": list(too_late)}
    return plan | ({"reasons": dict(waiting.most_common())} if waiting else {})


def list_unknown(is_start_unknown: bool, is_end_unknown: bool) -> tuple[str, ...]:
    """Return the value of `PlanRow.unknown`."""
    if is_start_unknown:
        return "start", "end"
    return ("end",) if is_end_unknown else ()


def _format_timestamp(time_s: int) -> str:
    """Format a time with its UTC offset, because the client may be in another time zone."""
    return datetime.fromtimestamp(time_s).astimezone().isoformat(" ", "minutes")
