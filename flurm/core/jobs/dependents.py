"""Jobs that wait for others: what they wait for is looked at again once per command, and only where it has changed.

A job that ends because its dependency never comes true (sbatch(1), --kill-on-invalid-dep) may be what others wait for,
so that goes on until nothing changes any more.
"""

from collections.abc import Iterable

from immutables import Map

from flurm.core.around import mail
from flurm.core.effects import Effect, JobEnded, ScheduleSoon
from flurm.core.jobs import arrays, dependencies
from flurm.core.jobs.dependencies import Look
from flurm.core.jobs.submission import waiting_reason
from flurm.core.records.awaiting import ALL, Awaited
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put


def settle(cluster: Cluster, now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """The cluster once all who wait know of what has changed, and what is to be done for that."""
    effects: list[Effect] = []
    if cluster.machine_version < 2:  # then everything was looked at each time
        cluster, effects = look_again(cluster.with_(stirred=Map()), sorted(cluster.dependent), now_s)
    while cluster.stirred:
        changed, cluster = cluster.stirred, cluster.with_(stirred=Map())
        waiting = {job_id for key, tasks in changed.items() for job_id in _concerned(cluster, key, tasks)}
        cluster, more = look_again(cluster, sorted(waiting), now_s, changed)
        effects += more
    return cluster, tuple(effects)


def _concerned(cluster: Cluster, key: Awaited, tasks: int) -> Iterable[int]:
    """Those to whom this change may mean something. Of singletons only the foremost can go; who waits for a task that
    is not there goes by the whole array."""
    waiting = cluster.awaited.get(key)
    if waiting is None or cluster.machine_version < 2:
        return waiting or ()
    if not isinstance(key, int):
        return [job.id for job in dependencies.foremost(cluster, key) if job.id in waiting]
    unchanged = dependencies.known_tasks(cluster, key) & ~tasks
    return [job_id for job_id, task in waiting.items() if task == ALL or not unchanged >> task & 1]


def look_again(
    cluster: Cluster, job_ids: Iterable[int], now_s: int, changed: "Map[Awaited, int] | None" = None
) -> tuple[Cluster, list[Effect]]:
    """Test the dependencies of these jobs, those on what has `changed` alone where that is given."""
    look = Look(cluster, now_s, changed)
    jobs: list[Job] = []
    for job_id in job_ids:
        job = cluster.jobs[job_id]
        cluster, records = _apart(cluster, job, look, now_s) if job.priority else (cluster, [job])
        jobs += records
    effects: list[Effect] = []
    may_start = False
    for job in jobs:
        cluster, tested = mail.invalid_dependency(cluster, waiting_reason(cluster, job, now_s, look), now_s)
        over = ends_unsatisfied(cluster, tested)
        if over:
            tested = tested.with_(state=JobState.CANCELLED, start_s=now_s, end_s=now_s)
            effects.append(JobEnded(job.id, tested.state.name))
        if tested != job:
            cluster = put(cluster, tested).with_(jobs_changed_s=now_s)
            may_start = may_start or not tested.dependencies
        if over:
            cluster = mail.ended(cluster, tested, now_s)
    return cluster, [*effects, ScheduleSoon()] if may_start else effects


def before_forgetting(cluster: Cluster, over: Iterable[Job], now_s: int) -> Cluster:
    """Have held jobs note how these have ended: when they are released it may be too late to look."""
    ids = (each for job in over for each in (job.id, job.array.job_id if job.array else job.id))
    going = {each for each in ids if each in cluster.awaited} if cluster.awaited else set()
    look = Look(cluster, now_s, going)
    for job_id in sorted({each for key in going for each in cluster.awaited[key] if not cluster.jobs[each].priority}):
        cluster, records = _apart(cluster, cluster.jobs[job_id], look, now_s)
        for job in records:
            cluster = put(cluster, job.with_(dependencies=dependencies.test(cluster, job, now_s, look)[0]))
    return cluster


def _apart(cluster: Cluster, job: Job, look: Look, now_s: int) -> tuple[Cluster, list[Job]]:
    """The records of a job: tasks of an array that no longer wait for the same as most others get their own."""
    if job.array is None or job.array.task_id is not None:
        return cluster, [job]
    groups = look.alike(job)
    if len(groups) == 1:
        return cluster, [job]
    most = max(groups, key=int.bit_count)
    cluster, own = arrays.split_all(cluster, job, job.array.waiting & ~most)
    return cluster.with_(jobs_changed_s=now_s), [cluster.jobs[job.id], *own]


def ends_unsatisfied(cluster: Cluster, job: Job) -> bool:
    """Whether a waiting job is to end because what it depends on never comes true."""
    if job.reason is not Reason.DEPENDENCY_NEVER_SATISFIED or not job.is_pending:
        return False
    wanted = job.spec.kill_invalid_dependency
    return cluster.settings.kill_invalid_dependency if wanted is None else wanted
