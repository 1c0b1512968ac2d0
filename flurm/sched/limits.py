"""Accounts, QOS and their limits as a pass sees them. A job that they keep back holds nobody up."""

from __future__ import annotations

import msgspec

from flurm.core.jobs import accounts
from flurm.core.jobs.defaults import with_usual_memory
from flurm.core.policy import tres
from flurm.core.policy.limits import Measure
from flurm.core.policy.tally import Excess, Need
from flurm.core.policy.terms import NO_RESERVE, Terms, terms_of
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import NODE
from flurm.sched.shapes import Shape
from flurm.sched.verdict import Verdict

_LIMIT, _SIZES = Reason.LIMIT, (Measure.SIZE, Measure.HELD)


class Standing(msgspec.Struct, frozen=True, gc=False):
    """What holds for all jobs of one payer."""

    terms: Terms
    refused: Verdict | None
    most_nodes: int
    least_priority: int
    """Below it a job is promised nothing."""


def standing_of(cluster: Cluster, spec: JobSpec, partition: Partition) -> Standing:
    """Of a job in a partition."""
    terms = terms_of(cluster, spec, partition.name)
    least = terms.of_any_qos("min_prio_thresh", 0) or terms.of_association("min_prio_thresh")
    least = UNLIMITED if terms.qos.flags & NO_RESERVE else least or cluster.scheduling.backfilling.least_priority
    return Standing(terms, _refused(cluster, spec, partition, terms), terms.most(NODE, *_SIZES), least)


def _refused(cluster: Cluster, spec: JobSpec, partition: Partition, terms: Terms) -> Verdict | None:
    if not cluster.accounting.is_named:
        return None
    accounting, is_known = cluster.accounting, lowered(cluster.settings.cluster_name) in cluster.registry.sites
    if accounting.has_limits and accounting.keeper == "daemon" and not is_known:
        return Verdict(_LIMIT, "waiting for limits from the accounting daemon")
    if is_known and not terms.lineage and "associations" in accounting.enforced:
        return Verdict(Reason.INVALID_ACCOUNT)
    if not accounts.has_its_qos(cluster, terms):
        return Verdict(Reason.INVALID_QOS)
    if not accounts.is_qos_welcome(spec, partition):
        allows_all = (partition.allow_qos or "all").lower() == "all"
        rule = f"denies {partition.deny_qos} including" if allows_all else f"allows {partition.allow_qos} not"
        text = f"Job's QOS not permitted to use this partition ({partition.name} {rule} {spec.qos})"
        return Verdict(Reason.QOS_NOT_ALLOWED, text)
    return Verdict(Reason.USAGE_THRESHOLD) if accounts.is_below_threshold(cluster, terms) else None


def need_of(cluster: Cluster, spec: JobSpec, shape: Shape, allocation: Allocation | None = None) -> Need:
    """What a job counts for with a place, or at least."""
    name, minutes = shape.partition.name, shape.duration_s // 60
    if allocation is None:
        return Need(tres.asked_for(cluster, with_usual_memory(cluster, spec, shape.partition), name), minutes)
    on_nodes = [tres.tracked(cluster, tres.by_name(e.gres)) for e in allocation.shares if e.gres]
    densest = dict(sorted(pair for each in on_nodes for pair in each.items())) if on_nodes else None
    return Need(tres.given(cluster, spec, name, allocation), minutes, allocation, densest)


def verdict_of(excess: Excess) -> Verdict:
    """For a job that a limit keeps back."""
    return Verdict(_LIMIT, excess.bound.reason, excess=excess)
