"""Filtering, sorting and paging of a queue of 100,000 jobs without stalling the controller.

Most filters and all counts examine one job per group (see `job_groups`). A sort blocks all other threads, so jobs are
sorted in small chunks, which are merged only as far as the requested page.
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, groupby, islice
from typing import Any, NamedTuple

from flurm.bridge.context import Context
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.name_case import ascii_lower
from flurm.slurm.state_names import format_job_state_compact, parse_job_state
from flurm.web.pages import rows
from flurm.web.pages.array_folding import ArrayFolder
from flurm.web.pages.job_groups import JobGroup, squeue_key
from flurm.web.pages.job_ids import parse_job_id
from flurm.web.pages.request import PageError, PageRequest

PAGE_SIZE = 200
SORT_CHUNK_SIZE = 2048
MAX_FILTER_NAMES = 100

SortKey = Callable[[Job, Context], Any]
SORT_KEYS: dict[str, SortKey] = {
    "job": lambda job, _: (job.array.job_id, job.array.task_id or 0) if job.array else (job.id, 0),
    "name": lambda job, _: job.script.name.casefold(),
    "user": lambda job, _: rows.owner_name(job),
    "account": lambda job, _: job.spec.account or "",
    "partition": lambda job, _: job.partition,
    "state": lambda job, _: (job.state, job.flags),
    "time": lambda job, context: rows.job_run_time_s(job, context.now_s),
    "cpus": lambda job, _: rows.cpu_count(job),
    "gpus": lambda job, _: rows.gpu_count(job),
    "priority": lambda job, _: job.priority,
    "submitted": lambda job, _: job.submit_s,
}
"""The allowed values of the `sort` query parameter. A leading `-` reverses the order."""
STATE_FILTERS: dict[str, Callable[[Job], bool]] = {
    "queue": lambda job: not job.state.is_finished or job.is_completing,
    "running": lambda job: job.state is JobState.RUNNING,
    "pending": lambda job: job.state is JobState.PENDING,
    "ended": lambda job: job.state.is_finished,
    "failed": lambda job: job.state.is_failure,
    "all": lambda job: True,
}
"""The allowed values of the `state` query parameter, in addition to squeue's state names."""
_NAME_MATCHERS: dict[str, Callable[[Job, str], bool]] = {
    "user": rows.is_owned_by,
    "account": lambda job, name: ascii_lower(name) == ascii_lower(job.spec.account or ""),
    "partition": lambda job, name: name in job.possible_partitions,
}


class JobSelection(NamedTuple):
    """One page of rows, its offset, the number of rows, and the jobs in each state, counting every array task."""

    rows: list[rows.JobRow]
    offset: int
    total: int
    counts: Counter[str]


def select_jobs(groups: list[JobGroup], page: PageRequest) -> JobSelection:
    """Filter, fold, sort and paginate jobs according to the query parameters. Raises PageError."""
    context, query = page.context, page.query
    is_in_state, groups = _state_filter(query.get("state") or "queue"), _filter_groups(groups, query, context.cluster)
    if (folder := ArrayFolder(page)).opened:
        groups = [group.with_jobs(folder.select(group.jobs)) for group in groups]
    counts, by_state, groups = Counter(dict.fromkeys(STATE_FILTERS, 0)), _by_partition_and_state(groups), []
    for alike in by_state:
        size = sum(group.total for group in alike)
        counts.update({name: size for name, matches in STATE_FILTERS.items() if matches(alike[0].first)})
        groups += alike if is_in_state(alike[0].first) else ()
    if context.cluster.arrays:
        groups = [JobGroup(first, folder.fold(jobs), size) for first, jobs, size in groups]
    total = sum(len(group.jobs) for group in groups)
    offset = page.list_offset(total, PAGE_SIZE)
    ordered = _sort_by_column(groups, context, query["sort"]) if query.get("sort") else _sort_like_squeue(groups)
    return JobSelection(list(map(folder.row, islice(ordered, offset, offset + PAGE_SIZE))), offset, total, counts)


def _by_partition_and_state(groups: list[JobGroup]) -> Iterable[list[JobGroup]]:
    """Collect the groups that differ only in user or account, so that their state is examined once."""
    collected = defaultdict(list)
    for group in groups:
        job = group.first
        collected[job.possible_partitions, job.state, job.flags, job.suspension.by_signal].append(group)
    return collected.values()


def _state_filter(text: str) -> Callable[[Job], bool]:
    """Return a job predicate for the `state` query parameter. Raises PageError for an unknown state."""
    if text in STATE_FILTERS:
        return STATE_FILTERS[text]
    states = {name: parse_job_state(name) for name in text.split(",")}
    if unknown := [name for name, state in states.items() if state is None]:
        hint = f"Valid states are {', '.join(STATE_FILTERS)}, and squeue's state names such as timeout or PD."
        raise PageError(400, f"Unknown job state “{unknown[0]}”", hint)
    codes = {format_job_state_compact(state or 0) for state in states.values()}
    return lambda job: not codes.isdisjoint(map(format_job_state_compact, (job.state, job.state | int(job.flags))))


def name_filter(query: Mapping[str, str]) -> Callable[[Job], bool]:
    """Return a job predicate for the `user`, `account` and `partition` query parameters. Raises PageError."""
    if any(query.get(key, "").count(",") >= MAX_FILTER_NAMES for key in _NAME_MATCHERS):
        raise PageError(400, "The filter is too long", f"A filter may list at most {MAX_FILTER_NAMES} names.")
    tests = [
        (matches, names)
        for key, matches in _NAME_MATCHERS.items()
        if (names := {item.strip() for item in query.get(key, "").split(",")} - {""})  # Names may contain spaces.
    ]
    return lambda job: not tests or all(any(matches(job, name) for name in names) for matches, names in tests)


def _filter_groups(groups: list[JobGroup], query: Mapping[str, str], cluster: Cluster) -> list[JobGroup]:
    """Apply the user, account, partition, node and search filters to the job groups."""
    matches_names = name_filter(query)
    groups = [group for group in groups if matches_names(group.first)]
    if node := query.get("node"):
        groups = [group.with_jobs([job for job in group.jobs if node in job.node_names]) for group in groups]
    if text := query.get("q", "").strip().casefold():
        matches_text = search_filter(text, cluster)
        groups = [group.with_jobs(list(filter(matches_text, group.jobs))) for group in groups]
    return groups


def search_filter(text: str, cluster: Cluster) -> Callable[[Job], bool]:
    """Return a predicate that matches a job's ID or part of its name. An array's ID matches all its tasks."""
    if (target := parse_job_id(text, cluster)) is None:
        return lambda job: text in job.script.name.casefold()
    return lambda job: rows.matches_target(job, target) or text in job.script.name.casefold()


def _sort_like_squeue(groups: list[JobGroup]) -> Iterator[Job]:
    """Yield jobs ordered by partition, state code, highest priority and then latest start."""

    def shared_key(alike: list[JobGroup]) -> tuple[str, str]:
        """Return the partition list and compact state code that the jobs of these groups share."""
        job = alike[0].first
        return ",".join(job.possible_partitions), format_job_state_compact(rows.wire_job_state(job))

    for _, same_key in groupby(sorted(_by_partition_and_state(groups), key=shared_key), shared_key):
        yield from heapq.merge(*(group.jobs for alike in same_key for group in alike), key=squeue_key)


def _sort_by_column(groups: list[JobGroup], context: Context, sort: str) -> Iterator[Job]:
    """Sort the groups' jobs by the web UI column `sort`, in reverse if it starts with "-".

    Raises PageError for an unknown column.
    """
    if (sort_key := SORT_KEYS.get(sort.removeprefix("-"))) is None:
        raise PageError(400, f"Jobs cannot be sorted by “{sort}”", f"Valid sort keys are {', '.join(SORT_KEYS)}.")
    return _sort_in_chunks(groups, lambda job: (sort_key(job, context), job.id), reverse=sort.startswith("-"))


def _sort_in_chunks(groups: Iterable[JobGroup], key: Callable[[Job], Any], *, reverse: bool = False) -> Iterator[Job]:
    """Sort the groups' jobs in small chunks and return a lazy merge of them."""
    jobs, chunks = chain.from_iterable(group.jobs for group in groups), []
    while chunk := sorted(islice(jobs, SORT_CHUNK_SIZE), key=key, reverse=reverse):
        chunks.append(chunk)
    return heapq.merge(*chunks, key=key, reverse=reverse)
