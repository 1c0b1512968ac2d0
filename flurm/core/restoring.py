"""What becomes of a state out of a backup: the world has gone on since, and some of what it says may be so no more.

Nodes tell what they run when they register, and get no job before. Besides, there is what nobody would tell unasked.
"""

from flurm.core.around.programs import forget
from flurm.core.buffers.stages import buffer_of, with_buffer
from flurm.core.records.buffers import Function, Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.power import PowerSaving
from flurm.core.records.tables import put, put_node
from flurm.core.records.ties import bit, origin_of


def restored(cluster: Cluster, next_job_id: int) -> Cluster:
    """The state to go on with, in the place of one that would have given this id next."""
    for job in map(cluster.jobs.__getitem__, sorted(cluster.pending)):
        cluster = _to_be_staged_anew(cluster, job) if job.id in cluster.buffers else _in_doubt(cluster, job)
    for job in map(cluster.jobs.__getitem__, sorted(cluster.active)):
        cluster = _to_be_told_whether_it_runs(cluster, job)
    for node in map(cluster.nodes.__getitem__, cluster.node_order):
        if node.state is NodeState.IDLE and not (node.sleep or node.is_off):
            cluster = put_node(cluster, node.with_(state=NodeState.UNKNOWN))
    if cluster.settings.power is not None:
        cluster = _to_be_switched_off(cluster, cluster.settings.power)
    return cluster.with_(next_job_id=next_job_id) if cluster.next_job_id < next_job_id else cluster


def _to_be_told_whether_it_runs(cluster: Cluster, job: Job) -> Cluster:
    """It may have been suspended since, or resumed."""
    if job.is_completing or not job.is_launched:
        return cluster
    return put(cluster, job.with_(pause=job.pause.with_(untold=job.node_names)))


def _to_be_switched_off(cluster: Cluster, power: PowerSaving) -> Cluster:
    """Nodes that were off may have been powered up since, and nobody asks those: SuspendProgram runs for them again.

    Not for those that are sent for anyway, nor where that would put one back in service (idle_on_node_suspend).
    """
    for node in map(cluster.nodes.__getitem__, cluster.node_order):
        is_out = node.state is NodeState.DOWN or node.flags & (NodeFlag.DRAIN | NodeFlag.FAIL)
        if node.is_off and not (node.jobs or node.flags & NodeFlag.POWER_UP or (is_out and power.mends_nodes)):
            cluster = put_node(cluster, node.with_(flags=node.flags | NodeFlag.POWER_DOWN))
    return cluster


def _to_be_staged_anew(cluster: Cluster, job: Job) -> Cluster:
    """Its data may have been used and taken away. What is left is torn down, at the clock's first look."""
    buffer = buffer_of(job)
    if buffer.stage not in (Stage.STAGING_IN, Stage.STAGED_IN) or buffer.has_failed:
        return cluster
    doomed = with_buffer(
        job, stage=Stage.TEARDOWN, function=Function.TEARDOWN, in_hurry=True, run=0, again_s=buffer.created_s
    )
    return put(forget(cluster, buffer.run), doomed)


def _in_doubt(cluster: Cluster, job: Job) -> Cluster:
    """A sibling may run it by now: nobody gets its lock until each has listed what it has."""
    federation, tie = cluster.federation, job.tie
    if federation is None or tie is None or origin_of(job.id) != federation.own or tie.is_elsewhere:
        return cluster
    return put(cluster, job.with_(tie=tie.with_(doubts=tie.viable & ~bit(federation.own))))
