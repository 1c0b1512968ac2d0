"""What becomes of a state out of a backup: the world has gone on since, and some of what it says may be so no more.

Nodes tell what they run when they register, and get no job before. Besides, there is what nobody would tell unasked.
The history goes on too, and names jobs, associations, QOS and reservations by ids: none of them may be given again.
"""

from collections.abc import Iterator

from flurm.core.around.programs import forget
from flurm.core.buffers.stages import buffer_of, with_buffer
from flurm.core.records.buffers import Function, Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.power import PowerSaving
from flurm.core.records.registry import Account, Association, Qos, Registry, Row, User, WcKey
from flurm.core.records.tables import put, put_node
from flurm.core.records.ties import bit, origin_of


def restored(cluster: Cluster, replaced: Cluster | None = None) -> Cluster:
    """The state to go on with, and in the place of which, where there is one."""
    for job in map(cluster.jobs.__getitem__, sorted(cluster.pending)):
        cluster = _to_be_staged_anew(cluster, job) if job.id in cluster.buffers else _in_doubt(cluster, job)
    for job in map(cluster.jobs.__getitem__, sorted(cluster.active)):
        cluster = _to_be_told_whether_it_runs(cluster, job)
    for node in map(cluster.nodes.__getitem__, cluster.node_order):
        if node.state is NodeState.IDLE and not (node.sleep or node.is_off):
            cluster = put_node(cluster, node.with_(state=NodeState.UNKNOWN))
    if cluster.settings.power is not None:
        cluster = _to_be_switched_off(cluster, cluster.settings.power)
    if replaced is None:
        return cluster
    # A token gets its bearer the cluster's key: one that was revoked or used up since has to stay so.
    return _behind_the_ids_of(replaced, cluster).with_(join_tokens=replaced.join_tokens)


def all_held(cluster: Cluster) -> Cluster:
    """Any job may have run to its end since: none is to start before its owner or an administrator says so.

    One that runs goes on, and the hold counts where its node has it no more. The entries of crontabs recur anyway.
    """
    for job in map(cluster.jobs.__getitem__, sorted({*cluster.pending, *cluster.active})):
        if job.priority and not job.recurs and (job.is_pending or not (job.is_awaited or job.is_completing)):
            held = job.with_(priority=0, hold="user", reason=Reason.HELD_USER, reason_text=None, planned_nodes=0)
            if job.is_pending:
                held = held.with_(start_s=job.spec.begin_s)
            cluster = put(cluster, held.with_(launch="sent") if job.launch == "wanted" else held)
    return cluster


def _behind_the_ids_of(replaced: Cluster, cluster: Cluster) -> Cluster:
    return cluster.with_(
        next_job_id=max(cluster.next_job_id, replaced.next_job_id),
        next_reservation=max(cluster.next_reservation, replaced.next_reservation),
        own_registry=cluster.own_registry.with_rows(_added_since(cluster.own_registry, replaced.own_registry)),
    )


def _added_since(then: Registry, later: Registry) -> Iterator[Row]:
    """Rows that came after a backup, as if they had been deleted since. Of another cluster's registry, or of one that
    began anew, those whose ids mean something else here are left out."""

    def is_new(row: Association | WcKey) -> bool:
        return row.cluster in then.sites and row.id > then.sites[row.cluster].last_id

    for name, site in then.sites.items():
        yield site.with_(last_id=max(site.last_id, later.sites.get(name, site).last_id))
    for row in later.rows_since(then):
        match row:
            case Account() if row.name not in then.accounts:
                yield row.with_(deleted=True)
            case User() if row.name not in then.users:
                yield User(row.name, row.uid, deleted=True)
            case Qos() if row.name not in then.qos and all(row.id != each.id for each in then.qos.values()):
                yield Qos(row.name, row.id, deleted=True)
            case WcKey() if row.key not in then.wckeys and is_new(row):
                yield row.with_(deleted=True)
            case Association() if row.key not in then.associations:
                if all(each.key in then.associations or is_new(each) for each in later.lineage(row)):
                    yield row.with_(qos=(), limits={}, deleted=True)
    taken = {each.id for each in then.tres.values()}
    yield from (row for row in later.tres.values() if row.name not in then.tres and row.id not in taken)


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
        if node.is_off and not (node.jobs or node.flags & NodeFlag.POWER_UP or (node.is_out and power.mends_nodes)):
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
