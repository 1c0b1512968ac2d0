"""What jobs have cost their associations and QOS: seconds by TRES, which fade.

A job is charged when it stops running, and at each reckoning for the time since the last. The leader says how much has
faded by then: controllers only multiply and add, in the same order, and so come to the same numbers.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

from immutables import Map

from flurm.core.commands import Reckon, SetUsage
from flurm.core.effects import ScheduleSoon
from flurm.core.outcome import Outcome
from flurm.core.policy import tres
from flurm.core.policy.terms import NO_DECAY, terms_of
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.registry import BILLING, Association, Qos, Registry, Row

Bill = dict[int, float]
_Billed = TypeVar("_Billed", Association, Qos)


def raw_usage(bill: Bill) -> float:
    """What counts for fair shares."""
    return bill.get(BILLING, 0.0) + bill.get(tres.FRACTION, 0.0)


def unbilled_s(cluster: Cluster, job: Job, now_s: int) -> int:
    """How long a job has run since it was last charged."""
    since_s = max(job.start_s, job.queued_s, job.pause.since_s, cluster.ranking.reckoned_s)
    return max(0, now_s - since_s) if job.state is JobState.RUNNING else 0


def charged(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """The cluster with that time on the bills."""
    seconds = unbilled_s(cluster, job, now_s)
    if not seconds or job.allocation is None:
        return cluster
    terms = terms_of(cluster, job.spec, job.partition)
    amounts: Mapping[int, float] = tres.given(cluster, job.spec, job.partition, job.allocation)
    if cluster.machine_version >= 2 and (rest := tres.fraction_of(cluster, job.spec, job.partition, job.allocation)):
        amounts = {**amounts, tres.FRACTION: rest}
    seconds *= terms.of_qos("usage_factor", 1)

    def added(bills: Map[int, Bill], ids: Iterable[int]) -> Map[int, Bill]:
        for each in ids:
            bill = bills.get(each, {})
            bills = bills.set(each, bill | {key: bill.get(key, 0.0) + n * seconds for key, n in amounts.items()})
        return bills

    return cluster.with_(
        usage=added(cluster.usage, (each.id for each in terms.lineage[:1])),
        qos_usage=added(cluster.qos_usage, (each.id for each in terms.all_qos)),
    )


def up_to_date(cluster: Cluster, now_s: int, left: float = 1.0) -> Cluster:
    """The cluster with all running jobs charged, and this part `left` of its bills."""
    for job_id in sorted(cluster.active):
        cluster = charged(cluster, cluster.jobs[job_id], now_s)
    lasting = {each.id for each in cluster.registry.qos.values() if each.flags & NO_DECAY}

    def faded(bills: Map[int, Bill], spared: set[int]) -> Map[int, Bill]:
        return bills.update({i: {k: v * left for k, v in bill.items()} for i, bill in bills.items() if i not in spared})

    return cluster.with_(usage=faded(cluster.usage, set()), qos_usage=faded(cluster.qos_usage, lasting))


def reckon(cluster: Cluster, command: Reckon) -> Outcome:
    """Bring the bills up to date, and take what priorities are measured against from now on."""
    if command.since_s != cluster.ranking.reckoned_s:
        return Outcome(cluster)
    after = up_to_date(cluster, command.now_s, command.left).with_(ranking=command.ranking)
    return Outcome(after, effects=(ScheduleSoon(),))


def set_usage(cluster: Cluster, command: SetUsage) -> Outcome:
    """Wipe the bills of associations with all below them, and set those of QOS (sacctmgr's RawUsage=)."""
    after, named = up_to_date(cluster, command.now_s), set(command.associations)
    wiped = {own for own, above in _lineages(after) if not named.isdisjoint(above)}
    after = after.with_(
        usage=Map({own: bill for own, bill in after.usage.items() if own not in wiped}),
        qos_usage=after.qos_usage.update({each: {BILLING: seconds} for each, seconds in command.qos.items()}),
        ranking=after.ranking.with_(reckoned_s=command.now_s, basis=""),
    )
    return Outcome(after, effects=(ScheduleSoon(),))


def without_removed(cluster: Cluster, before: Registry, rows: Sequence[Row]) -> Cluster:
    """The bills once these rows have changed the registry. What is removed begins at nothing if it is added again;
    what an association has cost stays with the nearest account above it."""
    here, bills, of_qos = lowered(cluster.settings.cluster_name), cluster.usage, cluster.qos_usage
    places = [row for row in rows if isinstance(row, Association) and row.cluster == here]
    kinds = [row for row in rows if isinstance(row, Qos)]
    for gone in _removed(before.associations, places):
        if (bill := bills.get(gone.id)) is not None:
            above = (cluster.registry.association(here, each.account) for each in before.lineage(gone))
            bills = bills.delete(gone.id)
            if heir := next(filter(None, above), None):
                its = bills.get(heir.id, {})
                bills = bills.set(heir.id, its | {key: its.get(key, 0.0) + n for key, n in bill.items()})
    for qos in _removed(before.qos, kinds):
        of_qos = of_qos.delete(qos.id) if qos.id in of_qos else of_qos
    return cluster.with_(usage=bills, qos_usage=of_qos)


def _removed(before: Map[str, _Billed], rows: list[_Billed]) -> list[_Billed]:
    """Those of `before` in whose places the rows have come, unless their ids live on under other names."""
    living = {row.id for row in rows if not row.deleted}
    return [was for row in rows if (was := before.get(row.key)) and not was.deleted and was.id not in living]


def rolled_up(cluster: Cluster) -> dict[int, Bill]:
    """By association: its bill and those of all below it."""
    found: dict[int, Bill] = {}
    for own, above in _lineages(cluster):
        for bill in (found.setdefault(each, {}) for each in above):
            for key, seconds in cluster.usage[own].items():
                bill[key] = bill.get(key, 0.0) + seconds
    return found


def _lineages(cluster: Cluster) -> Iterator[tuple[int, list[int]]]:
    registry, here = cluster.registry, lowered(cluster.settings.cluster_name)
    rows = {row.id: row for row in registry.associations.values() if row.id in cluster.usage and row.cluster == here}
    return ((own, [each.id for each in registry.lineage(rows[own])]) for own in sorted(rows))
