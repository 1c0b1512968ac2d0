"""Import of association and QOS usage, from which fair share and TRES-minutes limits continue."""

from immutables import Map

from flurm.core.policy.tres import FRACTION, WALL
from flurm.core.policy.usage import TresSeconds
from flurm.core.records.cluster import Cluster
from flurm.core.records.registry import BILLING, STANDARD_TRES
from flurm.migrate.convert.snapshot import ImportNote, SlurmSnapshot
from protocol.messages import DbAssocUsage, DbQosUsage


def import_usage(cluster: Cluster, snapshot: SlurmSnapshot) -> tuple[Cluster, list[ImportNote]]:
    """Return the cluster with slurmctld's fair-share usage, and notes on the TRES not imported.

    Only user associations and QOS are imported; an account's usage is the sum over its users. Running jobs are charged
    from the time of the snapshot.
    """
    reported = snapshot.usage
    if reported is None or not reported.assoc_list:
        return cluster, []
    tres_ids = {name: row_id for row_id, name in enumerate(STANDARD_TRES, 1)} | dict(snapshot.tres_ids)
    ids = [tres_ids.get(name or "") for name in reported.tres_names]
    usage = {row.assoc.id: _convert_usage(row.usage, ids) for row in reported.assoc_list if row.assoc.user}
    qos_usage = {row.qos.id: _convert_usage(row.usage, ids) for row in reported.qos_list or ()}
    cluster = cluster.with_(
        usage=Map({row_id: charges for row_id, charges in usage.items() if charges}),
        qos_usage=Map({row_id: charges for row_id, charges in qos_usage.items() if charges}),
        priority_state=cluster.priority_state.with_(calculated_s=snapshot.fetched_s),
    )
    text = "reset to zero because the accounting daemon did not respond"
    return cluster, [ImportNote(f"usage of {name}", text) for name in reported.tres_names if name not in tres_ids]


def _convert_usage(usage: DbAssocUsage | DbQosUsage, ids: list[int | None]) -> TresSeconds:
    """Convert slurmctld's usage of an association or QOS to nonzero TRES-seconds by TRES ID.

    `ids` gives the TRES ID for each position in the usage arrays, or None if it is unknown.
    """
    charges = {key: float(text or 0) for key, text in zip(ids, usage.usage_tres_raw, strict=False) if key is not None}
    raw = float(usage.usage_raw or 0)
    charges |= {FRACTION: raw - charges.setdefault(BILLING, raw), WALL: float(usage.grp_used_wall)}
    return {key: seconds for key, seconds in charges.items() if seconds}
