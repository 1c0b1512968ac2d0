"""A heterogeneous job is several jobs, its parts, each with the ids of all. The first leads: it has the script.

They start in one plan (`flurm.sched.together`). After each command they are put in step again: where one is requeued
all are, and all end with the leader, or with a part that fails to start, is preempted or loses a node.
"""

from flurm.core.effects import Effect, JobEnded
from flurm.core.jobs import lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put

_EVENTS = {end: event for (state, event), end in lifecycle.TRANSITIONS.items() if state is JobState.RUNNING}
_OF_ALL = (JobState.NODE_FAIL, JobState.PREEMPTED)


def settle(outcome: Outcome, now_s: int) -> Outcome:
    """Have the others follow each part whose state a command has changed."""
    cluster, effects = outcome.cluster, list[Effect]()
    for job in filter(None, map(outcome.cluster.jobs.get, outcome.cluster.moved_parts)):
        for other in cluster.parts_of(job) if cluster.jobs[job.id] is job else ():
            cluster, _, more = _follow(cluster, other, job, now_s)
            effects += more
    return Outcome(cluster.with_(moved_parts=()), outcome.reply, (*outcome.effects, *effects))


def _follow(cluster: Cluster, job: Job, moved: Job, now_s: int) -> Outcome:
    waits = job.state is JobState.PENDING
    if moved.state is JobState.PENDING and not waits:
        job = job.with_(spec=job.spec.with_(begin_s=moved.spec.begin_s))
        if job.state.is_finished:
            return Outcome(lifecycle.waiting_anew(cluster, job, now_s, hold=False, delay=False))
        return lifecycle.requeue(cluster, job.with_(preempted_s=moved.preempted_s), now_s, delay=False)
    if not moved.state.is_finished or job.state.is_finished:
        return Outcome(cluster)
    if waits and job.is_completing:
        ended = lifecycle.without_hold_flags(cluster, job).with_(state=JobState.CANCELLED, start_s=0, end_s=now_s)
        return Outcome(put(cluster, ended), effects=(JobEnded(job.id, ended.state.name),))
    if waits:
        return lifecycle.cancel_pending(cluster, job, now_s)
    if moved.is_follower and moved.state not in _OF_ALL:
        return Outcome(cluster)
    job = job.with_(exit_status=moved.exit_status)
    return lifecycle.finish(cluster, job, _EVENTS[moved.state], now_s, reason=moved.reason)
