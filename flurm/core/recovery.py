"""Derive unfinished effects from the state, so that they can be resumed after a restart."""

from flurm.core.effects import (
    Effect,
    LaunchBatch,
    ProbeJobNodes,
    RebootNode,
    SyncSuspendState,
    TerminateJob,
    WakeMoreSruns,
)
from flurm.core.fencing.lost_runs import nodes_to_terminate
from flurm.core.jobs import pending_signals
from flurm.core.nodes.reboots import has_unsent_reboot
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.steps.completion import wake_effects
from flurm.core.steps.queue import launch_effects, notify_if_drained
from flurm.core.steps.time_limits import expire_effect


def outstanding_effects(cluster: Cluster) -> tuple[Effect, ...]:
    """Return the effects that the state shows as not yet completed.

    These are unconfirmed launches, Prologs, terminations and suspensions, undelivered signals, srun notifications that
    may have been lost, expired steps, probes of failed jobs and unsent reboot requests.
    """
    effects: list[Effect] = []
    for job_id in cluster.active:
        job = cluster.jobs[job_id]
        if job.is_completing and (names := nodes_to_terminate(cluster, job)):
            effects.append(TerminateJob(job_id, names))
        elif job.unconfirmed_cause is not None:
            effects.append(ProbeJobNodes(job_id))
        elif job.state is JobState.RUNNING and job.launch == "wanted":
            effects.append(LaunchBatch(job_id))
        elif job.suspension.unacked_nodes:
            effects.append(SyncSuspendState(job_id, job.suspension.unacked_nodes))
        if job.prolog_nodes and job.launch in (None, "sent"):
            effects.append(LaunchBatch(job_id))
        effects += pending_signals.resend_effects(job)
    for job_id, steps in cluster.steps.items():
        effects += wake_effects(job_id, steps.waiting)
        if steps.queue_needs_ports:
            effects.append(WakeMoreSruns(job_id))
        effects += notify_if_drained(job_id, steps)
        effects += [launch for step in steps.running for launch in launch_effects(job_id, step)]
        effects += [expire_effect(job_id, step) for step in steps.running if step.expired]
    effects += [RebootNode(name) for name in cluster.rebooting if has_unsent_reboot(cluster.nodes[name])]
    return tuple(effects)
