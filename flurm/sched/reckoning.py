"""Every PriorityCalcPeriod the leader reckons: usage fades, fair shares follow, and then the jobs' priorities, some
thousand to a command so that nobody is held up. It does so at once when accounts, partitions or nodes have changed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from heapq import nsmallest
from itertools import chain, islice

from flurm.core.commands import ExpireJobs, Rank, Reckon
from flurm.core.hearing import may_have_ended
from flurm.core.policy import tres, usage
from flurm.core.policy.limits import Measure
from flurm.core.policy.priority import ageless_key, measured
from flurm.core.policy.tally import Tally
from flurm.core.policy.terms import terms_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.scheduling import Ranking
from flurm.sched.calendars import period_of
from flurm.sched.queue import is_ready
from flurm.sched.shares import ShareTree

AT_A_TIME = 2000


def due(cluster: Cluster, now_s: int, dampening: int = 1, in_charge_s: int = 0) -> list[Reckon | Rank | ExpireJobs]:
    """What is next, if anything is."""
    rules, last = cluster.scheduling.priorities, cluster.ranking
    if last.ranked_to is not None:
        batch = _behind(last.ranked_to, cluster.pending, cluster.active if "calculate_running" in rules.flags else ())
        return [Rank(tuple(batch), len(batch) < AT_A_TIME, now_s=now_s)]
    basis = f"{cluster.shape_version} {cluster.registry.version} {cluster.partitions_changed_s} {dampening}"
    is_time = abs(now_s - (last.reckoned_s or cluster.configured_s)) >= rules.period_s
    has_bills = cluster.accounting.keeper != "nobody" and (cluster.usage or cluster.qos_usage or cluster.active)
    is_due = (is_time or basis != last.basis) if rules.weights else is_time and has_bills
    if cluster.machine_version < 2 or not (is_due or _is_reset_now(cluster, now_s)):
        return []
    left = _left(cluster, now_s)
    billed = usage.up_to_date(cluster, now_s, left).with_(ranking=Ranking(now_s))
    reckon = Reckon(last.reckoned_s, left, _ranking(billed, now_s, dampening).with_(basis=basis), now_s=now_s)
    spent = map(cluster.jobs.__getitem__, _out_of_minutes(billed, now_s))
    broke = tuple(job.id for job in spent if not may_have_ended(cluster, job, in_charge_s, now_s))
    return [reckon, ExpireJobs(broke, now_s=now_s)] if broke else [reckon]


def _behind(last: int, waiting: Collection[int], running: Collection[int]) -> list[int]:
    """The next ids. Mostly they follow closely, and then the others need no look."""
    near = range(last + 1, last + 1 + len(waiting) + len(running))
    batch = [*islice((each for each in near if each in waiting or each in running), AT_A_TIME)]
    if len(batch) == AT_A_TIME:
        return batch
    return nsmallest(AT_A_TIME, (each for each in chain(waiting, running) if each > last))


def _left(cluster: Cluster, now_s: int) -> float:
    """The part of all usage that is remembered."""
    rules, since_s = cluster.scheduling.priorities, cluster.ranking.reckoned_s or now_s
    if (
        _is_reset_now(cluster, now_s)
        if rules.reset == "now"
        else period_of(rules.reset, now_s) > period_of(rules.reset, since_s)
    ):
        return 0.0
    return float(0.5 ** (max(0, now_s - since_s) / rules.half_life_s)) if rules.half_life_s else 1.0


def _is_reset_now(cluster: Cluster, now_s: int) -> bool:
    """Whether PriorityUsageResetPeriod=NOW was read since the last reckoning. Within one second, the shape that it was
    based on tells which came first."""
    if cluster.scheduling.priorities.reset != "now":
        return False
    if cluster.configured_s != cluster.ranking.reckoned_s:
        return cluster.ranking.reckoned_s < cluster.configured_s <= now_s
    return not cluster.ranking.basis.startswith(f"{cluster.shape_version} ")


def _ranking(cluster: Cluster, now_s: int, dampening: int) -> Ranking:
    if cluster.scheduling.priorities.weights is None:
        return Ranking(now_s)
    shares = dict(sorted(ShareTree(cluster, dampening).factors().items()))
    return measured(cluster, Ranking(now_s, fair_shares=shares, ageless=_ageless(cluster, now_s), ranked_to=0))


def _ageless(cluster: Cluster, now_s: int) -> dict[str, int]:
    """The oldest jobs age, as many as the limits on accruing allow in each of their partitions."""
    ageing, found = Counter[object](), dict[str, int]()
    for job in map(cluster.jobs.__getitem__, sorted(cluster.pending) if cluster.accounting.has_limits else ()):
        every = (terms_of(cluster, job.spec, name) for name in job.possible_partitions)
        bounds = [each for terms in every for each in terms.bounds if each.limit.measure is Measure.AGEING]
        if any(ageing[each.group] >= each.most for each in bounds):
            found.setdefault(ageless_key(job), job.id)
        elif bounds and is_ready(job, now_s):
            ageing.update({each.group for each in bounds})
    return found


def _out_of_minutes(cluster: Cluster, now_s: int) -> tuple[int, ...]:
    """Without `safe`, jobs start while minutes are left, and end when none is."""
    if not cluster.accounting.has_limits or "safe" in cluster.accounting.enforced:
        return ()
    tally = Tally(cluster, now_s)
    return tuple(
        job.id
        for job in map(cluster.jobs.__getitem__, sorted(cluster.active))
        if job.state is JobState.RUNNING and job.allocation
        and (terms := terms_of(cluster, job.spec, job.partition)).of_qos("usage_factor", 1) and any(
            each.limit.measure is Measure.MINUTES_SPENT and tally.minutes_spent(each) >= each.most
            and tres.given(cluster, job.spec, job.partition, job.allocation).get(each.tres)
            for each in terms.bounds
        )
    )  # fmt: skip
