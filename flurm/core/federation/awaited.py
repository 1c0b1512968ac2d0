"""Dependencies across clusters. A job's origin is the one that knows how it has ended, wherever it ran.

So the origin of a waiting job tells those of the jobs that it waits for, which keep a *watch* and send their verdicts.
A singleton waits until every member has once found no namesake before it.
"""

from flurm.core.federation import post
from flurm.core.federation.post import federation_of
from flurm.core.jobs import dependencies, dependents
from flurm.core.jobs.dependencies import FAILED, FULFILLED, UNFULFILLED, Look
from flurm.core.outcome import Outcome
from flurm.core.records.awaiting import SINGLETON
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Dependency, Job, JobSpec, Script
from flurm.core.records.letters import Awaits, Verdicts
from flurm.core.records.tables import put
from flurm.core.records.ties import bit, origin_of


def follow(cluster: Cluster, was: Job | None, job: Job) -> Cluster:
    """Tell siblings what a job of this cluster has come to wait for, or that it no longer does."""
    for sibling in federation_of(cluster).siblings:
        before, now = _asked_of(cluster, was, sibling), _asked_of(cluster, job, sibling)
        if not set(now) <= set(before) or (before and not now):
            cluster = _ask(cluster, job, sibling, now)
    return cluster


def ask_again(cluster: Cluster, sibling: int) -> Cluster:
    """Tell one all that is waited for there."""
    for job in map(cluster.jobs.__getitem__, sorted(cluster.dependent)):
        if asked := _asked_of(cluster, job, sibling):
            cluster = _ask(cluster, job, sibling, asked)
    return cluster


def give_up(cluster: Cluster, sibling: int) -> Cluster:
    """What is still waited for there has failed: outside a federation its jobs would pass for forgotten ones."""

    def failed(each: Dependency) -> Dependency:
        return each.with_(state=FAILED) if each.state == UNFULFILLED and origin_of(each.job_id) == sibling else each

    for job in map(cluster.jobs.__getitem__, sorted(cluster.dependent)):
        if (left := tuple(map(failed, job.dependencies))) != job.dependencies:
            cluster = put(cluster, job.with_(dependencies=left))
    return cluster


def _ask(cluster: Cluster, job: Job, sibling: int, asked: tuple[Dependency, ...]) -> Cluster:
    if post.is_full(cluster, sibling):
        return post.with_line(cluster, sibling, is_behind=True)
    return post.send(cluster, sibling, Awaits(job.id, job.spec.user_id, job.script.name, asked))


def _asked_of(cluster: Cluster, job: Job | None, sibling: int) -> tuple[Dependency, ...]:
    if job is None or job.state is not JobState.PENDING or origin_of(job.id) != federation_of(cluster).own:
        return ()
    return tuple(
        each.with_(agreed=0)
        for each in job.dependencies
        if each.state == UNFULFILLED
        and (sibling in dependencies.silent(cluster, job, each) or _is_judged_by(cluster, each, sibling))
    )


def _is_judged_by(cluster: Cluster, dependency: Dependency, sibling: int) -> bool:
    return origin_of(dependency.job_id) == sibling and dependencies.is_remote(cluster, dependency)


def judged(cluster: Cluster, job: Job, sibling: int, word: Verdicts, now_s: int) -> Outcome:
    """Take a sibling's verdicts on what is its to judge."""
    if not job.dependencies or job.state is not JobState.PENDING:
        return Outcome(cluster)
    states = {_subject(each): each.state for each in word.dependencies}

    def as_told(each: Dependency) -> Dependency:
        state = states.get(_subject(each), UNFULFILLED)
        if each.kind == SINGLETON:
            return each.with_(agreed=each.agreed | bit(sibling)) if state == FULFILLED else each
        return each.with_(state=state) if origin_of(each.job_id) == sibling and each.state == UNFULFILLED else each

    cluster = put(cluster, job.with_(dependencies=tuple(map(as_told, job.dependencies))))
    cluster, effects = dependents.look_again(cluster, [job.id], now_s)
    return Outcome(cluster, effects=tuple(effects))


def _subject(dependency: Dependency) -> tuple[object, ...]:
    return dependency.kind, dependency.job_id, dependency.task_id, dependency.delay_min


def watch(cluster: Cluster, word: Awaits, now_s: int) -> Cluster:
    """Keep an eye on what a sibling's job waits for here; of no more jobs than this cluster could have itself."""
    own, watches = federation_of(cluster).own, cluster.watches
    here = tuple(each for each in word.dependencies if each.kind == SINGLETON or origin_of(each.job_id) == own)
    watches = watches.delete(word.job_id) if word.job_id in watches else watches
    if not here or len(watches) >= cluster.settings.max_job_count:
        return cluster.with_(watches=watches)
    watched = word.with_(dependencies=dependencies.on(cluster, here))
    cluster = cluster.with_(watches=watches.set(word.job_id, watched))
    return _tell(cluster, watched, _verdicts(watched, Look(cluster, now_s)))


def has_news(cluster: Cluster, now_s: int) -> bool:
    """Whether `tend` has anything to tell."""
    look = Look(cluster, now_s)
    return any(_verdicts(each, look) != each.dependencies for each in cluster.watches.values())


def tend(cluster: Cluster, now_s: int) -> Cluster:
    """Tell siblings what has come true, or never will."""
    look = Look(cluster, now_s)
    for _, watched in sorted(cluster.watches.items()):
        cluster = _tell(cluster, watched, _verdicts(watched, look))
    return cluster


def _verdicts(watched: Awaits, look: Look) -> tuple[Dependency, ...]:
    waits = Job(watched.job_id, JobSpec(watched.user_id), Script(watched.name))
    return tuple(look.at(waits, each) for each in watched.dependencies)


def _tell(cluster: Cluster, watched: Awaits, verdicts: tuple[Dependency, ...]) -> Cluster:
    if verdicts == watched.dependencies:
        return cluster
    job_id, watches = watched.job_id, cluster.watches
    is_open = any(each.state == UNFULFILLED for each in verdicts)
    watches = watches.set(job_id, watched.with_(dependencies=verdicts)) if is_open else watches.delete(job_id)
    return post.send(cluster.with_(watches=watches), origin_of(job_id), Verdicts(job_id, verdicts))
