"""Who may use a reservation, and what it has."""

from collections.abc import Iterator

from flurm.core.places.asks import counts_in
from flurm.core.places.free import mask_of
from flurm.core.policy.terms import REQ_RESV, terms_of
from flurm.core.policy.tres import Named, by_name
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import Grant, Grants
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.reservations import Reservation, lets_in


def nodes_of(cluster: Cluster, reservation: Reservation) -> int:
    """Those of its nodes that there are."""
    return mask_of([node.index for node in map(cluster.nodes.get, reservation.nodes) if node is not None])


def cores_of(cluster: Cluster, reservation: Reservation) -> dict[int, int]:
    """Its cores by node index."""
    nodes = filter(None, map(cluster.nodes.get, reservation.nodes))
    return {node.index: reservation.cores.get(node.name, -1) & node.job_cores for node in nodes}


def grants_of(cluster: Cluster, reservation: Reservation) -> dict[int, Grants]:
    """Its devices by node index."""
    return {cluster.nodes[name].index: each for name, each in reservation.grants.items() if name in cluster.nodes}


def cpus_of(cluster: Cluster, reservation: Reservation) -> int:
    """How many it has."""
    cores = cores_of(cluster, reservation)
    return sum(bits.bit_count() * cluster.node_at(index).cpus_per_core for index, bits in cores.items())


def gres_of(reservation: Reservation) -> dict[tuple[str, str], int]:
    """The generic resources that it asks for on all its nodes together, by name and type."""
    times = reservation.node_count if reservation.has_gres_per_node else 1
    return {key: count * times for key, count in counts_in(reservation.gres).items()}


def tres_of(reservation: Reservation) -> Named:
    """What it has beside CPUs."""
    gres = [Grant(name, type=kind, count=count) for (name, kind), count in gres_of(reservation).items()]
    return by_name(gres, reservation.licenses)


def names_in(spec: JobSpec) -> list[str]:
    """The reservations that a job would run in."""
    return spec.reservation.split(",") if spec.reservation else []


def still_there(cluster: Cluster, spec: JobSpec) -> str | None:
    """Those of them that have not ended for good, as a job names them."""
    return ",".join(name for name in names_in(spec) if name in cluster.reservations) or None


def jobs_in(cluster: Cluster, name: str) -> Iterator[Job]:
    """Those that wait for it or run in it."""
    jobs = map(cluster.jobs.__getitem__, sorted((*cluster.active, *cluster.pending)))
    return (job for job in jobs if job.spec.reservation and name in names_in(job.spec) and not job.state.is_finished)


def has_user(reservation: Reservation, user_id: int) -> bool:
    """Whether its list of users lets one in."""
    return lets_in(reservation.users, [name for name, uid in reservation.uids.items() if uid == user_id])


def admits(cluster: Cluster, reservation: Reservation, spec: JobSpec, partition: str) -> bool:
    """Whether a job may use it, groups aside: who is in one is the host's to say (`flurm.sched.admission`)."""
    accounts = {spec.account, *(each.account for each in terms_of(cluster, spec, partition).lineage)}
    return not reservation.has("TIME_FLOAT") and (
        has_user(reservation, spec.user_id)
        and lets_in(reservation.accounts, accounts)
        and lets_in(reservation.qos, [spec.qos])
        and lets_in(reservation.allowed_partitions, [partition])
    )


def refusal(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    """Why a job cannot have the reservations that it names, or cannot do without one."""
    if not spec.reservation:
        demand_one = (cluster.partitions[name].requires_reservation for name in spec.partitions)
        if (any if cluster.settings.enforce_part_limits == "ALL" else all)(demand_one):
            return Refusal.ACCESS_DENIED
        return Refusal.INVALID_QOS if terms_of(cluster, spec, spec.partitions[0]).qos.flags & REQ_RESV else None
    has_room = False
    for each in map(cluster.reservations.get, names_in(spec)):
        if each is None:
            return Refusal.RESERVATION_INVALID
        if not any(admits(cluster, each, spec, name) for name in spec.partitions):
            return Refusal.RESERVATION_ACCESS
        has_room |= spec.min_nodes <= len(each.nodes) or each.has("FLEX", "ANY_NODES")
    return None if has_room else Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
