"""The reports that are made of summed usage: of clusters, accounts, users, wckeys and reservations."""

from __future__ import annotations

import contextlib
import pwd
from collections import defaultdict
from functools import cache, cached_property
from itertools import groupby
from operator import itemgetter
from typing import Any

from flurm.bridge.times import full_span
from flurm.client import texts
from flurm.client.accounting.tree import in_tree
from flurm.client.scontrol.reservations import flags_text
from flurm.client.sreport.question import Question, Row
from flurm.client.sreport.units import Amount
from flurm.core.records.registry import ENERGY
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag

__all__ = ["TIMES", "Usage"]

TIMES = {"Allocated": "alloc", "Down": "down", "PLND Down": "pdown", "Idle": "idle", "Planned": "plan"}
"""What a cluster's time is divided into."""


class Usage:
    """Each public method gives the rows of a report."""

    def __init__(self, question: Question) -> None:
        self._question, self._asked, self._kinds = question, question.asked, question.kinds
        self._periods = cache(self._periods_of)
        self._reported, self._size = cache(self._reported_of), cache(self._size_of)

    def utilization(self) -> list[Row]:
        """What has become of each cluster's time."""
        length_s = self._question.end_s - self._question.start_s
        rows = [
            {"Cluster": name, **self._of_tres(name, kind), "Over Comm": self._sum(each, kind, "over")}
            | {"Reported": Amount(self._reported(name, kind), {name: self._size(name, kind) * length_s})}
            | {title: self._sum(each, kind, what) for title, what in TIMES.items()}
            for name, each in self._clusters.items()
            for kind in self._kinds
            if self._periods(name, kind)
        ]
        return self._merged(rows)

    def by_account(self, *, with_those_below: bool = True) -> list[Row]:
        """Along the tree of accounts."""
        question = self._question
        flags = AssocCondFlag.WITH_USAGE | AssocCondFlag.WITH_DELETED | AssocCondFlag.SUB_ACCTS * with_those_below
        cond = wire.DbAssocCond(
            question.listed("accounts") or [], user_list=question.listed("users"), flags=flags,
            with_sub_accts=int(with_those_below), **question.with_usage,
        )  # fmt: skip
        indent = " " * ("tree" in question.said)
        rows = [
            {"Account": f"{indent * depth}{each.acct}", **self._used(each, kind)}
            for depth, each in in_tree(self._asked.items(Dbd.DBD_GET_ASSOCS, cond))
            for kind in self._kinds
            if each.accounting_list
        ]
        return self._merged(rows)

    def by_user(self) -> list[Row]:
        """In the accounts that are named, not in those below them."""
        every = self.by_account(with_those_below=False)
        rows = [row | {"Account": row["Account"].strip()} for row in every if row["Login"]]
        if "group" in self._question.said:
            accounts: dict[tuple[str, str], dict[str, None]] = defaultdict(dict)
            for row in rows:
                accounts[row["Cluster"], row["Login"]][row["Account"]] = None
            rows = _summed([row | {"Account": ", ".join(accounts[row["Cluster"], row["Login"]])} for row in rows])
        return self._most_first(rows)

    def top(self) -> list[Row]:
        """Each cluster's first of `by_user`."""
        most = self._question.count("topcount", 10) * len(self._kinds)
        return [row for _, its in groupby(self.by_user(), itemgetter("Cluster")) for row in [*its][:most]]

    def by_user_and_wckey(self) -> list[Row]:
        """Who has used most comes first."""
        return self._most_first(self._wckeys())

    def by_wckey(self) -> list[Row]:
        """Each one's sum, and then its users."""
        rows = self._wckeys()
        sums = _summed([row | {"Login": "", "Proper Name": ""} for row in rows])
        return sorted(sums + rows, key=lambda row: (row["Cluster"], row["WCKey"], row["Login"]))

    def reservations(self) -> list[Row]:
        """The whole time of each that touches the report's."""
        question = self._question
        cond = wire.DbReservationCond(
            question.clusters, name_list=question.listed("names"), nodes=question.said.get("nodes"),
            time_start=question.start_s, time_end=question.end_s, with_usage=1,
        )  # fmt: skip
        found = sorted(
            self._asked.items(Dbd.DBD_GET_RESVS, cond), key=lambda its: (its.cluster, its.name, its.time_start)
        )
        return [
            self._reserved(each, tres)
            for each in found
            for tres in each.tres_list or ()
            if tres.id in self._kinds or not question.names_tres
        ]

    def _reserved(self, reservation: wire.DbReservation, tres: Any) -> Row:
        length_s = reservation.time_end - reservation.time_start
        whole = {"": (whole_s := length_s * tres.count)}
        return {
            "Cluster": reservation.cluster, "Name": reservation.name, "Start": texts.moment(reservation.time_start),
            "End": texts.moment(reservation.time_end), "TRES Name": self._asked.tres.get(tres.id),
            "Allocated": Amount(tres.alloc_secs, whole), "Idle": Amount(max(0, whole_s - tres.alloc_secs), whole),
            "Nodes": reservation.nodes, "Associations": (reservation.assocs or "").strip(","), "Id": reservation.id,
            "Flags": flags_text(reservation.flags), "TotalTime": full_span(length_s), "TRES Time": full_span(whole_s),
            "TRES Count": Amount(tres.count, {}, is_count=True),
        }  # fmt: skip

    def _wckeys(self) -> list[Row]:
        question = self._question
        cond = wire.DbWckeyCond(
            name_list=question.listed("wckeys"), user_list=question.listed("users"), **question.with_usage
        )
        found = [each for each in self._asked.items(Dbd.DBD_GET_WCKEYS, cond) if each.accounting_list]
        return self._merged([{"WCKey": each.name, **self._used(each, kind)} for each in found for kind in self._kinds])

    def _used(self, record: Any, kind: int) -> Row:
        """Of an association or a wckey."""
        return {
            "Cluster": record.cluster, "Login": record.user, "Proper Name": _proper_name(record.user),
            **self._of_tres(record.cluster, kind),
            "Used": self._sum(record, kind, "alloc"), "Energy": self._sum(record, ENERGY, "alloc"),
        }  # fmt: skip

    def _most_first(self, rows: list[Row]) -> list[Row]:
        """Cluster by cluster. A user's lines for several TRES stay together, in the order of the first."""
        step = len(self._kinds)
        users = [rows[first : first + step] for first in range(0, len(rows), step)]
        users.sort(key=lambda its: (its[0]["Cluster"], -its[0]["Used"].seconds, its[0]["Login"]))
        return [row for its in users for row in its]

    def _of_tres(self, cluster: str, kind: int) -> Row:
        size = self._size(cluster, kind)
        return {"TRES Name": self._asked.tres[kind], "TRES Count": Amount(size, {cluster: size}, is_count=True)}

    def _sum(self, record: Any, kind: int, what: str) -> Amount:
        periods = [each for each in record.accounting_list or () if each.tres_rec.id == kind]
        seconds = sum(getattr(each, f"{what}_secs") for each in periods)
        cluster = str(record.name if isinstance(record, wire.DbCluster) else record.cluster)
        return Amount(seconds, {cluster: self._reported(cluster, kind)} if self._question.unit.has_part else {})

    @cached_property
    def _clusters(self) -> dict[str, wire.DbCluster]:
        found = self._asked.items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(**self._question.with_usage))
        return {each.name: each for each in found}

    def _periods_of(self, cluster: str, kind: int) -> list[wire.DbClusterAccounting]:
        known = self._clusters.get(cluster)
        return [each for each in (known and known.accounting_list) or () if each.tres_rec.id == kind]

    def _reported_of(self, cluster: str, kind: int) -> int:
        """All seconds of a TRES that are accounted for."""
        return sum(getattr(each, f"{what}_secs") for each in self._periods(cluster, kind) for what in TIMES.values())

    def _size_of(self, cluster: str, kind: int) -> int:
        """How much of a TRES the cluster has had, in the mean."""
        counts = [each.tres_rec.count for each in self._periods(cluster, kind)]
        return sum(counts) // max(len(counts), 1)

    def _merged(self, rows: list[Row]) -> list[Row]:
        """A federation is reported as one cluster, where several of its members have something to report."""
        federation = self._question.federation
        if federation is None or len({row["Cluster"] for row in rows}) < 2:
            return rows
        return _summed([each | {"Cluster": f"FED:{federation.name}"} for each in rows])


def _summed(rows: list[Row]) -> list[Row]:
    """One for those that differ in their amounts alone."""
    sums: dict[tuple[object, ...], Row] = {}
    for row in rows:
        amounts = {title: value for title, value in row.items() if isinstance(value, Amount)}
        key = tuple(value for title, value in row.items() if title not in amounts)
        sums[key] = row | {title: value.plus(sums[key][title]) for title, value in amounts.items() if key in sums}
    return list(sums.values())


def _proper_name(user: str | None) -> str:
    with contextlib.suppress(KeyError):
        return pwd.getpwnam(user or "").pw_gecos.partition(",")[0]
    return ""
