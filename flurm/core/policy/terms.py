"""What the registry has to say to a job: its association, its QOS, its limits. Worked out once for all alike."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any

from flurm.core.policy import waivers
from flurm.core.policy.limits import OF_QOS, Bound, Group, Measure, bounds_of, groups_of
from flurm.core.policy.tres import WALL, there_for
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec
from flurm.core.records.memo import Memo
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import Association, Qos
from flurm.core.records.scheduling import Payer

PART_MIN_NODE, PART_MAX_NODE, PART_TIME_LIMIT, ENFORCE_USAGE_THRES, NO_RESERVE, REQ_RESV = 1, 2, 4, 8, 0x10, 0x20
DENY_LIMIT, OVER_PART_QOS, NO_DECAY, USAGE_FACTOR_SAFE, RELATIVE = 0x40, 0x80, 0x100, 0x200, 0x400
"""Of `Qos.flags`."""
MOST_KEPT = 20_000
_NO_QOS = Qos("", 0)
_OF_AGEING = frozenset(each.name for each in OF_QOS if each.measure is Measure.AGEING)


@dataclass(frozen=True, eq=False, slots=True)
class Terms:
    """Of one payer."""

    lineage: tuple[Association, ...]
    """His association and all above it."""
    qos: Qos
    """The job's own; where it has none, one without a name that says nothing."""
    all_qos: tuple[Qos, ...]
    """With the partition's, the one that has the first word first."""
    groups: tuple[Group, ...]
    bounds: tuple[Bound, ...]
    is_qos_given: bool = False
    """By an operator: the association need not have it."""

    def of_qos(self, name: str, otherwise: Any = 0) -> Any:
        """What the job's QOS says of something, by its name on the wire."""
        return self.qos.limits.get(name, otherwise)

    def of_association(self, name: str) -> Any:
        """What its association says, or the nearest above it; else 0."""
        return next((each.limits[name] for each in self.lineage if name in each.limits), 0)

    def of_any_qos(self, name: str, otherwise: Any) -> Any:
        """What the first QOS says that says something."""
        return next((each.limits[name] for each in self.all_qos if name in each.limits), otherwise)

    @property
    def denies(self) -> bool:
        """Whether a job that breaks a limit by what it asks for is refused, rather than left to wait."""
        return any(each.flags & DENY_LIMIT for each in self.all_qos)

    def most(self, tres: int, *measures: Measure) -> int:
        """The lowest of such limits."""
        found = [each.most for each in self.bounds if each.tres == tres and each.limit.measure in measures]
        return min(found, default=UNLIMITED)

    def relaxed(self, partition: Partition) -> Partition:
        """The partition without those of its limits that the QOS is free of."""
        lifted = {name: value for flag, name, value in _LIFTED if self.qos.flags & flag}
        return partition.with_(**lifted) if lifted else partition


_LIFTED = (
    (PART_MIN_NODE, "min_nodes", 0),
    (PART_MAX_NODE, "max_nodes", UNLIMITED),
    (PART_TIME_LIMIT, "max_time_min", UNLIMITED),
)
_KNOWN = Memo[tuple[Any, ...], Terms]("registry partitions accounting settings", MOST_KEPT)


def terms_of(cluster: Cluster, whose: JobSpec | Payer, partition: str) -> Terms:
    """Of a job in a partition."""
    known = _KNOWN.of(cluster)
    key = whose.user_id, whose.user_name, whose.account, whose.qos, partition
    terms = known.get(key)
    if terms is None:
        terms = known[key] = _terms(cluster, Payer(*key))
    if isinstance(whose, Payer) or not whose.waivers:
        return terms
    if (waived := known.get((key, whose.waivers))) is None:
        waived = known[key, whose.waivers] = _waived(terms, whose.waivers)
    return waived


def groups_in(cluster: Cluster, whose: JobSpec | Payer, partitions: Iterable[str]) -> set[Group]:
    """All that a job is counted in, by any of these partitions."""
    return {group for name in partitions for group in terms_of(cluster, whose, name).groups}


def qos_named(cluster: Cluster, name: str | None) -> Qos | None:
    """Unless it is deleted."""
    found = cluster.registry.qos.get(lowered(name or ""))
    return None if found is None or found.deleted else found


def totals_of(cluster: Cluster, partition: Partition | None) -> dict[int, int]:
    """The TRES of a partition, or of the cluster."""
    nodes = list(cluster.nodes.values()) if partition is None else cluster.nodes_in(partition.node_mask)
    totals = there_for(cluster, nodes, partition.name if partition else "")
    return {key: amount for key, amount in totals.items() if key != WALL}


def _terms(cluster: Cluster, payer: Payer) -> Terms:
    partition = cluster.partitions.get(payer.partition)
    association, of_partition = _association(cluster, payer), qos_named(cluster, partition.qos if partition else None)
    if payer.partition and of_partition is None and not (association and association.partition):
        return terms_of(cluster, payer, "")  # the partition has no say: all such share them
    lineage, own = tuple(cluster.registry.lineage(association)), qos_named(cluster, payer.qos)
    its = of_partition if of_partition is None or of_partition is own else _without_ageing(of_partition)
    both = [(its, partition), (None if own is of_partition else own, None)]
    in_order = both[::-1] if own and own.flags & OVER_PART_QOS else both
    qos = tuple(_absolute(cluster, each, where) for each, where in in_order if each is not None)
    bounds = tuple(bounds_of(cluster.registry, payer, qos, lineage)) if cluster.accounting.has_limits else ()
    return Terms(lineage, own or _NO_QOS, qos, groups_of(payer, qos, lineage), bounds)


def _without_ageing(qos: Qos) -> Qos:
    """As in Slurm, how many jobs age is not for a partition's QOS to say."""
    return qos.with_(limits={name: most for name, most in qos.limits.items() if name not in _OF_AGEING})


def _waived(terms: Terms, names: tuple[str, ...]) -> Terms:
    qos = terms.qos.with_(flags=terms.qos.flags | PART_TIME_LIMIT) if waivers.TIME in names else terms.qos
    bounds = tuple(each for each in terms.bounds if not waivers.is_waived(each, names))
    return replace(terms, qos=qos, bounds=bounds, is_qos_given=waivers.QOS in names and qos.id != 0)


def _association(cluster: Cluster, payer: Payer) -> Association | None:
    """That of the user in the job's account or his default one: for the partition, else for all."""
    registry, here = cluster.registry, lowered(cluster.settings.cluster_name)
    named = registry.users.get(lowered(payer.user_name or ""))
    user = registry.user_with(payer.user_id) if named is None or named.deleted else named
    if user is None:
        return None
    whose = here, lowered(payer.account or user.default_accounts.get(here, "")), user.name
    return registry.association(*whose, lowered(payer.partition)) or registry.association(*whose)


def _absolute(cluster: Cluster, qos: Qos, partition: Partition | None) -> Qos:
    """With the flag Relative, amounts of TRES are percents of what there is."""
    if not qos.flags & RELATIVE:
        return qos
    totals = totals_of(cluster, partition)
    amounts = {
        name: {tres: percent * totals.get(tres, 0) // 100 for tres, percent in value.items()}
        for name, value in qos.limits.items()
        if isinstance(value, dict) and "mins" not in name
    }
    return qos.with_(limits=qos.limits | amounts)
