"""Copies of a file on a job's nodes (`sbcast`, `srun --bcast`): the client sends them to the nodes by itself, with a
credential that says to which it may."""

from __future__ import annotations

from flurm.bridge import step_ids
from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.bridge.nodes.credentials import sluid_of
from flurm.bridge.nodes.identities import identity_told, user_of
from flurm.bridge.nodes.signers import signer_for
from flurm.bridge.replies import number
from flurm.core.outcome import may_act_as
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.steps import NO_STEPS
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType, SpecialStep
from protocol.credential import sbcast_credential
from protocol.errno import Errno
from protocol.hostlist import fold

__all__ = ["credential"]


def credential(record: wire.SelectedStep, context: Context) -> Answer:
    """REQUEST_JOB_SBCAST_CRED: for the nodes of a job, or of one of its steps, until the job ends."""
    cluster, version = context.cluster, context.version
    job = _job_named(record, cluster)
    if job is None:
        return number(Errno.ESLURM_INVALID_JOB_ID)
    if not may_act_as(cluster, context.uid, job):
        return number(Errno.ESLURM_USER_ID_MISSING)
    if job.state not in (JobState.RUNNING, JobState.SUSPENDED):
        return number(Errno.ESLURM_JOB_PENDING if job.state is JobState.PENDING else Errno.ESLURM_ALREADY_DONE)
    names = _nodes_meant(record, job, cluster)
    if not names:
        return number(Errno.ESLURM_INVALID_JOB_ID)
    signer = signer_for((*job.node_names, *names), context)
    if signer is None:
        return number(Errno.ESLURM_NOT_SUPPORTED)
    step_id = record.step_id.step_id
    if step_id == NO_VAL:
        step_id = cluster.steps.get(job.id, NO_STEPS).next_id
    who, nodes = identity_told(user_of(job.spec), context.config), fold(names)
    if not who.gids:  # slurmd looks the groups up for a user without a name alone
        who = wire.UserIdentity(who.uid, who.gid)
    blank = wire.SbcastCredential(
        step=wire.StepId(sluid_of(job, version), job.id, step_id, NO_VAL), id=who, ctime=context.now_s,
        expiration=job.end_s, job_id=job.id, step_id=step_id, uid=who.uid, gid=who.gid, pw_name=who.pw_name,
        gids=who.gids, nodes=nodes,
    )  # fmt: skip
    signed = sbcast_credential(blank, version, signer, context.now_s)
    return MessageType.RESPONSE_JOB_SBCAST_CRED, wire.JobSbcastCred(job.id, nodes, sbcast_cred=signed)


def _job_named(record: wire.SelectedStep, cluster: Cluster) -> Job | None:
    job, offset = cluster.jobs.get(record.step_id.job_id), record.het_job_offset
    if job is None or offset == NO_VAL:
        return job
    ids = job.parts or (job.id,)
    return cluster.jobs.get(ids[offset]) if offset < len(ids) else None


def _nodes_meant(record: wire.SelectedStep, job: Job, cluster: Cluster) -> list[str]:
    """The first part of a heterogeneous job stands for all, unless it is named as `12+0`."""
    step_id, parts = record.step_id.step_id, cluster.parts_of(job)
    if step_id == SpecialStep.BATCH:
        return [job.batch_host] if job.is_batch and job.batch_host and job.id == parts[0].id else []
    if step_id != NO_VAL:
        steps = cluster.steps.get(job.id, NO_STEPS).named(step_ids.from_wire(record.step_id))
        return [share.node for step in steps for share in step.shares]
    if record.het_job_offset != NO_VAL or job.id != parts[0].id:
        return list(job.node_names)
    return list(dict.fromkeys(name for part in parts if part.state is job.state for name in part.node_names))
