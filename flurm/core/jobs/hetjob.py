"""Keep the components of a heterogeneous job consistent.

Each component is a job that lists the ids of all components. The first is the leader and has the script. They start in
one plan (`flurm.sched.hetjob_placement`). If one is requeued, all are. All end with the leader, or with a component
that fails to start, is preempted or loses a node.
"""

from flurm.core.effects import Effect, JobEnded
from flurm.core.jobs import lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job

_EVENT_BY_STATE = {end: event for (state, event), end in lifecycle.TRANSITIONS.items() if state is JobState.RUNNING}
_STATES_ENDING_ALL = (JobState.NODE_FAIL, JobState.PREEMPTED)


def propagate_changes(outcome: Outcome, now_s: int) -> Outcome:
    """Propagate each hetjob component's state change to the other components."""
    cluster, effects = outcome.cluster, list[Effect]()
    for job in filter(None, map(outcome.cluster.jobs.get, outcome.cluster.changed_components)):
        for other in cluster.components_of(job) if cluster.jobs[job.id] is job else ():
            cluster, _, new_effects = _sync_component(cluster, other, job, now_s)
            effects += new_effects
    return Outcome(cluster.with_(changed_components=()), outcome.reply, (*outcome.effects, *effects))


def _sync_component(cluster: Cluster, job: Job, changed: Job, now_s: int) -> Outcome:
    """Requeue or end the component `job` if the new state of the component `changed` requires it."""
    is_pending = job.state is JobState.PENDING
    if changed.state is JobState.PENDING and not is_pending:
        outcome = _requeue_component(cluster, job, changed, now_s)
        is_retry = changed.retries_used > outcome.cluster.jobs[job.id].retries_used
        return lifecycle.count_retry(outcome, job, changed.retries_used) if is_retry else outcome
    if not changed.state.is_finished or job.state.is_finished:
        return Outcome(cluster)
    if is_pending and job.is_completing:
        ended = lifecycle.without_hold_flags(cluster, job).with_(state=JobState.CANCELLED, start_s=0, end_s=now_s)
        cluster = lifecycle.release_if_run_is_gone(put_job(cluster, ended), [job.id], now_s)
        return Outcome(cluster, effects=(JobEnded(job.id, ended.state.name),))
    if is_pending:
        return lifecycle.cancel_pending(cluster, job, now_s)
    if changed.is_het_follower and changed.state not in _STATES_ENDING_ALL:
        return Outcome(cluster)
    job = job.with_(exit_status=changed.exit_status)
    return lifecycle.finish(
        cluster,
        job,
        _EVENT_BY_STATE[changed.state],
        now_s,
        reason=changed.reason,
        cause=_last_cause(changed, changed.restarts),
    )


def _requeue_component(cluster: Cluster, job: Job, changed: Job, now_s: int) -> Outcome:
    """Requeue the component `job` with the begin time and the cause of the requeued component `changed`."""
    job = job.with_(spec=job.spec.with_(begin_s=changed.spec.begin_s))
    if job.state.is_finished:
        return Outcome(lifecycle.requeue_silently(cluster, job, now_s, hold=False, delay=False))
    cause = _last_cause(changed, changed.restarts - 1) or RunCause.REQUEUED
    return lifecycle.requeue(cluster, job.with_(preempted_s=changed.preempted_s), now_s, delay=False, cause=cause)


def _last_cause(job: Job, number: int) -> RunCause | None:
    """Return why the job's last recorded run ended, if that is the run with this number."""
    return job.runs[-1].cause if job.runs and job.runs[-1].number == number else None
