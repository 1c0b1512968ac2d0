"""Dependencies between jobs: reading them, testing them, showing them (sbatch(1), --dependency)."""

import re
from collections.abc import Container
from itertools import chain

from flurm.core import pools
from flurm.core.jobs.arrays import cancelled_of, each_record_of, records_of, records_with
from flurm.core.jobs.targets import MOST_TASKS, parse_tasks
from flurm.core.records import namesakes
from flurm.core.records.awaiting import AFTERCORR, ALL, SINGLETON, Awaited, awaited_by
from flurm.core.records.bits import bits_of
from flurm.core.records.buffers import Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.jobs import Dependency, Job
from flurm.core.records.members import NO_MEMBERS, tasks_of
from flurm.core.records.ties import Phase, bit, origin_of

MOST_AT_ONCE = 1_000_000
"""So many conditions all waiting jobs may have together: they are kept in memory, and looked at again and again."""
UNFULFILLED, FULFILLED, FAILED = "unfulfilled", "fulfilled", "failed"
KINDS = ("after", "afterany", "afterok", "afternotok", AFTERCORR, "afterburstbuffer", "expand", SINGLETON)
_ALONE = re.compile(r"[0-9]{1,10}(?:_(?:[0-9]{1,10}|\*))?")
_JOB = re.compile(r"([0-9]{1,10})(?:_([0-9]{1,10}|\*))?(?:\+([0-9]{1,10}))?")
_TASKS = re.compile(r"(?<=:)([0-9]{1,10})_\[([-,0-9]+)\]((?:\+[0-9]{1,10})?)")
_MOST_BRACKETS, _MOST_IN_BRACKETS = 16, 10_000
"""Lists of tasks in one text, and tasks in them: each becomes a condition of its own."""
_AS_SHOWN = re.compile(rf"\((?:{UNFULFILLED}|{FULFILLED}|{FAILED})\)")


def parse(text: str) -> tuple[Dependency, ...] | None:
    """Read `afterok:1:2_3,after:4+5?singleton`, before there is a command; None where it is not one.

    A job alone means afterany, and only such ones may follow it. One `?` makes all commas mean the same, and minutes
    count for `after` alone, as in Slurm. What clients show may be given back as it is.
    """
    spelt = _task_by_task(_AS_SHOWN.sub("", text))
    return None if spelt is None else _parse(spelt)


def _task_by_task(text: str) -> str | None:
    """`afterok:7_[1-2]` as `afterok:7_1:7_2`."""
    pieces, room = _TASKS.split(text), _MOST_IN_BRACKETS
    spelt = [pieces[0]]
    for job, listed, delay, rest in zip(*[iter(pieces[1:])] * 4, strict=True):
        tasks = parse_tasks(listed, MOST_TASKS)
        if tasks is None or (room := room - tasks.bit_count()) < 0 or len(spelt) > _MOST_BRACKETS:
            return None
        spelt.append(":".join(f"{job}_{task}{delay}" for task in bits_of(tasks)) + rest)
    return "".join(spelt)


def _parse(text: str) -> tuple[Dependency, ...] | None:
    any_of = "?" in text
    found: dict[Dependency, None] = {}
    alone = False
    for part in re.split(r"[,?]", text):
        if _ALONE.fullmatch(part) and not any_of:
            alone, part = True, f"afterany:{part}"
        elif alone:
            return None
        kind, _, jobs = part.strip().partition(":")
        kind = kind.lower()
        if kind == SINGLETON and not jobs:
            found[Dependency(kind=SINGLETON, any_of=any_of)] = None
            continue
        if kind not in KINDS or kind in (SINGLETON, "expand") or not jobs:
            return None
        for job in jobs.split(":"):
            one = _parse_job(kind, job, any_of)
            if one is None:
                return None
            found[one] = None
    return tuple(found)


def _parse_job(kind: str, text: str, any_of: bool) -> Dependency | None:
    matched = _JOB.fullmatch(text.lstrip())
    if matched is None:
        return None
    task = matched[2]
    return Dependency(
        kind=kind,
        job_id=int(matched[1]),
        task_id=min(int(task), MOST_TASKS) if task and task != "*" else None,
        delay_min=int(matched[3] or 0),
        any_of=any_of,
    )


def has_room(cluster: Cluster, count: int, uid: int | None) -> bool:
    """Return whether `count` more conditions fit into the pool. Without a `uid`, the pool's reserve is not used."""
    if not count or cluster.conditions + count <= MOST_AT_ONCE:
        return True
    return pools.admits_job(cluster, MOST_AT_ONCE, cluster.dependent, uid, count)


def on(cluster: Cluster, asked: tuple[Dependency, ...]) -> tuple[Dependency, ...]:
    """What was asked for, where the jobs are known: one that is an array is meant as a whole."""
    return tuple(
        each.with_(whole_array=True) if each.task_id is None and each.job_id in cluster.arrays else each
        for each in asked
    )


def stir(cluster: Cluster, job: Job) -> Cluster:
    """Have what an array waits for looked at when this command is over, where some of its tasks may go already."""
    if job.array is None or job.array.task_id is not None or job.state is not JobState.PENDING:
        return cluster
    asked = {each.job_id: ALL for each in job.dependencies if each.kind == AFTERCORR and each.whole_array}
    return cluster.with_(stirred=cluster.stirred.update(asked)) if asked else cluster


def describe(dependencies: tuple[Dependency, ...]) -> str | None:
    """As clients show it: what still matters, each with its state; None when nothing does."""
    left = [d for d in dependencies if d.state != FULFILLED]
    if not left:
        return None
    return ("?" if left[0].any_of else ",").join(f"{_name(d)}({d.state})" for d in left)


def _name(dependency: Dependency) -> str:
    if dependency.kind == SINGLETON:
        return SINGLETON
    task = "_*" if dependency.whole_array else "" if dependency.task_id is None else f"_{dependency.task_id}"
    delay = f"+{dependency.delay_min}" if dependency.delay_min else ""
    return f"{dependency.kind}:{dependency.job_id}{task}{delay}"


def silent(cluster: Cluster, job: Job, dependency: Dependency) -> list[int]:
    """The siblings that have yet to find that a singleton of this cluster has no namesake before it."""
    federation = cluster.federation
    if federation is None or dependency.kind != SINGLETON or cluster.settings.singletons_are_local:
        return []
    is_own = origin_of(job.id) == federation.own
    return [each for each in federation.siblings if is_own and not dependency.agreed & bit(each)]


def is_remote(cluster: Cluster, dependency: Dependency) -> bool:
    """Whether it is for another cluster to judge. Jobs from an earlier membership of this one carry a number that it
    may no longer have, and are its own all the same."""
    if cluster.federation is None or not cluster.federation.is_foreign(dependency.job_id):
        return False
    job = cluster.jobs.get(dependency.job_id)
    return job is None or job.tie is not None


class Look:
    """One look at what waiting jobs depend on. What several of them ask is found out once: thousands may wait for the
    same array, or be singletons."""

    def __init__(self, cluster: Cluster, now_s: int, changed: Container[Awaited] | None = None) -> None:
        self._cluster, self._now_s, self._changed = cluster, now_s, changed
        self._states: dict[Dependency, str] = {}

    def at(self, job: Job, dependency: Dependency) -> Dependency:
        """A condition of a job as it is now; as it was where nothing has changed of it."""
        if dependency.state == FULFILLED:
            return dependency
        if self._changed is not None and awaited_by(job, dependency) not in self._changed:
            return dependency
        if dependency.kind == SINGLETON:
            state = (
                UNFULFILLED if silent(self._cluster, job, dependency) or self._has_earlier_namesake(job) else FULFILLED
            )
        elif (federation := self._cluster.federation) is not None and is_remote(self._cluster, dependency):
            state = dependency.state if origin_of(dependency.job_id) in federation.members else FAILED
        elif self._is_by_task(job, dependency):
            states = list(self._states_of(tasks_of(job), dependency))
            state = states[0] if len(states) == 1 else UNFULFILLED
        else:
            state = self._state(dependency)
        return dependency if state == dependency.state else dependency.with_(state=state)

    def alike(self, job: Job) -> list[int]:
        """The waiting tasks of an array, by how the tasks that they wait for have got on (aftercorr)."""
        groups = [tasks_of(job)]
        for dependency in job.dependencies:
            if dependency.state != FULFILLED and self._is_by_task(job, dependency):
                groups = [part for group in groups for part in self._states_of(group, dependency).values()]
        return groups

    def targets(self, dependency: Dependency) -> list[Job]:
        """The records that a condition is about."""
        cluster, job_id, task_id = self._cluster, dependency.job_id, dependency.task_id
        if dependency.whole_array:
            return [*records_of(cluster, job_id), *cancelled_of(cluster, job_id)]
        if task_id is None:
            return [cluster.jobs[job_id]] if job_id in cluster.jobs else []
        cancelled = (job for job in cancelled_of(cluster, job_id) if tasks_of(job) >> task_id & 1)
        return records_with(cluster, job_id, 1 << task_id) or list(cancelled)

    def verdicts(self, dependency: Dependency) -> set[str]:
        """Of the jobs that are meant, as far as it takes to know the state."""
        if dependency.kind == "afternotok" and not dependency.whole_array and self._has_exited_specially(dependency):
            return {FULFILLED}
        is_of_tasks = dependency.whole_array or dependency.task_id is not None
        is_of_ends = dependency.kind not in ("after", "afterburstbuffer")
        if is_of_tasks and is_of_ends and self._cluster.machine_version >= 2:
            meant = -1 if dependency.whole_array or dependency.task_id is None else 1 << dependency.task_id
            return {state for state, tasks in _by_state(self._cluster, dependency).items() if tasks & meant}
        found, cluster, job_id = set(), self._cluster, dependency.job_id
        all_tasks = chain(each_record_of(cluster, job_id), cancelled_of(cluster, job_id))
        for other in all_tasks if dependency.whole_array else self.targets(dependency):
            found.add(_one(cluster, other, dependency, self._now_s))
            if UNFULFILLED in found and not is_of_ends:
                break
        return found

    def _has_exited_specially(self, dependency: Dependency) -> bool:
        """Whether the job or task is held as SPECIAL_EXIT: it has not ended, but its run has failed."""
        return self._cluster.machine_version >= 2 and any(
            other.flags & JobFlag.SPECIAL_EXIT and other.is_pending and not other.completing
            for other in self.targets(dependency)
        )

    def _is_by_task(self, job: Job, dependency: Dependency) -> bool:
        by_task = dependency.kind == AFTERCORR and dependency.whole_array and job.array is not None
        return by_task and self._cluster.machine_version >= 2

    def _states_of(self, tasks: int, dependency: Dependency) -> dict[str, int]:
        """Those of `tasks` in each state. One that has no counterpart waits for the whole array."""
        states = {state: tasks & others for state, others in _by_state(self._cluster, dependency).items()}
        alone = tasks & ~sum(states.values())
        if alone:
            states[self._state(dependency)] |= alone
        return {state: some for state, some in states.items() if some}

    def _state(self, dependency: Dependency) -> str:
        state = self._states.get(dependency) or _state(self._cluster, dependency, self.verdicts(dependency))
        self._states[dependency] = state
        return state

    def _has_earlier_namesake(self, job: Job) -> bool:
        """One that came before it, or has overtaken it."""
        cluster, own = self._cluster, _first_id(job)
        known = map(cluster.jobs.__getitem__, namesakes.of(cluster.namesakes, namesakes.name_of(job)))
        others = (other for other in known if _first_id(other) != own)
        if cluster.machine_version < 2:
            return any(other.id < job.id for other in others)
        return any(_first_id(other) < own or not other.is_pending or other.is_elsewhere for other in others)


def foremost(cluster: Cluster, name: namesakes.Name) -> list[Job]:
    """The records of the earliest submission among the jobs of a name."""
    known = [*map(cluster.jobs.__getitem__, namesakes.of(cluster.namesakes, name))]
    ids = [*map(_first_id, known)]
    first = min(ids, default=0)
    return [job for job, each in zip(known, ids, strict=True) if each == first]


def _first_id(job: Job) -> int:
    """That of its submission: tasks of an array get theirs later, and each part of a heterogeneous job has one."""
    if job.array is not None:
        return job.array.job_id
    return job.parts[0] if job.parts else job.id


def test(cluster: Cluster, job: Job, now_s: int, look: Look | None = None) -> tuple[tuple[Dependency, ...], str]:
    """The dependencies with their present states, and the verdict: fulfilled, unfulfilled or failed."""
    if not job.dependencies:
        return (), FULFILLED
    look = look or Look(cluster, now_s)
    tested = tuple([look.at(job, each) for each in job.dependencies])
    states = {each.state for each in tested}
    if tested[0].any_of:
        if FULFILLED in states:
            return (), FULFILLED
        return tested, UNFULFILLED if UNFULFILLED in states else FAILED
    if FAILED in states:
        return tested, FAILED
    return (tested, UNFULFILLED) if UNFULFILLED in states else ((), FULFILLED)


def _state(cluster: Cluster, dependency: Dependency, verdicts: set[str]) -> str:
    if not verdicts:  # forgotten, or never there: only what had failed before that still counts
        had_failed = dependency.state == FAILED and cluster.machine_version >= 2
        return FAILED if dependency.kind == "afternotok" or had_failed else FULFILLED
    in_order = (UNFULFILLED, FULFILLED, FAILED) if dependency.kind == "afternotok" else (FAILED, UNFULFILLED, FULFILLED)
    return next(each for each in in_order if each in verdicts)


def known_tasks(cluster: Cluster, array_id: int) -> int:
    """The mask of those of which it is known how they have got on."""
    return sum(_by_state(cluster, Dependency(AFTERCORR, array_id)).values())


def _by_state(cluster: Cluster, dependency: Dependency) -> dict[str, int]:
    """The tasks of the array whose end is waited for."""
    members = cluster.arrays.get(dependency.job_id, NO_MEMBERS)
    found = {UNFULFILLED: members.unfinished, FULFILLED: 0, FAILED: 0}
    found[_after_its_end(dependency, succeeded=True)] |= members.succeeded
    cancelled = sum(map(tasks_of, cancelled_of(cluster, dependency.job_id)))
    found[_after_its_end(dependency, succeeded=False)] |= members.failed | cancelled
    return found


def _one(cluster: Cluster, other: Job, dependency: Dependency, now_s: int) -> str:
    is_completing = other.is_completing if cluster.machine_version >= 2 else other.completing
    finished = other.state.is_finished and not is_completing
    if dependency.kind == "after":
        is_away = other.tie is not None and other.tie.phase is Phase.AWAY
        began = (other.state is not JobState.PENDING or is_away) and (other.start_s or other.end_s)
        is_at_once = not dependency.delay_min and cluster.machine_version >= 2  # the start may be by another clock
        return FULFILLED if began and (is_at_once or now_s >= began + 60 * dependency.delay_min) else UNFULFILLED
    if not finished or (dependency.kind == "afterburstbuffer" and other.buffer_stage not in (None, Stage.COMPLETE)):
        return UNFULFILLED
    return _after_its_end(dependency, succeeded=other.state is JobState.COMPLETED)


def _after_its_end(dependency: Dependency, *, succeeded: bool) -> str:
    if dependency.kind in ("afterok", AFTERCORR):
        return FULFILLED if succeeded else FAILED
    if dependency.kind == "afternotok":
        return FAILED if succeeded else FULFILLED
    return FULFILLED
