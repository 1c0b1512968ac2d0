"""Launch credentials: what of the cluster a job or a step was given, as node daemons want to have it proven.

Those in launches and terminations travel from the controller itself. That of a step goes to `srun`, which shows it to
the nodes: it is signed.
"""

from __future__ import annotations

from flurm.bridge import step_ids
from flurm.bridge.nodes import gres
from flurm.bridge.nodes.identities import user_of
from flurm.bridge.readable import as_given
from flurm.bridge.shown.nodes import aliases
from flurm.bridge.shown.requested import SHARED_APART, sharing_of
from flurm.bridge.shown.resources import cpu_groups
from flurm.core.places.wanted import tasks_follow_nodes, tasks_listed
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.record import UNLIMITED
from flurm.core.records.steps import Step
from flurm.node.environment import compress_counts, expand_counts, tasks_per_node
from protocol import messages as wire
from protocol.constants import BATCH_STEP, EXTERN_STEP, NO_VAL, NO_VAL16
from protocol.credential import NodeCores, credential_body
from protocol.hostlist import fold
from protocol.versions import Version

__all__ = ["credential_of", "sluid_of", "step_credential", "task_count", "tasks_on_nodes"]

_A_YEAR_S = 365 * 24 * 3600


def credential_of(
    job: Job, cluster: Cluster, now_s: int, *, version: int, step_id: int = NO_VAL, step_nodes: str = ""
) -> wire.CredentialBody:
    """The body of a job's credential: for the batch step on its host, for the extern step on all nodes, or (in a
    termination) for no step."""
    body = _body(job, cluster, now_s, _cores(job, cluster), version=version, step_id=step_id, step_nodes=step_nodes)
    memory = {BATCH_STEP: 1, EXTERN_STEP: len(body.job_mem_alloc)}.get(step_id, 0)
    body.job_mem_alloc_size = memory
    body.job_mem_alloc = body.job_mem_alloc[:memory]
    body.job_mem_alloc_rep_count = [1] * memory if step_id == BATCH_STEP else body.job_mem_alloc_rep_count[:memory]
    if not step_nodes:
        body.step_hostlist = body.step_core_bitmap = None
    return body


def step_credential(job: Job, step: Step, cluster: Cluster, now_s: int, *, version: int) -> wire.CredentialBody:
    """The body of the credential with which `srun` launches a step."""
    nodes = fold(share.node for share in step.shares)
    cores = _cores(job, cluster, step)
    body = _body(job, cluster, now_s, cores, version=version, step_id=step.id, step_nodes=nodes)
    body.step_gres_list = gres.of_step(job, step, cluster)
    return body


def _cores(job: Job, cluster: Cluster, step: Step | None = None) -> list[NodeCores]:
    """What the job has of each of its nodes, and the step of it; without one, all."""
    assert job.allocation is not None
    of_step = {share.node: share for share in step.shares} if step is not None else {}
    found = []
    for share in job.allocation.shares:
        node = cluster.node_at(share.node)
        own = of_step.get(node.name)
        found.append(
            NodeCores(
                sockets=_sockets(node, share.cores),
                cores_per_socket=node.cores_per_socket,
                job_mask=share.cores,
                step_mask=share.cores if step is None else own.cores if own is not None else 0,
                cpus=share.held.cpus,
                job_memory_mib=share.held.memory_mib,
                step_memory_mib=own.held.memory_mib if own is not None else None,
            )
        )
    return found


def _body(
    job: Job, cluster: Cluster, now_s: int, cores: list[NodeCores], *, version: int, step_id: int, step_nodes: str
) -> wire.CredentialBody:
    spec, script = job.spec, job.script
    body = credential_body(
        step_id=step_ids.to_wire(job.id, step_id, sluid_of(job, version)),
        identity=user_of(spec),
        job_nodes=fold(cluster.names_by_share(job)),
        step_nodes=step_nodes,
        cores=cores,
        ctime_s=now_s,
        ntasks=task_count(job),
        account=spec.account,
        partition=job.partition,
        start_time_s=job.start_s,
        end_time_s=min(job.end_s, job.start_s + _A_YEAR_S) if job.time_limit_min == UNLIMITED else job.end_s,
        restart_count=job.restarts & 0xFFFF,  # nodes tell runs apart by it, and a crontab's job has no last one
        std_in=as_given(script.std_in),
        std_out=as_given(script.std_out),
        std_err=as_given(script.std_err),
    )
    body.job_alias_list = aliases(cluster, job)
    body.job_gres_list = gres.of_job(job, cluster)
    body.job_comment = as_given(script.comment)
    body.job_constraints = job.features
    body.job_extra = as_given(script.extra)
    body.job_licenses = spec.licenses
    body.job_reservation = spec.reservation
    body.job_x11 = spec.x11.nodes if spec.x11 else 0
    body.job_qos = spec.qos
    body.job_core_spec = spec.core_spec or NO_VAL16
    body.job_oversubscribe = sharing_of(job, cluster)
    if version >= Version.V26_05:
        body.job_exclusive, body.job_oversubscribe = SHARED_APART.get(body.job_oversubscribe, (0, 0))
    return body


def task_count(job: Job) -> int:
    """How many tasks a job has on the nodes that it has got; 0 where it has not said."""
    spec = job.spec
    return len(job.node_names) * (spec.ntasks_per_node or 0) if tasks_follow_nodes(spec) else spec.num_tasks or 0


def tasks_on_nodes(job: Job, cluster: Cluster) -> str:
    """SLURM_TASKS_PER_NODE, which mpirun goes by."""
    listed, tasks = tasks_listed(job.spec), task_count(job)
    counts = [listed[name] for name in cluster.names_by_share(job)] if listed else []
    if not (counts and all(counts) and sum(counts) == tasks):
        counts = tasks_per_node(tasks, job.spec.cpus_per_task or 1, expand_counts(*cpu_groups(job)))
    return compress_counts(counts)


def sluid_of(job: Job | None, version: int) -> int:
    """The unique id that the newest releases give a job beside its number; older ones leave it 0."""
    if job is None or version < Version.V25_11:
        return 0
    return (job.allocation.sluid if job.allocation else 0) or (job.submit_s << 32) | job.id


def _sockets(node: Node, held: int) -> int:
    """Sockets that have room for all cores that jobs are given out of, and for those `held` since the node had more."""
    return max(node.sockets, -(-max(node.cores, held.bit_length()) // node.cores_per_socket))
