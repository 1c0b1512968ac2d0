"""Interactive allocations, requested by salloc or by srun outside a job.

The client waits for the allocation on one port and receives notifications on another. It releases the allocation when
done, but gives up if no controller responds. The controller therefore ends an srun's job itself, with the status of its
step.

For salloc, the controller can detect only that the client is gone, and only if it has reached that client before. A
firewall may refuse connections to a live client, and may treat controllers differently.
"""

from collections.abc import Iterator

from flurm.core.commands import BatchEnded, SubmitterSeen
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, NotifySruns, SrunEvent
from flurm.core.jobs.overdue import is_out_of_time, is_past_deadline
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.steps import NO_STEPS, JobSteps, Srun, Step
from flurm.core.records.tables import put_job

RELEASE_GRACE_S = 20
"""The time that an srun not known to be alive has to release its allocation after its step ends."""


def client_endpoint(job: Job) -> Srun:
    """Return where the job's salloc or srun gets notifications. `salloc --no-shell` has no port."""
    spec = job.spec
    return Srun(
        address=spec.response_host or "",
        port=spec.notice_port,
        protocol_version=spec.protocol_version,
        pin=spec.response_pin,
    )


def notify_client(job: Job, event: SrunEvent = SrunEvent.OVER, text: str = "") -> tuple[Effect, ...]:
    """Return the effects that notify a job's salloc or srun. `job` is the record from before the event."""
    if not job.is_interactive:
        return ()
    ends_wait = job.allocation is None and event is not SrunEvent.MESSAGE  # the response port accepts no text
    ports = {job.spec.notice_port, job.spec.response_port if ends_wait else 0} - {0}
    if not ports:
        return ()
    return (
        NotifySruns(
            job.id, tuple((client_endpoint(job).with_(port=port), None) for port in sorted(ports)), event, text
        ),
    )


def is_inactive(cluster: Cluster, job: Job) -> bool:
    """Return whether a running interactive allocation has no steps, so that InactiveLimit applies."""
    if not (job.is_interactive and job.spec.notice_port and job.state is JobState.RUNNING):
        return False
    return not cluster.steps.get(job.id, NO_STEPS).running


@versioned
def can_ping_client(cluster: Cluster, job: Job) -> bool:
    """Return whether the job is an active allocation whose salloc or srun can be pinged."""
    if not (job.spec.notice_port and job.is_interactive) or job.is_het_follower:
        return False
    return job.state in (JobState.RUNNING, JobState.SUSPENDED)


def record_client_contact(cluster: Cluster, command: SubmitterSeen) -> Outcome:
    """Record which controller can reach an allocation's salloc or srun."""
    job = cluster.jobs.get(command.job_id)
    if job is None or not can_ping_client(cluster, job):
        return Outcome(cluster)
    return Outcome(put_job(cluster, job.with_(pinged_by=command.controller)))


def is_own_step(job: Job, step: Step) -> bool:
    """Return whether a step belongs to the srun that created the allocation.

    That is step 0 with the same submit line as the job. A step stores only a prefix of a long line.
    """
    line = step.spec.submit_line
    return bool(step.id == 0 and job.is_interactive and line and (job.script.submit_line or "").startswith(line))


def record_srun_step_end(job: Job, steps: JobSteps, ended: Step, now_s: int) -> JobSteps:
    """Record a finished step's time and status if it belongs to the srun that created the allocation."""
    return steps.with_(own_end_s=now_s, own_status=ended.exit_status) if is_own_step(job, ended) else steps


def has_srun_step_ended(cluster: Cluster, job: Job) -> bool:
    """Return whether srun created this job and all components of its step have finished."""
    return not job.is_het_follower and all(steps.own_end_s for steps in _component_steps(cluster, job))


def unreported_completions(cluster: Cluster, now_s: int) -> Iterator[BatchEnded]:
    """Yield commands that end the jobs whose srun finished its step but did not release the nodes.

    A job qualifies if its srun is gone, or if it has reached its time limit or deadline.
    """
    for job in (cluster.jobs[job_id] for job_id, steps in cluster.steps.items() if steps.own_end_s):
        if not has_srun_step_ended(cluster, job):
            continue
        components = _component_steps(cluster, job)
        is_abandoned = (
            not job.pinged_by and now_s >= max(component.own_end_s for component in components) + RELEASE_GRACE_S
        )
        if is_abandoned or is_out_of_time(cluster, job, now_s) or is_past_deadline(cluster, job, now_s):
            yield BatchEnded(
                job.id, job.node_names[0], max(component.own_status for component in components), now_s=now_s
            )


def _component_steps(cluster: Cluster, job: Job) -> list[JobSteps]:
    """Return the step tables of the job and of its unfinished hetjob components."""
    components = (
        component
        for component in cluster.components_of(job)
        if component.id == job.id or not component.state.is_finished
    )
    return [cluster.steps.get(component.id, NO_STEPS) for component in components]
