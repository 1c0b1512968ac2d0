"""The usage of each association up to the present moment, for `sshare`.

The results equal those of `usage.charge_and_decay`, `usage.subtree_usage` and `LimitUsage.totals`, and are summed in
the same order so that they round alike. They are cheaper because what each running job costs per second is cached.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import reduce
from operator import add, attrgetter

from flurm.core.policy import tres, usage
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.name_case import ascii_lower

_HELD = attrgetter("held", "gres")


@dataclass(frozen=True, eq=False, slots=True)
class _Rate:
    """The resources and charges of one job, shared by jobs of the same size, user, account, QOS and partition."""

    limit_key: object
    association_id: int | None
    usage_factor: float
    held: tres.Amounts
    charged: tuple[tuple[int, float], ...]


class UsageMeter:
    """A thread-safe calculator of current usage, valid while accounts, partitions and settings are unchanged."""

    def __init__(self, cluster: Cluster) -> None:
        """Find the ancestors of the cluster's associations."""
        registry, name = cluster.registry, ascii_lower(cluster.settings.cluster_name)
        rows = (row for row in registry.associations.values() if row.cluster == name)
        self._lineages = {row.id: [item.id for item in registry.lineage(row)] for row in rows}
        self._cache: tuple[dict[int, tuple[Job, _Rate]], dict[object, _Rate]] = {}, {}

    def measure(
        self, cluster: Cluster, now_s: int, wanted: Iterable[int], tres_ids: Sequence[int]
    ) -> tuple[dict[int, usage.TresSeconds], dict[int, list[float]]]:
        """Return the usage of all associations, and the remaining TRES-minutes of the jobs of the `wanted` ones.

        Both are keyed by association ID and include descendants. The minutes are in the order of `tres_ids`.
        """
        charged: dict[int, usage.TresSeconds] = {}
        remaining_s: dict[_Rate, int] = defaultdict(int)
        for job, rate in self._rated_jobs(cluster):
            if (assoc_id := rate.association_id) is None:
                continue
            if not job.is_completing:
                left_s = job.expected_end_s(now_s) - now_s
                remaining_s[rate] += left_s if left_s > 0 else 0
            if seconds := usage.unbilled_s(cluster, job, now_s) * rate.usage_factor:
                if (used := charged.get(assoc_id)) is None:
                    used = charged[assoc_id] = dict(cluster.usage.get(assoc_id, {}))
                for key, amount in rate.charged:
                    used[key] = used.get(key, 0.0) + amount * seconds
        subtrees = usage.subtree_usage(cluster.with_(usage=cluster.usage.update(charged)))
        return subtrees, self._remaining_minutes(remaining_s, wanted, tres_ids)

    def _remaining_minutes(
        self, remaining_s: dict[_Rate, int], wanted: Iterable[int], tres_ids: Sequence[int]
    ) -> dict[int, list[float]]:
        """Add up the TRES-minutes that the jobs in each wanted subtree have left."""
        by_limit_key: dict[object, list[_Rate]] = defaultdict(list)
        for rate in remaining_s:
            by_limit_key[rate.limit_key].append(rate)
        terms = {assoc_id: [[0.0] * len(tres_ids)] for assoc_id in wanted}
        for rates in by_limit_key.values():
            rows = []
            for rate in rates:
                minutes, held = remaining_s[rate] * (rate.usage_factor / 60), rate.held.get
                rows.append([held(tres_id, 0) * minutes for tres_id in tres_ids])
            for assoc_id in self._lineages[rates[0].association_id or 0]:
                if assoc_id in terms:
                    terms[assoc_id] += rows
        return {key: [reduce(add, column) for column in zip(*rows, strict=True)] for key, rows in terms.items()}

    def _rated_jobs(self, cluster: Cluster) -> Iterable[tuple[Job, _Rate]]:
        """Return the jobs that have an allocation, in ID order and with their rates."""
        known, rates = self._cache
        if len(rates) > 2 * len(cluster.active):
            known, rates = {}, {}
        current = {}
        for job in cluster.active_jobs():
            if (entry := known.get(job.id)) and entry[0] is job:
                current[job.id] = entry
            elif job.allocation is not None:
                current[job.id] = job, _rate_of(cluster, job, job.allocation, rates)
        self._cache = current, rates
        return current.values()


def _rate_of(cluster: Cluster, job: Job, allocation: Allocation, rates: dict[object, _Rate]) -> _Rate:
    """Return the rate that a job shares with similar ones, adding it to `rates` if it is new."""
    spec = job.spec
    limit_key = spec.user_id, spec.user_name, spec.account, spec.qos, job.partition
    key = limit_key, spec.licenses, spec.buffer_bytes, *map(_HELD, allocation.shares + allocation.deleted_shares)
    if (rate := rates.get(key)) is not None:
        return rate
    limits = effective_limits_of(cluster, spec, job.partition)
    held = tres.allocated_tres(cluster, spec, job.partition, allocation)
    charged = tuple(usage.charged_tres(cluster, job, allocation).items())
    association_id = limits.lineage[0].id if limits.lineage else None
    return rates.setdefault(key, _Rate(limit_key, association_id, limits.qos_value("usage_factor", 1), held, charged))
