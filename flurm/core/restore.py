"""Adjust a state restored from a backup, which may no longer match reality.

Nodes report their jobs when they register, and get no new jobs before that. State that is not reported automatically
(suspension, power, burst buffers, federation locks) is resynchronized explicitly. The accounting history refers to
jobs, associations, QOS and reservations by id, so ids assigned since the backup must not be reused.
"""

from collections.abc import Iterator

from immutables import Map

from flurm.core.burst_buffer.stages import buffer_of, with_buffer
from flurm.core.fencing.leases import hold_after_restore
from flurm.core.records.burst_buffer import BufferFunction, BufferStage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Reason
from flurm.core.records.federation import cluster_bit, origin_of
from flurm.core.records.jobs import Job
from flurm.core.records.power import PowerSaving
from flurm.core.records.registry import Account, Association, Qos, Registry, Row, User, WcKey
from flurm.core.records.tables import put_job, put_node
from flurm.core.scripts.prolog_epilog import remove_program


def prepare_restored_state(cluster: Cluster, replaced: Cluster | None = None) -> Cluster:
    """Prepare a backup's state for use. `replaced` is the current state that it replaces, if any."""
    for job in map(cluster.jobs.__getitem__, sorted(cluster.pending)):
        cluster = (
            _discard_staged_buffer(cluster, job) if job.id in cluster.buffers else _require_sibling_sync(cluster, job)
        )
    for job in map(cluster.jobs.__getitem__, sorted(cluster.active)):
        cluster = _resend_suspend_state(cluster, job)
    for node in map(cluster.nodes.__getitem__, cluster.node_order):
        if node.state is NodeState.IDLE and not (node.sleep or node.is_powered_off):
            cluster = put_node(cluster, node.with_(state=NodeState.UNKNOWN))
    if cluster.settings.power is not None:
        cluster = _power_down_again(cluster, cluster.settings.power)
    cluster = hold_after_restore(cluster, replaced)
    if cluster.personal_credentials or (replaced is not None and replaced.personal_credentials):
        # Any of the backup's may have been revoked since.
        cluster = cluster.with_(personal_credentials=Map() if replaced is None else replaced.personal_credentials)
    if replaced is None:
        return cluster
    # A join token grants the cluster key, so tokens revoked or used up since the backup must stay invalid.
    # So must revoked host credentials.
    cluster = cluster.with_(hosts=replaced.hosts, key_rotation=replaced.key_rotation)
    return _skip_used_ids(replaced, cluster).with_(join_tokens=replaced.join_tokens)


def hold_all_jobs(cluster: Cluster) -> Cluster:
    """Put a user hold on restored jobs, because they may have completed since the backup.

    A running job continues, and its hold takes effect only if its node no longer has it. scrontab jobs are skipped
    because they recur anyway.
    """
    for job in map(cluster.jobs.__getitem__, sorted({*cluster.pending, *cluster.active})):
        if job.priority and not job.is_recurring and (job.is_pending or not (job.is_interactive or job.is_completing)):
            held = job.with_(priority=0, hold="user", reason=Reason.HELD_USER, reason_text=None, planned_nodes=0)
            if job.is_pending:
                held = held.with_(start_s=job.spec.begin_s)
            cluster = put_job(cluster, held.with_(launch="sent") if job.launch == "wanted" else held)
    return cluster


def _skip_used_ids(replaced: Cluster, cluster: Cluster) -> Cluster:
    """Advance a restored backup's job, reservation and accounting ids past those used in `replaced`."""
    return cluster.with_(
        next_job_id=max(cluster.next_job_id, replaced.next_job_id),
        next_reservation=max(cluster.next_reservation, replaced.next_reservation),
        own_registry=cluster.own_registry.with_rows(_tombstones_since(cluster.own_registry, replaced.own_registry)),
    )


def _tombstones_since(backup: Registry, current: Registry) -> Iterator[Row]:
    """Yield the accounting rows created since a backup, marked as deleted to keep their ids reserved.

    Rows whose ids conflict with the backup are skipped. That happens if `current` belongs to another cluster or was
    reinitialized.
    """

    def is_new(row: Association | WcKey) -> bool:
        """Return whether the row's id was assigned after the backup."""
        return row.cluster in backup.sites and row.id > backup.sites[row.cluster].last_id

    for name, site in backup.sites.items():
        yield site.with_(last_id=max(site.last_id, current.sites.get(name, site).last_id))
    for row in current.rows_since(backup):
        match row:
            case Account() if row.name not in backup.accounts:
                yield row.with_(deleted=True)
            case User() if row.name not in backup.users:
                yield User(row.name, row.uid, deleted=True)
            case Qos() if row.name not in backup.qos and all(row.id != other.id for other in backup.qos.values()):
                yield Qos(row.name, row.id, deleted=True)
            case WcKey() if row.key not in backup.wckeys and is_new(row):
                yield row.with_(deleted=True)
            case Association() if row.key not in backup.associations:
                if all(other.key in backup.associations or is_new(other) for other in current.lineage(row)):
                    yield row.with_(qos=(), limits={}, deleted=True)
    used_ids = {other.id for other in backup.tres.values()}
    yield from (row for row in current.tres.values() if row.name not in backup.tres and row.id not in used_ids)


def _resend_suspend_state(cluster: Cluster, job: Job) -> Cluster:
    """Mark a launched job's suspend state for resending, because it may have changed since the backup."""
    if job.is_completing or not job.is_launched:
        return cluster
    return put_job(cluster, job.with_(suspension=job.suspension.with_(unacked_nodes=job.node_names)))


def _power_down_again(cluster: Cluster, power: PowerSaving) -> Cluster:
    """Rerun SuspendProgram for powered-down nodes, which may have been powered up since the backup.

    Such nodes are never pinged. Skip nodes that are about to power up, and those that idle_on_node_suspend would return
    to service.
    """
    for node in map(cluster.nodes.__getitem__, cluster.node_order):
        if node.is_powered_off and not (
            node.jobs or node.flags & NodeFlag.POWER_UP or (node.is_out_of_service and power.idle_on_node_suspend)
        ):
            cluster = put_node(cluster, node.with_(flags=node.flags | NodeFlag.POWER_DOWN))
    return cluster


def _discard_staged_buffer(cluster: Cluster, job: Job) -> Cluster:
    """Tear down a pending job's burst buffer at the next tick, because its staged data may be gone."""
    buffer = buffer_of(job)
    if buffer.stage not in (BufferStage.STAGING_IN, BufferStage.STAGED_IN) or buffer.has_failed:
        return cluster
    updated = with_buffer(
        job,
        stage=BufferStage.TEARDOWN,
        function=BufferFunction.TEARDOWN,
        in_hurry=True,
        run=0,
        retry_s=buffer.created_s,
    )
    return put_job(remove_program(cluster, buffer.run), updated)


def _require_sibling_sync(cluster: Cluster, job: Job) -> Cluster:
    """Withhold a restored federated job's lock until every viable sibling has synced.

    One of them may be running the job.
    """
    federation, fed_state = cluster.federation, job.federation
    if federation is None or fed_state is None or origin_of(job.id) != federation.own or fed_state.is_on_sibling:
        return cluster
    return put_job(
        cluster,
        job.with_(federation=fed_state.with_(unsynced_siblings=fed_state.viable & ~cluster_bit(federation.own))),
    )
