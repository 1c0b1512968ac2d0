"""The rules for the leader's decisions about idle, occupied and overdrawn GPUs. Their samples are not in the log."""

from flurm.core.commands import EndIdleJob, EndOverdrawingJob, SetIdleWarning, SetOccupiedGpus
from flurm.core.effects import NotifyJob
from flurm.core.jobs import interactive, lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job, put_node

IDLE_GPUS = "IdleGPUs"


def set_occupied(cluster: Cluster, command: SetOccupiedGpus) -> Outcome:
    """Record which GPUs of a node must not be allocated."""
    node = cluster.nodes.get(command.node)
    if node is None or (node.occupied_gpus, node.unreleased_gpus) == (command.indexes, command.unreleased):
        return Outcome(cluster)
    cluster = put_node(cluster, node.with_(occupied_gpus=command.indexes, unreleased_gpus=command.unreleased))
    return Outcome(cluster.with_(nodes_changed_s=command.now_s), effects=lifecycle.RESOURCES_FREED)


def set_idle_warning(cluster: Cluster, command: SetIdleWarning) -> Outcome:
    """Warn a running job once that its GPUs are idle, or withdraw the warning."""
    job, evidence = cluster.jobs.get(command.job_id), command.evidence
    if job is None or job.restarts != command.run or job.state.is_finished:
        return Outcome(cluster)
    if evidence is None:
        return Outcome(put_job(cluster, job.with_(idle_gpus=None)))
    if not is_running(job) or job.idle_gpus is not None:
        return Outcome(cluster)
    warned = job.with_(idle_gpus=evidence)
    return Outcome(put_job(cluster, warned), effects=(NotifyJob(job.id, evidence.warning(command.now_s)),))


def end_idle_job(cluster: Cluster, command: EndIdleJob) -> Outcome:
    """End a job that has been warned as FAILED. It is not retried, because another run would idle too."""
    job = cluster.jobs.get(command.job_id)
    if job is None or job.restarts != command.run or not is_running(job) or job.idle_gpus is None:
        return Outcome(cluster)
    job = lifecycle.with_failure_status(cluster, job.with_(idle_gpus=command.evidence))
    outcome = lifecycle.finish(
        cluster, job, "fail", command.now_s, cause=RunCause.IDLE_GPUS, reason=Reason.INACTIVE_LIMIT, text=IDLE_GPUS
    )
    return outcome._replace(effects=(*outcome.effects, *interactive.notify_client(job)))


def end_overdrawing_job(cluster: Cluster, command: EndOverdrawingJob) -> Outcome:
    """End a job as FAILED, and tell it why. It is not retried, because another run would need as much."""
    job = cluster.jobs.get(command.job_id)
    if job is None or job.restarts != command.run or not is_running(job):
        return Outcome(cluster)
    job, text = lifecycle.with_failure_status(cluster, job), f"GPUMemory: {command.evidence}"
    outcome = lifecycle.finish(
        cluster, job, "fail", command.now_s, cause=RunCause.GPU_MEMORY, reason=Reason.OUT_OF_MEMORY, text=text
    )
    notice = NotifyJob(job.id, f"This job is being ended because it {command.evidence}; raise --gpus or --gpu-mem")
    return outcome._replace(effects=(notice, *outcome.effects, *interactive.notify_client(job)))


def has_overdrawn(job: Job) -> bool:
    """Return whether a job's latest run was ended by `end_overdrawing_job`."""
    return bool(job.runs) and job.runs[-1].cause is RunCause.GPU_MEMORY


def is_running(job: Job) -> bool:
    """Return whether a job's programs can run: it has been launched, and is neither stopped nor ending."""
    is_ending = job.preempted_s or job.unconfirmed_cause
    return job.state is JobState.RUNNING and job.is_launched and not (job.prolog_nodes or job.is_stopped or is_ending)
