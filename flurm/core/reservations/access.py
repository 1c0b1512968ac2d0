"""Access checks and resource queries for reservations."""

from collections.abc import Iterator

from flurm.core.policy.effective_limits import REQ_RESV, effective_limits_of
from flurm.core.policy.tres import AmountsByName, by_name
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import Grant, Grants
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.reservations import Reservation, access_list_allows
from flurm.core.select.free_resources import mask_of
from flurm.core.select.gres_request import parse_gres_counts


def reserved_node_mask(cluster: Cluster, reservation: Reservation) -> int:
    """Return the mask of the reservation's nodes that still exist."""
    return mask_of([node.index for node in map(cluster.nodes.get, reservation.nodes) if node is not None])


def reserved_cores(cluster: Cluster, reservation: Reservation) -> dict[int, int]:
    """Return the reservation's core masks by node index."""
    nodes = filter(None, map(cluster.nodes.get, reservation.nodes))
    return {node.index: reservation.cores.get(node.name, -1) & node.job_cores for node in nodes}


def reserved_devices(cluster: Cluster, reservation: Reservation) -> dict[int, Grants]:
    """Return the reservation's devices by node index."""
    return {cluster.nodes[name].index: grants for name, grants in reservation.grants.items() if name in cluster.nodes}


def reserved_cpu_count(cluster: Cluster, reservation: Reservation) -> int:
    """Return the total number of CPUs in the reservation."""
    cores = reserved_cores(cluster, reservation)
    return sum(bits.bit_count() * cluster.node_at(index).cpus_per_core for index, bits in cores.items())


def reservation_gres(reservation: Reservation) -> dict[tuple[str, str], int]:
    """Return the reservation's total requested GRES counts by (name, type)."""
    multiplier = reservation.node_count if reservation.has_gres_per_node else 1
    return {key: count * multiplier for key, count in parse_gres_counts(reservation.gres).items()}


def reservation_tres(reservation: Reservation) -> AmountsByName:
    """Return the reservation's GRES and licenses as TRES counts by name."""
    gres = [Grant(name, type=kind, count=count) for (name, kind), count in reservation_gres(reservation).items()]
    return by_name(gres, reservation.licenses)


def reservation_names(spec: JobSpec) -> list[str]:
    """Return the names of the reservations that a job requests."""
    return spec.reservation.split(",") if spec.reservation else []


def existing_reservations(cluster: Cluster, spec: JobSpec) -> str | None:
    """Return the job's comma-separated reservation list without deleted ones, or None if none remain."""
    return ",".join(name for name in reservation_names(spec) if name in cluster.reservations) or None


def jobs_in_reservation(cluster: Cluster, name: str) -> Iterator[Job]:
    """Iterate over the unfinished jobs that request or run in a reservation."""
    jobs = map(cluster.jobs.__getitem__, sorted((*cluster.active, *cluster.pending)))
    return (
        job
        for job in jobs
        if job.spec.reservation and name in reservation_names(job.spec) and not job.state.is_finished
    )


def allows_user(reservation: Reservation, user_id: int) -> bool:
    """Return whether the reservation's user list admits a user."""
    return access_list_allows(reservation.users, [name for name, uid in reservation.uids.items() if uid == user_id])


def allows_job(cluster: Cluster, reservation: Reservation, spec: JobSpec, partition: str) -> bool:
    """Return whether a job's user, account, QOS and partition may use the reservation.

    Group membership depends on the host, so `flurm.sched.partition_access` checks it.
    """
    accounts = {
        spec.account,
        *(association.account for association in effective_limits_of(cluster, spec, partition).lineage),
    }
    return not reservation.has_flag("TIME_FLOAT") and (
        allows_user(reservation, spec.user_id)
        and access_list_allows(reservation.accounts, accounts)
        and access_list_allows(reservation.qos, [spec.qos])
        and access_list_allows(reservation.allowed_partitions, [partition])
    )


def check_reservation(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    """Return an error code if a job cannot use its reservations or lacks a required one, otherwise None."""
    if not spec.reservation:
        required = (cluster.partitions[name].requires_reservation for name in spec.partitions)
        if (any if cluster.settings.enforce_part_limits == "ALL" else all)(required):
            return Refusal.ACCESS_DENIED
        return (
            Refusal.INVALID_QOS if effective_limits_of(cluster, spec, spec.partitions[0]).qos.flags & REQ_RESV else None
        )
    has_enough_nodes = False
    for reservation in map(cluster.reservations.get, reservation_names(spec)):
        if reservation is None:
            return Refusal.RESERVATION_INVALID
        if not any(allows_job(cluster, reservation, spec, name) for name in spec.partitions):
            return Refusal.RESERVATION_ACCESS
        has_enough_nodes |= spec.min_nodes <= len(reservation.nodes) or reservation.has_flag("FLEX", "ANY_NODES")
    return None if has_enough_nodes else Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
