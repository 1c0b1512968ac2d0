"""The measurements that nodes add to a job's run: its end time, peak memory and the positions of its output."""

from flurm.core.commands import RecordOutputEnd, RecordOutputStart, RecordScriptExit
from flurm.core.compat.dispatch import versioned
from flurm.core.outcome import Outcome
from flurm.core.policy import usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.registry import MEMORY
from flurm.core.records.step_usage import MAX_USAGE, StepUsage
from flurm.core.records.steps import NO_STEPS
from flurm.core.records.tables import put_job


def record_output_start(cluster: Cluster, command: RecordOutputStart) -> Outcome:
    """Store the start of the first run's output. A job that has been forgotten is ignored."""
    if (job := cluster.jobs.get(command.job_id)) is None:
        return Outcome(cluster)
    return Outcome(put_job(cluster, job.with_(output_start=(command.stdout_start, command.stderr_start))))


def record_output_end(cluster: Cluster, command: RecordOutputEnd) -> Outcome:
    """Store the end of a run's output. A job or run that has been forgotten is ignored."""
    job = cluster.jobs.get(command.job_id)
    if job is None or not job.runs:
        return Outcome(cluster)
    runs = tuple(
        run.with_(stdout_end=command.stdout_end, stderr_end=command.stderr_end) if run.number == command.run else run
        for run in job.runs
    )
    return Outcome(put_job(cluster, job.with_(runs=runs)))


def record_script_exit(cluster: Cluster, command: RecordScriptExit) -> Outcome:
    """Note when the script of a run has exited, unless that run has ended."""
    job = cluster.jobs.get(command.job_id)
    if job is None or job.state is not JobState.RUNNING or job.restarts != command.run or job.exited_s:
        return Outcome(cluster)
    return Outcome(put_job(cluster, job.with_(exited_s=command.now_s)))


def record_late_end(cluster: Cluster, job: Job, ended_s: int) -> Cluster:
    """Note that a job's work ended while a daemon was unavailable. Its run ends, and is charged, as of that time."""
    ended_s = max(ended_s, job.start_s, job.queued_s, job.suspension.since_s)
    if job.state in (JobState.RUNNING, JobState.SUSPENDED):
        steps = cluster.steps.get(job.id, NO_STEPS).with_(ran_until_s=ended_s)
        return cluster.with_(steps=cluster.steps.set(job.id, steps))
    if job.is_interactive and job.state in (JobState.COMPLETED, JobState.FAILED) and ended_s < job.end_s:
        # srun's release of the allocation has overtaken the report of its step.
        runs = tuple(run.with_(end_s=ended_s) if run.number == job.restarts else run for run in job.runs)
        corrected = job.with_(end_s=ended_s, end_reported_s=job.end_reported_s or job.end_s, runs=runs)
        return put_job(usage.refund(cluster, job, job.end_s - ended_s), corrected)
    return cluster


def late_end_s(cluster: Cluster, job: Job) -> int:
    """Return the end time that `record_late_end` has noted for a job's run, or 0."""
    return cluster.steps.get(job.id, NO_STEPS).ran_until_s


@versioned
def record_peak_memory(cluster: Cluster, job_id: int, used: StepUsage) -> Cluster:
    """Count a step's MaxRSS toward the peak memory of the run that holds the job's allocation."""
    job = cluster.jobs[job_id]
    if job_id not in cluster.active or (job.is_completing and not job.runs):
        return cluster
    peak = min(max((gauge.maximum[0] for gauge in used.gauges if gauge.tres == MEMORY), default=0), MAX_USAGE)
    if job.is_completing:
        if peak > job.runs[-1].peak_memory_bytes:
            return put_job(cluster, job.with_(runs=(*job.runs[:-1], job.runs[-1].with_(peak_memory_bytes=peak))))
    elif peak > (steps := cluster.steps.get(job_id, NO_STEPS)).peak_memory_bytes:
        return cluster.with_(steps=cluster.steps.set(job_id, steps.with_(peak_memory_bytes=peak)))
    return cluster
