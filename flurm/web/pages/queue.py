"""Choosing and ordering among a hundred thousand jobs, in the interpreter that also runs the cluster.

Most filters and all counts look at one job of each kind (`kinds`). Ordering is done in pieces that are merged as far as
the page reaches: a sort holds every other thread until it is done.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, groupby, islice
from typing import Any, NamedTuple

from flurm.bridge.context import Context
from flurm.bridge.states import job_state_compact, job_state_named
from flurm.core.jobs.targets import parse_target
from flurm.core.records.case import lowered
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.web.pages import rows
from flurm.web.pages.kinds import Kind
from flurm.web.pages.visit import Trouble, Visit

__all__ = ["GROUPS", "ORDERS", "Chosen", "choose", "name_filter"]

PAGE = 200
PIECE = 2048

Order = Callable[[Job, Context], Any]
ORDERS: dict[str, Order] = {
    "job": lambda job, _: (job.array.job_id, job.array.task_id or 0) if job.array else (job.id, 0),
    "name": lambda job, _: job.script.name.casefold(),
    "user": lambda job, _: rows.user_of(job),
    "account": lambda job, _: job.spec.account or "",
    "partition": lambda job, _: job.partition,
    "state": lambda job, _: (job.state, job.flags),
    "time": lambda job, context: rows.used_s(job, context.now_s),
    "cpus": lambda job, _: rows.cpus_of(job),
    "gpus": lambda job, _: rows.gpus_of(job),
    "priority": lambda job, _: job.priority,
    "submitted": lambda job, _: job.submit_s,
}
"""What `sort` in the address may name; a `-` before it turns the order round."""
GROUPS: dict[str, Callable[[Job], bool]] = {
    "queue": lambda job: not job.state.is_finished or job.is_completing,
    "running": lambda job: job.state is JobState.RUNNING,
    "pending": lambda job: job.state is JobState.PENDING,
    "ended": lambda job: job.state.is_finished,
    "all": lambda job: True,
}
"""What `state` may name, beside squeue's words."""
_IS_OF: dict[str, Callable[[Job, str], bool]] = {
    "user": rows.is_of,
    "account": lambda job, name: lowered(name) == lowered(job.spec.account or ""),
    "partition": lambda job, name: name in job.possible_partitions,
}


class Chosen(NamedTuple):
    """A page of jobs, how many there are before it and in all, and how many each of GROUPS would have."""

    jobs: list[Job]
    before: int
    total: int
    counts: Counter[str]


def choose(kinds: list[Kind], visit: Visit) -> Chosen:
    """The jobs that an address asks for. Raises Trouble."""
    context, query = visit.context, visit.query
    is_in_state, kinds = _state_filter(query.get("state") or "queue"), _filtered(kinds, query)
    counts = Counter({name: sum(len(k.jobs) for k in kinds if has(k.first)) for name, has in GROUPS.items()})
    kinds = [kind for kind in kinds if is_in_state(kind.first)]
    total = sum(len(kind.jobs) for kind in kinds)
    before = visit.before(total, PAGE)
    ordered = _by_column(kinds, context, query["sort"]) if query.get("sort") else _as_squeue(kinds, context)
    return Chosen(list(islice(ordered, before, before + PAGE)), before, total, counts)


def _state_filter(given: str) -> Callable[[Job], bool]:
    if given in GROUPS:
        return GROUPS[given]
    words = {word: job_state_named(word) for word in given.split(",")}
    if unknown := [word for word, state in words.items() if state is None]:
        known = f"Valid states are {', '.join(GROUPS)}, and squeue's state names such as failed, timeout or PD."
        raise Trouble(400, f"Unknown job state “{unknown[0]}”", known)
    codes = {job_state_compact(state or 0) for state in words.values()}
    return lambda job: not codes.isdisjoint(map(job_state_compact, (job.state, job.state | int(job.flags))))


def name_filter(query: Mapping[str, str]) -> Callable[[Job], bool]:
    """Whether a job is of one of the users, of the accounts and of the partitions that an address names."""
    tests = [
        (fits, names)
        for key, fits in _IS_OF.items()
        if (names := {each.strip() for each in query.get(key, "").split(",")} - {""})  # names may have blanks
    ]
    return lambda job: all(any(fits(job, name) for name in names) for fits, names in tests)


def _filtered(kinds: list[Kind], query: Mapping[str, str]) -> list[Kind]:
    is_named = name_filter(query)
    kinds = [kind for kind in kinds if is_named(kind.first)]
    if node := query.get("node"):
        kinds = [Kind(first, [job for job in jobs if node in job.node_names]) for first, jobs in kinds]
    if text := query.get("q", "").strip().casefold():
        found = _search(text)
        kinds = [Kind(first, list(filter(found, jobs))) for first, jobs in kinds]
    return kinds


def _search(text: str) -> Callable[[Job], bool]:
    """A piece of a job's name, or its id: that of an array means all its tasks."""
    if (target := parse_target(text)) is None:
        return lambda job: text in job.script.name.casefold()
    return lambda job: rows.is_meant(job, target) or text in job.script.name.casefold()


def _as_squeue(kinds: list[Kind], context: Context) -> Iterator[Job]:
    """By partition, by the state's letters, the highest priority first; then the latest start."""

    def place(kind: Kind) -> tuple[str, str]:
        return ",".join(kind.first.possible_partitions), job_state_compact(rows.state_number(kind.first))

    for _, alike in groupby(sorted(kinds, key=place), place):
        yield from _ordered(alike, lambda job: (-job.priority, -job.start_s, job.id))


def _by_column(kinds: list[Kind], context: Context, sort: str) -> Iterator[Job]:
    if (order := ORDERS.get(sort.removeprefix("-"))) is None:
        raise Trouble(400, f"Jobs cannot be sorted by “{sort}”", f"Valid sort keys are {', '.join(ORDERS)}.")
    return _ordered(kinds, lambda job: (order(job, context), job.id), falling=sort.startswith("-"))


def _ordered(kinds: Iterable[Kind], key: Callable[[Job], Any], *, falling: bool = False) -> Iterator[Job]:
    jobs, pieces = chain.from_iterable(kind.jobs for kind in kinds), []
    while piece := sorted(islice(jobs, PIECE), key=key, reverse=falling):
        pieces.append(piece)
    return heapq.merge(*pieces, key=key, reverse=falling)
