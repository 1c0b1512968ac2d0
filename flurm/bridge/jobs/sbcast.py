"""Credentials for `sbcast` and `srun --bcast`.

The client sends the file directly to the nodes. The credential lists the nodes that it may write to.
"""

from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.nodes.credentials import sluid_of
from flurm.bridge.nodes.identities import identity_for_nodes, job_user_identity
from flurm.bridge.nodes.signers import signer_for
from flurm.bridge.replies import rc_response
from flurm.core.outcome import can_act_as_owner
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.steps import NO_STEPS
from flurm.slurm import step_ids
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType, SpecialStep
from protocol.credential import sign_sbcast_credential
from protocol.errno import Errno
from protocol.hostlist import fold


def issue_credential(record: wire.SelectedStep, context: Context) -> RpcResponse:
    """Handle REQUEST_JOB_SBCAST_CRED: sign a credential for a job's or step's nodes until the job ends."""
    cluster, version = context.cluster, context.version
    job = _find_job(record, cluster)
    if job is None:
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    if not can_act_as_owner(cluster, context.uid, job) or context.shares_uid_with_owner(job):
        return rc_response(Errno.ESLURM_USER_ID_MISSING)
    if job.state not in (JobState.RUNNING, JobState.SUSPENDED):
        return rc_response(Errno.ESLURM_JOB_PENDING if job.state is JobState.PENDING else Errno.ESLURM_ALREADY_DONE)
    names = _target_nodes(record, job, cluster)
    if not names:
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    signer = signer_for((*job.node_names, *names), context)
    if signer is None:
        return rc_response(Errno.ESLURM_NOT_SUPPORTED)
    step_id = record.step_id.step_id
    if step_id == NO_VAL:
        step_id = cluster.steps.get(job.id, NO_STEPS).next_id
    user, nodes = identity_for_nodes(job_user_identity(job.spec), context.config), fold(names)
    if not user.gids:  # slurmd looks up the groups only if the identity has no name.
        user = wire.UserIdentity(user.uid, user.gid)
    unsigned = wire.SbcastCredential(
        step=wire.StepId(sluid_of(job, version), job.id, step_id, NO_VAL), id=user, ctime=context.now_s,
        expiration=job.end_s, job_id=job.id, step_id=step_id, uid=user.uid, gid=user.gid, pw_name=user.pw_name,
        gids=user.gids, nodes=nodes,
    )  # fmt: skip
    signed = sign_sbcast_credential(unsigned, version, signer, context.now_s)
    return MessageType.RESPONSE_JOB_SBCAST_CRED, wire.JobSbcastCred(job.id, nodes, sbcast_cred=signed)


def _find_job(record: wire.SelectedStep, cluster: Cluster) -> Job | None:
    """Return the job or heterogeneous component that the request selects, or None."""
    job, offset = cluster.jobs.get(record.step_id.job_id), record.het_job_offset
    if job is None or offset == NO_VAL:
        return job
    ids = job.het_components or (job.id,)
    return cluster.jobs.get(ids[offset]) if offset < len(ids) else None


def _target_nodes(record: wire.SelectedStep, job: Job, cluster: Cluster) -> list[str]:
    """Return the nodes to which sbcast may write for the selected job or step.

    The leader of a heterogeneous job selects all components, unless it is given as `12+0`.
    """
    step_id, components = record.step_id.step_id, cluster.components_of(job)
    if step_id == SpecialStep.BATCH:
        return [job.batch_host] if job.is_batch and job.batch_host and job.id == components[0].id else []
    if step_id != NO_VAL:
        steps = cluster.steps.get(job.id, NO_STEPS).find_matching(step_ids.from_wire(record.step_id))
        return [share.node for step in steps for share in step.shares]
    if record.het_job_offset != NO_VAL or job.id != components[0].id:
        return list(job.node_names)
    return list(dict.fromkeys(name for member in components if member.state is job.state for name in member.node_names))
