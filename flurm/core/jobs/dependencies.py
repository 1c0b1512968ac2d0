"""Parse, evaluate and format job dependencies (sbatch(1), --dependency)."""

import re
from collections.abc import Container, Iterable
from itertools import chain

from flurm.core import pools
from flurm.core.compat.dispatch import versioned
from flurm.core.jobs.arrays import cancelled_placeholder, iter_array_records, records_for_tasks, sorted_records
from flurm.core.jobs.targets import MAX_ARRAY_TASKS, parse_tasks
from flurm.core.records import singleton_index
from flurm.core.records.array_index import EMPTY_ARRAY_INDEX, array_task_mask
from flurm.core.records.bits import bit_indexes
from flurm.core.records.burst_buffer import BufferStage
from flurm.core.records.cluster import Cluster
from flurm.core.records.dependency_index import AFTERCORR, ALL_TASKS, SINGLETON, DependencyTarget, dependency_target
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.federation import FederationPhase, cluster_bit, origin_of
from flurm.core.records.jobs import Dependency, Job

MAX_TOTAL_DEPENDENCIES = 1_000_000
"""The limit across all pending jobs, because dependencies stay in memory and are evaluated repeatedly."""
UNFULFILLED, FULFILLED, FAILED = "unfulfilled", "fulfilled", "failed"
KINDS = ("after", "afterany", "afterok", "afternotok", AFTERCORR, "afterburstbuffer", "expand", SINGLETON)
_BARE_JOB_ID = re.compile(r"[0-9]{1,10}(?:_(?:[0-9]{1,10}|\*))?")
_JOB = re.compile(r"([0-9]{1,10})(?:_([0-9]{1,10}|\*))?(?:\+([0-9]{1,10}))?")
_TASKS = re.compile(r"(?<=:)([0-9]{1,10})_\[([-,0-9]+)\]((?:\+[0-9]{1,10})?)")
_MAX_TASK_LISTS, _MAX_LISTED_TASKS = 16, 10_000
"""Limits for one dependency string. Each listed task becomes a separate dependency."""
_STATE_SUFFIX = re.compile(rf"\((?:{UNFULFILLED}|{FULFILLED}|{FAILED})\)")


def parse(text: str) -> tuple[Dependency, ...] | None:
    """Parse a string such as `afterok:1:2_3,after:4+5?singleton`. Return None if it is invalid.

    As in Slurm, a bare job id means afterany and may be followed only by other bare ids. A single `?` turns all
    separators into OR, and a delay applies only to `after`. The state suffixes that clients display are ignored.
    """
    expanded = _expand_task_lists(_STATE_SUFFIX.sub("", text))
    return None if expanded is None else _parse(expanded)


def _expand_task_lists(text: str) -> str | None:
    """Expand `afterok:7_[1-2]` to `afterok:7_1:7_2`. Return None if a list is invalid or too large."""
    pieces, remaining = _TASKS.split(text), _MAX_LISTED_TASKS
    expanded = [pieces[0]]
    for job, listed, delay, rest in zip(*[iter(pieces[1:])] * 4, strict=True):
        tasks = parse_tasks(listed, MAX_ARRAY_TASKS)
        if tasks is None or (remaining := remaining - tasks.bit_count()) < 0 or len(expanded) > _MAX_TASK_LISTS:
            return None
        expanded.append(":".join(f"{job}_{task}{delay}" for task in bit_indexes(tasks)) + rest)
    return "".join(expanded)


def _parse(text: str) -> tuple[Dependency, ...] | None:
    """Parse a dependency string whose task lists are already expanded. Return None if it is invalid."""
    any_of = "?" in text
    parsed: dict[Dependency, None] = {}
    saw_bare_id = False
    for part in re.split(r"[,?]", text):
        if _BARE_JOB_ID.fullmatch(part) and not any_of:
            saw_bare_id, part = True, f"afterany:{part}"
        elif saw_bare_id:
            return None
        kind, _, jobs = part.strip().partition(":")
        kind = kind.lower()
        if kind == SINGLETON and not jobs:
            parsed[Dependency(kind=SINGLETON, any_of=any_of)] = None
            continue
        if kind not in KINDS or kind in (SINGLETON, "expand") or not jobs:
            return None
        for job in jobs.split(":"):
            dependency = _parse_job(kind, job, any_of)
            if dependency is None:
                return None
            parsed[dependency] = None
    return tuple(parsed)


def _parse_job(kind: str, text: str, any_of: bool) -> Dependency | None:
    """Parse `job[_task][+minutes]` into a dependency, or return None if it is invalid."""
    matched = _JOB.fullmatch(text.lstrip())
    if matched is None:
        return None
    task = matched[2]
    return Dependency(
        kind=kind,
        job_id=int(matched[1]),
        task_id=min(int(task), MAX_ARRAY_TASKS) if task and task != "*" else None,
        delay_min=int(matched[3] or 0),
        any_of=any_of,
    )


def has_capacity(cluster: Cluster, count: int, uid: int | None) -> bool:
    """Return whether `count` more job dependencies fit under the cluster-wide limit.

    With a `uid`, the extra reserve for users who have few dependencies may be used too.
    """
    if not count or cluster.conditions + count <= MAX_TOTAL_DEPENDENCIES:
        return True
    return pools.admits_job(cluster, MAX_TOTAL_DEPENDENCIES, cluster.dependent, uid, count)


def mark_whole_arrays(cluster: Cluster, requested: tuple[Dependency, ...]) -> tuple[Dependency, ...]:
    """Set `whole_array` on the dependencies that name an existing array without a task id."""
    return tuple(
        dependency.with_(whole_array=True)
        if dependency.task_id is None and dependency.job_id in cluster.arrays
        else dependency
        for dependency in requested
    )


def queue_aftercorr_check(cluster: Cluster, job: Job) -> Cluster:
    """Mark a pending array's aftercorr targets for re-evaluation, because some tasks may already be eligible."""
    if job.array is None or job.array.task_id is not None or job.state is not JobState.PENDING:
        return cluster
    changed = {
        dependency.job_id: ALL_TASKS
        for dependency in job.dependencies
        if dependency.kind == AFTERCORR and dependency.whole_array
    }
    return cluster.with_(changed_targets=cluster.changed_targets.update(changed)) if changed else cluster


def format_dependencies(dependencies: tuple[Dependency, ...]) -> str | None:
    """Format the unfulfilled and failed dependencies with their states, or return None if there are none."""
    remaining = [d for d in dependencies if d.state != FULFILLED]
    if not remaining:
        return None
    return ("?" if remaining[0].any_of else ",").join(f"{_format_dependency(d)}({d.state})" for d in remaining)


def _format_dependency(dependency: Dependency) -> str:
    """Format one dependency in --dependency syntax, without its state."""
    if dependency.kind == SINGLETON:
        return SINGLETON
    task = "_*" if dependency.whole_array else "" if dependency.task_id is None else f"_{dependency.task_id}"
    delay = f"+{dependency.delay_min}" if dependency.delay_min else ""
    return f"{dependency.kind}:{dependency.job_id}{task}{delay}"


def unconfirmed_siblings(cluster: Cluster, job: Job, dependency: Dependency) -> list[int]:
    """Return the federation siblings that have not yet cleared a local job's singleton dependency."""
    federation = cluster.federation
    if federation is None or dependency.kind != SINGLETON or cluster.settings.singletons_are_local:
        return []
    is_local = origin_of(job.id) == federation.own
    return [sibling for sibling in federation.siblings if is_local and not dependency.agreed & cluster_bit(sibling)]


def is_remote(cluster: Cluster, dependency: Dependency) -> bool:
    """Return whether another cluster of the federation must evaluate the dependency.

    Jobs from an earlier membership of this cluster are local, even if their id encodes a different cluster id.
    """
    if cluster.federation is None or not cluster.federation.is_foreign(dependency.job_id):
        return False
    job = cluster.jobs.get(dependency.job_id)
    return job is None or job.federation is not None


class DependencyEvaluator:
    """An evaluator of dependencies against one cluster state.

    It caches results, because thousands of jobs may depend on the same target. If `changed` is given, only dependencies
    on those targets are re-evaluated.
    """

    def __init__(self, cluster: Cluster, now_s: int, changed: Container[DependencyTarget] | None = None) -> None:
        """Prepare to evaluate job dependencies against `cluster` at `now_s`, with an empty cache.

        If `changed` is given, only dependencies on those job ids or singleton names are re-evaluated.
        """
        self._cluster, self._now_s, self._changed = cluster, now_s, changed
        self._states: dict[Dependency, str] = {}

    def evaluate(self, job: Job, dependency: Dependency) -> Dependency:
        """Return a job's dependency with its current state, or the same object if it is unchanged."""
        if dependency.state == FULFILLED:
            return dependency
        if self._changed is not None and dependency_target(job, dependency) not in self._changed:
            return dependency
        if dependency.kind == SINGLETON:
            state = (
                UNFULFILLED
                if unconfirmed_siblings(self._cluster, job, dependency) or self._is_singleton_blocked(job)
                else FULFILLED
            )
        elif (federation := self._cluster.federation) is not None and is_remote(self._cluster, dependency):
            state = dependency.state if origin_of(dependency.job_id) in federation.members else FAILED
        elif dependency.kind == AFTERCORR and is_per_task(self._cluster, job, dependency):
            states = list(self._split_by_state(array_task_mask(job), dependency))
            state = states[0] if len(states) == 1 else UNFULFILLED
        else:
            state = self._cached_state(dependency)
        return dependency if state == dependency.state else dependency.with_(state=state)

    def group_tasks(self, job: Job) -> list[int]:
        """Partition an array's pending tasks into masks whose aftercorr dependencies have the same states."""
        groups = [array_task_mask(job)]
        for dependency in job.dependencies:
            is_open_aftercorr = dependency.kind == AFTERCORR and dependency.state != FULFILLED
            if is_open_aftercorr and is_per_task(self._cluster, job, dependency):
                groups = [subgroup for group in groups for subgroup in self._split_by_state(group, dependency).values()]
        return groups

    def targets(self, dependency: Dependency) -> list[Job]:
        """Return the job records that a dependency refers to."""
        cluster, job_id, task_id = self._cluster, dependency.job_id, dependency.task_id
        if dependency.whole_array:
            return [*sorted_records(cluster, job_id), *cancelled_placeholder(cluster, job_id)]
        if task_id is None:
            return [cluster.jobs[job_id]] if job_id in cluster.jobs else []
        cancelled = (job for job in cancelled_placeholder(cluster, job_id) if array_task_mask(job) >> task_id & 1)
        return records_for_tasks(cluster, job_id, 1 << task_id) or list(cancelled)

    def target_states(self, dependency: Dependency) -> set[str]:
        """Return the set of states that the dependency has for its targets."""
        awaits_failure = dependency.kind == "afternotok" and not dependency.whole_array
        if awaits_failure and has_special_exit(self._cluster, self.targets(dependency)):
            return {FULFILLED}
        targets_array = dependency.whole_array or dependency.task_id is not None
        if targets_array and _depends_on_end(dependency):
            return array_end_states(self._cluster, dependency)
        return self.record_states(dependency)

    def record_states(self, dependency: Dependency) -> set[str]:
        """Evaluate the dependency for each target record, stopping once the result is decided."""
        states, cluster, job_id = set(), self._cluster, dependency.job_id
        all_tasks = chain(iter_array_records(cluster, job_id), cancelled_placeholder(cluster, job_id))
        for other in all_tasks if dependency.whole_array else self.targets(dependency):
            states.add(_state_for_target(cluster, other, dependency, self._now_s))
            if UNFULFILLED in states and not _depends_on_end(dependency):
                break
        return states

    def _split_by_state(self, tasks: int, dependency: Dependency) -> dict[str, int]:
        """Split a task mask by aftercorr state. A task without a counterpart depends on the whole array."""
        states = {state: tasks & others for state, others in _tasks_by_state(self._cluster, dependency).items()}
        unmatched = tasks & ~sum(states.values())
        if unmatched:
            states[self._cached_state(dependency)] |= unmatched
        return {state: mask for state, mask in states.items() if mask}

    def _cached_state(self, dependency: Dependency) -> str:
        """Return the dependency's overall state, computing it only once."""
        state = self._states.get(dependency) or _combine_states(
            self._cluster, dependency, self.target_states(dependency)
        )
        self._states[dependency] = state
        return state

    def _is_singleton_blocked(self, job: Job) -> bool:
        """Return whether another job with the same user and name was submitted earlier or has started."""
        cluster, submission_id = self._cluster, _submission_id(job)
        same_name = map(
            cluster.jobs.__getitem__,
            singleton_index.job_ids_for(cluster.singleton_index, singleton_index.singleton_key(job)),
        )
        others = (other for other in same_name if _submission_id(other) != submission_id)
        return blocks_singleton(cluster, others, job)


def _depends_on_end(dependency: Dependency) -> bool:
    """Return whether the dependency is decided by the end of its target alone."""
    return dependency.kind not in ("after", "afterburstbuffer")


@versioned
def has_special_exit(cluster: Cluster, targets: list[Job]) -> bool:
    """Return whether a target is held in SPECIAL_EXIT, which means that its run failed although it is pending."""
    return any(job.flags & JobFlag.SPECIAL_EXIT and job.is_pending and not job.completing for job in targets)


@versioned
def array_end_states(cluster: Cluster, dependency: Dependency) -> set[str]:
    """Return the states of a dependency on the end of an array or task, using the array's index."""
    task_mask = -1 if dependency.whole_array or dependency.task_id is None else 1 << dependency.task_id
    return {state for state, tasks in _tasks_by_state(cluster, dependency).items() if tasks & task_mask}


@versioned
def is_per_task(cluster: Cluster, job: Job, dependency: Dependency) -> bool:
    """Return whether an aftercorr dependency is between two arrays, and so is evaluated task by task."""
    return dependency.whole_array and job.array is not None


@versioned
def blocks_singleton(cluster: Cluster, others: Iterable[Job], job: Job) -> bool:
    """Return whether one of `others` belongs to an earlier submission than the singleton job, or has started."""
    submission_id = _submission_id(job)
    return any(_submission_id(other) < submission_id or not other.is_pending or other.is_on_sibling for other in others)


def earliest_submission(cluster: Cluster, name: singleton_index.SingletonKey) -> list[Job]:
    """Return the records of the earliest submission among the jobs with this user and name."""
    jobs = [*map(cluster.jobs.__getitem__, singleton_index.job_ids_for(cluster.singleton_index, name))]
    ids = [*map(_submission_id, jobs)]
    first = min(ids, default=0)
    return [job for job, submission_id in zip(jobs, ids, strict=True) if submission_id == first]


def _submission_id(job: Job) -> int:
    """Return the id of the job's array, of its first hetjob component, or of the job itself."""
    if job.array is not None:
        return job.array.job_id
    return job.het_components[0] if job.het_components else job.id


def evaluate_job(
    cluster: Cluster, job: Job, now_s: int, evaluator: DependencyEvaluator | None = None
) -> tuple[tuple[Dependency, ...], str]:
    """Return a job's updated dependencies and their overall state. The tuple is empty once they are fulfilled."""
    if not job.dependencies:
        return (), FULFILLED
    evaluator = evaluator or DependencyEvaluator(cluster, now_s)
    evaluated = tuple([evaluator.evaluate(job, dependency) for dependency in job.dependencies])
    states = {dependency.state for dependency in evaluated}
    if evaluated[0].any_of:
        if FULFILLED in states:
            return (), FULFILLED
        return evaluated, UNFULFILLED if UNFULFILLED in states else FAILED
    if FAILED in states:
        return evaluated, FAILED
    return (evaluated, UNFULFILLED) if UNFULFILLED in states else ((), FULFILLED)


def _combine_states(cluster: Cluster, dependency: Dependency, states: set[str]) -> str:
    """Reduce the states of a dependency's targets to the state of the dependency."""
    if not states:
        return state_without_target(cluster, dependency)
    precedence = (
        (UNFULFILLED, FULFILLED, FAILED) if dependency.kind == "afternotok" else (FAILED, UNFULFILLED, FULFILLED)
    )
    return next(state for state in precedence if state in states)


@versioned
def state_without_target(cluster: Cluster, dependency: Dependency) -> str:
    """Return the state of a dependency whose target was purged or never existed. An earlier failure still counts."""
    return FAILED if dependency.kind == "afternotok" or dependency.state == FAILED else FULFILLED


def known_tasks(cluster: Cluster, array_id: int) -> int:
    """Return the mask of the array's tasks whose state is known."""
    return sum(_tasks_by_state(cluster, Dependency(AFTERCORR, array_id)).values())


def _tasks_by_state(cluster: Cluster, dependency: Dependency) -> dict[str, int]:
    """Return the task masks of the target array, keyed by the dependency state that they produce."""
    members = cluster.arrays.get(dependency.job_id, EMPTY_ARRAY_INDEX)
    masks = {UNFULFILLED: members.unfinished, FULFILLED: 0, FAILED: 0}
    masks[_state_after_end(dependency, succeeded=True)] |= members.succeeded
    cancelled = sum(map(array_task_mask, cancelled_placeholder(cluster, dependency.job_id)))
    masks[_state_after_end(dependency, succeeded=False)] |= members.failed | cancelled
    return masks


def _state_for_target(cluster: Cluster, target: Job, dependency: Dependency, now_s: int) -> str:
    """Return the state of a dependency with respect to one target record."""
    if dependency.kind == "after":
        runs_remotely = target.federation is not None and target.federation.phase is FederationPhase.AWAY
        start_s = (target.state is not JobState.PENDING or runs_remotely) and (target.start_s or target.end_s)
        return FULFILLED if start_s and is_delay_over(cluster, dependency, start_s, now_s) else UNFULFILLED
    if not has_ended(cluster, target) or (
        dependency.kind == "afterburstbuffer" and target.buffer_stage not in (None, BufferStage.COMPLETE)
    ):
        return UNFULFILLED
    return _state_after_end(dependency, succeeded=target.state is JobState.COMPLETED)


@versioned
def is_delay_over(cluster: Cluster, dependency: Dependency, start_s: int, now_s: int) -> bool:
    """Return whether the delay of an `after` dependency has passed since its target started."""
    # Without a delay, the times are not compared, because start_s may be from another leader's clock.
    return not dependency.delay_min or now_s >= start_s + 60 * dependency.delay_min


@versioned
def has_ended(cluster: Cluster, target: Job) -> bool:
    """Return whether a dependency's target job has finished and is no longer COMPLETING."""
    return target.state.is_finished and not target.is_completing


def _state_after_end(dependency: Dependency, *, succeeded: bool) -> str:
    """Return the state of a dependency whose target has finished."""
    if dependency.kind in ("afterok", AFTERCORR):
        return FULFILLED if succeeded else FAILED
    if dependency.kind == "afternotok":
        return FAILED if succeeded else FULFILLED
    return FULFILLED
