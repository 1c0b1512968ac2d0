"""What a slurmctld has charged associations and QOS: fair shares and budgets of minutes go on from there."""

from __future__ import annotations

from immutables import Map

from flurm.bridge.importing.answers import Answers, Note
from flurm.core.policy.tres import FRACTION, WALL
from flurm.core.policy.usage import Bill
from flurm.core.records.cluster import Cluster
from flurm.core.records.registry import BILLING, STANDARD_TRES
from protocol.messages import DbAssocUsage, DbQosUsage

__all__ = ["with_usage"]


def with_usage(cluster: Cluster, answers: Answers) -> tuple[Cluster, list[Note]]:
    """The cluster with the bills of users' associations, of which those of accounts are the sums, and of QOS; and the
    TRES that are not on them. Jobs that run are charged from the moment of asking."""
    told = answers.usage
    if told is None or not told.assoc_list:
        return cluster, []
    known = {name: number for number, name in enumerate(STANDARD_TRES, 1)} | dict(answers.tres_ids)
    ids = [known.get(name or "") for name in told.tres_names]
    usage = {each.assoc.id: _bill(each.usage, ids) for each in told.assoc_list if each.assoc.user}
    qos_usage = {each.qos.id: _bill(each.usage, ids) for each in told.qos_list or ()}
    cluster = cluster.with_(
        usage=Map({number: bill for number, bill in usage.items() if bill}),
        qos_usage=Map({number: bill for number, bill in qos_usage.items() if bill}),
        ranking=cluster.ranking.with_(reckoned_s=answers.asked_s),
    )
    text = "reset to zero because the accounting daemon did not respond"
    return cluster, [Note(f"usage of {name}", text) for name in told.tres_names if name not in known]


def _bill(used: DbAssocUsage | DbQosUsage, ids: list[int | None]) -> Bill:
    bill = {key: float(text or 0) for key, text in zip(ids, used.usage_tres_raw, strict=False) if key is not None}
    raw = float(used.usage_raw or 0)
    bill |= {FRACTION: raw - bill.setdefault(BILLING, raw), WALL: float(used.grp_used_wall)}
    return {key: seconds for key, seconds in bill.items() if seconds}
