"""Launch credentials, which prove to node daemons which resources a job or step was allocated.

The controller sends credentials for launches and terminations directly. A step's credential is signed, because `srun`
presents it to the nodes.
"""

from flurm.bridge.info.nodes import node_alias_list
from flurm.bridge.info.requested import SPLIT_SHARING_MODES, job_sharing_mode
from flurm.bridge.info.resources import cpu_groups
from flurm.bridge.nodes import gres
from flurm.bridge.nodes.identities import job_user_identity
from flurm.bridge.nodes.run_options import run_options_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.record import UNLIMITED
from flurm.core.records.steps import Step
from flurm.core.select.request import arbitrary_task_counts, tasks_scale_with_nodes
from flurm.slurm import step_ids
from flurm.slurm.launch.environment import compress_counts, expand_counts, tasks_per_node
from flurm.slurm.launch.run_options import store_run_options
from flurm.slurm.sanitize import restore_text
from protocol import messages as wire
from protocol.constants import BATCH_STEP, EXTERN_STEP, NO_VAL, NO_VAL16
from protocol.credential import NodeCores, make_credential_body
from protocol.hostlist import fold
from protocol.versions import Version

_YEAR_S = 365 * 24 * 3600


def job_credential(
    job: Job, cluster: Cluster, now_s: int, *, version: int, step_id: int = NO_VAL, step_nodes: str = ""
) -> wire.CredentialBody:
    """Build a job's credential body for its batch step, its extern step or, in a termination, no step."""
    body = _build_body(
        job, cluster, now_s, _node_cores(job, cluster), version=version, step_id=step_id, step_nodes=step_nodes
    )
    memory = {BATCH_STEP: 1, EXTERN_STEP: len(body.job_mem_alloc)}.get(step_id, 0)
    body.job_mem_alloc_size = memory
    body.job_mem_alloc = body.job_mem_alloc[:memory]
    body.job_mem_alloc_rep_count = [1] * memory if step_id == BATCH_STEP else body.job_mem_alloc_rep_count[:memory]
    if step_nodes:
        store_run_options(body, run_options_of(job, cluster, now_s))
    else:
        body.step_hostlist = body.step_core_bitmap = None
    return body


def step_credential(job: Job, step: Step, cluster: Cluster, now_s: int, *, version: int) -> wire.CredentialBody:
    """Build the body of the credential with which `srun` launches a step."""
    names = [share.node for share in step.shares]
    cores = _node_cores(job, cluster, step)
    body = _build_body(job, cluster, now_s, cores, version=version, step_id=step.id, step_nodes=fold(names))
    store_run_options(body, run_options_of(job, cluster, now_s, names))
    body.step_gres_list = gres.step_gres_states(job, step, cluster)
    return body


def _node_cores(job: Job, cluster: Cluster, step: Step | None = None) -> list[NodeCores]:
    """Return the job's and the step's resources on each of the job's nodes.

    Without a step, the step mask is the job's mask.
    """
    assert job.allocation is not None
    step_shares = {share.node: share for share in step.shares} if step is not None else {}
    result = []
    for share in job.allocation.shares:
        node = cluster.node_at(share.node)
        in_step = step_shares.get(node.name)
        result.append(
            NodeCores(
                sockets=_socket_count(node, share.cores),
                cores_per_socket=node.cores_per_socket,
                job_mask=share.cores,
                step_mask=share.cores if step is None else in_step.cores if in_step is not None else 0,
                cpus=share.held.cpus,
                job_memory_mib=share.held.memory_mib,
                step_memory_mib=in_step.held.memory_mib if in_step is not None else None,
            )
        )
    return result


def _build_body(
    job: Job, cluster: Cluster, now_s: int, cores: list[NodeCores], *, version: int, step_id: int, step_nodes: str
) -> wire.CredentialBody:
    """Build the unsigned launch credential fields that job and step credentials share.

    `cores` has one entry per node of the job, and `step_nodes` is the step's hostlist.
    """
    spec, script = job.spec, job.script
    body = make_credential_body(
        step_id=step_ids.to_wire(job.id, step_id, sluid_of(job, version)),
        identity=job_user_identity(spec),
        job_nodes=fold(cluster.names_by_share(job)),
        step_nodes=step_nodes,
        cores=cores,
        ctime_s=now_s,
        ntasks=task_count(job),
        account=spec.account,
        partition=job.partition,
        start_time_s=job.start_s,
        end_time_s=min(job.end_s, job.start_s + _YEAR_S) if job.time_limit_min == UNLIMITED else job.end_s,
        # Nodes use this to distinguish runs. It wraps, because a scrontab job restarts indefinitely.
        restart_count=job.restarts & 0xFFFF,
        std_in=restore_text(script.std_in),
        std_out=restore_text(script.std_out),
        std_err=restore_text(script.std_err),
    )
    body.job_alias_list = node_alias_list(cluster, job)
    body.job_gres_list = gres.job_gres_states(job, cluster)
    body.job_comment = restore_text(script.comment)
    body.job_constraints = job.features
    body.job_extra = restore_text(script.extra)
    body.job_licenses = spec.licenses
    body.job_reservation = spec.reservation
    body.job_x11 = spec.x11.nodes if spec.x11 else 0
    body.job_qos = spec.qos
    body.job_core_spec = (
        NO_VAL16
        if spec.core_spec is None or not (spec.core_spec or cluster.settings.allows_spec_resources)
        else spec.core_spec
    )
    body.job_oversubscribe = job_sharing_mode(job, cluster)
    if version >= Version.V26_05:
        body.job_exclusive, body.job_oversubscribe = SPLIT_SHARING_MODES.get(body.job_oversubscribe, (0, 0))
    return body


def task_count(job: Job) -> int:
    """Return the number of tasks that a job has on its allocated nodes, or 0 if it did not specify any."""
    spec = job.spec
    return len(job.node_names) * (spec.ntasks_per_node or 0) if tasks_scale_with_nodes(spec) else spec.num_tasks or 0


def format_tasks_per_node(job: Job, cluster: Cluster) -> str:
    """Return the value of SLURM_TASKS_PER_NODE, which mpirun uses."""
    listed, tasks = arbitrary_task_counts(job.spec), task_count(job)
    counts = [listed[name] for name in cluster.names_by_share(job)] if listed else []
    if not (counts and all(counts) and sum(counts) == tasks):
        cpus = expand_counts(*cpu_groups(job, for_tasks=not tasks))
        counts = tasks_per_node(tasks, job.spec.cpus_per_task or 1, cpus)
    return compress_counts(counts)


def sluid_of(job: Job | None, version: int) -> int:
    """Return a job's SLUID, the unique ID that Slurm uses from 25.11 on, or 0 for older versions."""
    if job is None or version < Version.V25_11:
        return 0
    return (job.allocation.sluid if job.allocation else 0) or (job.submit_s << 32) | job.id


def _socket_count(node: Node, core_mask: int) -> int:
    """Return enough sockets to cover the node's cores and any in `core_mask` that it no longer has."""
    return max(node.sockets, -(-max(node.cores, core_mask.bit_length()) // node.cores_per_socket))
