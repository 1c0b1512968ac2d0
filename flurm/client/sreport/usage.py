"""sreport's usage reports for clusters, accounts, users, wckeys and reservations."""

import contextlib
import pwd
from collections import defaultdict
from functools import cache, cached_property
from itertools import groupby
from operator import itemgetter
from typing import Any

from flurm.client import formatting
from flurm.client.accounting.tree import walk_tree
from flurm.client.scontrol.reservations import format_reservation_flags
from flurm.client.sreport.query import ReportQuery, Row
from flurm.client.sreport.units import UsageAmount
from flurm.core.records.registry import ENERGY
from flurm.slurm.times import format_full_duration
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag

TIME_CATEGORIES = {"Allocated": "alloc", "Down": "down", "PLND Down": "pdown", "Idle": "idle", "Planned": "plan"}
"""The categories of a cluster's time: the field prefix by column title."""


class UsageReports:
    """The usage reports of sreport for one query. Each public method returns the rows of one report."""

    def __init__(self, query: ReportQuery) -> None:
        """Set up cached per-cluster usage lookups for an sreport query. Nothing is fetched yet."""
        self._query, self._client, self._tres_ids = query, query.client, query.tres_ids
        self._periods = cache(self._periods_of)
        self._reported, self._mean_count = cache(self._reported_seconds), cache(self._mean_tres_count)

    def utilization(self) -> list[Row]:
        """Return each cluster's allocated, down, planned and idle time per TRES."""
        length_s = self._query.end_s - self._query.start_s
        rows = [
            {
                "Cluster": name,
                **self._tres_cells(name, tres_id),
                "Over Comm": self._sum_seconds(record, tres_id, "over"),
            }
            | {
                "Reported": UsageAmount(
                    self._reported(name, tres_id), {name: self._mean_count(name, tres_id) * length_s}
                )
            }
            | {title: self._sum_seconds(record, tres_id, category) for title, category in TIME_CATEGORIES.items()}
            for name, record in self._clusters.items()
            for tres_id in self._tres_ids
            if self._periods(name, tres_id)
        ]
        return self._merge_federation(rows)

    def by_account(self, *, with_subaccounts: bool = True) -> list[Row]:
        """Return the usage of accounts and their users in tree order."""
        query = self._query
        flags = AssocCondFlag.WITH_USAGE | AssocCondFlag.WITH_DELETED | AssocCondFlag.SUB_ACCTS * with_subaccounts
        cond = wire.DbAssocCond(
            query.get_list("accounts") or [], user_list=query.get_list("users"), flags=flags,
            with_sub_accts=int(with_subaccounts), **query.usage_filter,
        )  # fmt: skip
        indent = " " if "tree" in query.params else ""
        rows = [
            {"Account": f"{indent * depth}{record.acct}", **self._usage_cells(record, tres_id)}
            for depth, record in walk_tree(self._client.fetch_items(Dbd.DBD_GET_ASSOCS, cond))
            for tres_id in self._tres_ids
            if record.accounting_list
        ]
        return self._merge_federation(rows)

    def by_user(self) -> list[Row]:
        """Return users' usage in the selected accounts, excluding subaccounts, highest first."""
        all_rows = self.by_account(with_subaccounts=False)
        rows = [row | {"Account": row["Account"].strip()} for row in all_rows if row["Login"]]
        if "group" in self._query.params:
            accounts: dict[tuple[str, str], dict[str, None]] = defaultdict(dict)
            for row in rows:
                accounts[row["Cluster"], row["Login"]][row["Account"]] = None
            rows = _sum_rows([row | {"Account": ", ".join(accounts[row["Cluster"], row["Login"]])} for row in rows])
        return self._sort_by_usage(rows)

    def top_users(self) -> list[Row]:
        """Return the rows of each cluster's `topcount` heaviest users."""
        max_rows = self._query.get_count("topcount", 10) * len(self._tres_ids)
        return [row for _, group in groupby(self.by_user(), itemgetter("Cluster")) for row in [*group][:max_rows]]

    def by_user_and_wckey(self) -> list[Row]:
        """Return the usage per user and wckey, highest first."""
        return self._sort_by_usage(self._wckey_rows())

    def by_wckey(self) -> list[Row]:
        """Return each wckey's total usage followed by that of its users."""
        rows = self._wckey_rows()
        sums = _sum_rows([row | {"Login": "", "Proper Name": ""} for row in rows])
        return sorted(sums + rows, key=lambda row: (row["Cluster"], row["WCKey"], row["Login"]))

    def reservations(self) -> list[Row]:
        """Return the usage, over its whole duration, of each reservation that overlaps the report's period."""
        query = self._query
        cond = wire.DbReservationCond(
            query.clusters, name_list=query.get_list("names"), nodes=query.params.get("nodes"),
            time_start=query.start_s, time_end=query.end_s, with_usage=1,
        )  # fmt: skip
        records = sorted(
            self._client.fetch_items(Dbd.DBD_GET_RESVS, cond),
            key=lambda resv: (resv.cluster, resv.name, resv.time_start),
        )
        return [
            self._reservation_row(record, tres)
            for record in records
            for tres in record.tres_list or ()
            if tres.id in self._tres_ids or not query.has_explicit_tres
        ]

    def _reservation_row(self, reservation: wire.DbReservation, tres: Any) -> Row:
        """Return a reservation's report row for one TRES, with its allocated and idle time."""
        length_s = reservation.time_end - reservation.time_start
        totals = {"": (total_s := length_s * tres.count)}
        return {
            "Cluster": reservation.cluster,
            "Name": reservation.name,
            "Start": formatting.format_time(reservation.time_start),
            "End": formatting.format_time(reservation.time_end),
            "TRES Name": self._client.tres.get(tres.id),
            "Allocated": UsageAmount(tres.alloc_secs, totals),
            "Idle": UsageAmount(max(0, total_s - tres.alloc_secs), totals),
            "Nodes": reservation.nodes,
            "Associations": (reservation.assocs or "").strip(","),
            "Id": reservation.id,
            "Flags": format_reservation_flags(reservation.flags),
            "TotalTime": format_full_duration(length_s),
            "TRES Time": format_full_duration(total_s),
            "TRES Count": UsageAmount(tres.count, {}, is_count=True),
        }

    def _wckey_rows(self) -> list[Row]:
        """Fetch wckey usage and return a report row per cluster, wckey, user and TRES."""
        query = self._query
        cond = wire.DbWckeyCond(
            name_list=query.get_list("wckeys"), user_list=query.get_list("users"), **query.usage_filter
        )
        records = [record for record in self._client.fetch_items(Dbd.DBD_GET_WCKEYS, cond) if record.accounting_list]
        return self._merge_federation(
            [
                {"WCKey": record.name, **self._usage_cells(record, tres_id)}
                for record in records
                for tres_id in self._tres_ids
            ]
        )

    def _usage_cells(self, record: Any, tres_id: int) -> Row:
        """Return the user, TRES and usage cells for an association or wckey."""
        return {
            "Cluster": record.cluster, "Login": record.user, "Proper Name": _proper_name(record.user),
            **self._tres_cells(record.cluster, tres_id),
            "Used": self._sum_seconds(record, tres_id, "alloc"), "Energy": self._sum_seconds(record, ENERGY, "alloc"),
        }  # fmt: skip

    def _sort_by_usage(self, rows: list[Row]) -> list[Row]:
        """Sort rows by cluster and descending usage of the first TRES, keeping each user's rows together."""
        step = len(self._tres_ids)
        users = [rows[first : first + step] for first in range(0, len(rows), step)]
        users.sort(key=lambda group: (group[0]["Cluster"], -group[0]["Used"].seconds, group[0]["Login"]))
        return [row for group in users for row in group]

    def _tres_cells(self, cluster: str, tres_id: int) -> Row:
        """Return a row's TRES Name and TRES Count cells. The count is the cluster's average amount."""
        size = self._mean_count(cluster, tres_id)
        return {
            "TRES Name": self._client.tres[tres_id],
            "TRES Count": UsageAmount(size, {cluster: size}, is_count=True),
        }

    def _sum_seconds(self, record: Any, tres_id: int, category: str) -> UsageAmount:
        """Sum a cluster's, association's or wckey's seconds of one TRES over all rollup periods.

        `category` selects the field, such as "alloc" for `alloc_secs`.
        """
        periods = [period for period in record.accounting_list or () if period.tres_rec.id == tres_id]
        seconds = sum(getattr(period, f"{category}_secs") for period in periods)
        cluster = str(record.name if isinstance(record, wire.DbCluster) else record.cluster)
        return UsageAmount(
            seconds, {cluster: self._reported(cluster, tres_id)} if self._query.unit.shows_percent else {}
        )

    @cached_property
    def _clusters(self) -> dict[str, wire.DbCluster]:
        """The selected clusters with their usage, by name."""
        records = self._client.fetch_items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(**self._query.usage_filter))
        return {record.name: record for record in records}

    def _periods_of(self, cluster: str, tres_id: int) -> list[wire.DbClusterAccounting]:
        """Return a cluster's per-period usage records for one TRES."""
        record = self._clusters.get(cluster)
        return [period for period in (record and record.accounting_list) or () if period.tres_rec.id == tres_id]

    def _reported_seconds(self, cluster: str, tres_id: int) -> int:
        """Return a cluster's allocated, down, planned down, idle and planned seconds of a TRES, summed."""
        return sum(
            getattr(period, f"{category}_secs")
            for period in self._periods(cluster, tres_id)
            for category in TIME_CATEGORIES.values()
        )

    def _mean_tres_count(self, cluster: str, tres_id: int) -> int:
        """Return the cluster's average amount of a TRES over the report's periods."""
        counts = [period.tres_rec.count for period in self._periods(cluster, tres_id)]
        return sum(counts) // max(len(counts), 1)

    def _merge_federation(self, rows: list[Row]) -> list[Row]:
        """Combine the rows of a federation into one cluster if several members have rows."""
        federation = self._query.federation
        if federation is None or len({row["Cluster"] for row in rows}) < 2:
            return rows
        return _sum_rows([member_row | {"Cluster": f"FED:{federation.name}"} for member_row in rows])


def _sum_rows(rows: list[Row]) -> list[Row]:
    """Merge sreport rows that differ only in their `UsageAmount` cells by adding those cells."""
    sums: dict[tuple[object, ...], Row] = {}
    for row in rows:
        amounts = {title: value for title, value in row.items() if isinstance(value, UsageAmount)}
        key = tuple(value for title, value in row.items() if title not in amounts)
        sums[key] = row | {title: value.plus(sums[key][title]) for title, value in amounts.items() if key in sums}
    return list(sums.values())


def _proper_name(user: str | None) -> str:
    """Return a user's full name from the GECOS field, or an empty string."""
    with contextlib.suppress(KeyError):
        return pwd.getpwnam(user or "").pw_gecos.partition(",")[0]
    return ""
