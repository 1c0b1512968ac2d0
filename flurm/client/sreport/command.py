"""sreport: who has used how much of a cluster, and how much of it was used at all."""

from __future__ import annotations

import contextlib
import pwd
import time
from collections.abc import Callable
from operator import itemgetter
from typing import Any

from flurm.accounting.periods import day_of
from flurm.client import clusters, texts
from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts, accounts, moment, parts
from flurm.client.connection import Controller
from flurm.client.options import flag, parse, takes
from flurm.core.records.registry import ENERGY
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag

__all__ = ["OPTIONS", "run"]

OPTIONS = (
    *table.LAYOUTS,
    takes("unit", "t"),
    takes("tres", "T"),
    takes("clusters", "M", "cluster", "clusters"),
    flag("federation"),
    flag("local"),
)
_UNITS = {"Seconds": 1, "Minutes": 60, "Hours": 3600}
_TIMES = {"Allocated": "alloc", "Down": "down", "PLND Down": "pdown", "Idle": "idle", "Planned": "plan"}
_WIDTHS = {"Cluster": 9, "Account": 15, "Login": 9, "Proper Name": 15, "TRES Name": 14}
_BY_USER = "cluster,login,proper,account"
Row = dict[str, Any]


class _Report:
    """What was asked for; each report gives its rows."""

    def __init__(
        self, asked: Accounts, options: dict[str, str | None], words: list[str], federation: wire.DbFederation | None
    ) -> None:
        keys = {name: name for name in ("start", "end", "accounts", "users", "clusters", "format", "topcount")}
        self.said = {
            table.named(key, keys, "option"): value for key, _, value in (each.partition("=") for each in words)
        }
        self.asked, now_s = asked, int(time.time())
        self.start_s = moment(self.said.get("start")) or day_of(now_s, -1)
        self.end_s = moment(self.said.get("end")) or day_of(now_s)
        self.unit = table.named(options.get("unit") or "minutes", {name: name for name in _UNITS}, "unit")
        self._kinds = [asked.id_of("tres", each) for each in parts(options.get("tres") or "cpu")]
        names = parts(self.said.get("clusters") or options.get("clusters")) or [asked.cluster]
        self._federation = None if "clusters" in self.said else federation
        if self._federation is not None:
            names = [each.name for each in self._federation.cluster_list or ()]
        self._cond: Row = {"usage_start": self.start_s, "usage_end": self.end_s, "with_usage": 1, "with_deleted": 1}
        self._cond["cluster_list"] = None if names == ["all"] else names

    def _sum(self, record: Any, kind: int, *what: str) -> int:
        periods = [each for each in record.accounting_list or () if each.tres_rec.id == kind]
        return round(sum(getattr(each, f"{one}_secs") for each in periods for one in what) / _UNITS[self.unit])

    def _merged(self, rows: list[Row]) -> list[Row]:
        """A federation is reported as one cluster, where several of its members have something to report."""
        if self._federation is None or len({row["Cluster"] for row in rows}) < 2:
            return rows
        sums: dict[tuple[object, ...], Row] = {}
        for row in (each | {"Cluster": f"FED:{self._federation.name}"} for each in rows):
            amounts = {title: value for title, value in row.items() if isinstance(value, int)}
            key = tuple(value for title, value in row.items() if title not in amounts)
            sums[key] = row | {title: value + sums.get(key, {}).get(title, 0) for title, value in amounts.items()}
        return list(sums.values())

    def utilization(self) -> list[Row]:
        rows = [
            {
                "Cluster": each.name,
                "TRES Name": self.asked.tres[kind],
                "Reported": self._sum(each, kind, *_TIMES.values()),
            }
            | {title: self._sum(each, kind, what) for title, what in _TIMES.items()}
            for each in self.asked.items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(**self._cond))
            for kind in self._kinds
            if each.accounting_list
        ]
        return self._merged(rows)

    def by_account(self) -> list[Row]:
        flags = AssocCondFlag.WITH_USAGE | AssocCondFlag.WITH_DELETED | AssocCondFlag.SUB_ACCTS
        cond = wire.DbAssocCond(parts(self.said.get("accounts")), with_sub_accts=1, flags=flags, **self._cond)
        cond.user_list = parts(self.said.get("users")) or None
        rows = [
            {"Cluster": each.cluster, "Account": each.acct, "Login": each.user, "Proper Name": _proper_name(each.user)}
            | {
                "TRES Name": self.asked.tres[kind],
                "Used": self._sum(each, kind, "alloc"),
                "Energy": self._sum(each, ENERGY, "alloc"),
            }
            for each in self.asked.items(Dbd.DBD_GET_ASSOCS, cond)
            for kind in self._kinds
            if each.accounting_list
        ]
        return self._merged(rows)

    def by_user(self) -> list[Row]:
        return sorted((row for row in self.by_account() if row["Login"]), key=lambda row: (-row["Used"], row["Login"]))

    def top(self) -> list[Row]:
        return self.by_user()[: int(self.said.get("topcount", 10)) * len(self._kinds)]


REPORTS = {
    "cluster": {
        "Utilization": (_Report.utilization, "cluster", "allocated,down,plnd,idle,planned,reported"),
        "AccountUtilizationByUser": (_Report.by_account, "cluster,account,login,proper", "used"),
        "UserUtilizationByAccount": (_Report.by_user, _BY_USER, "used"),
    },
    "user": {"TopUsage": (_Report.top, _BY_USER, "used")},
}
"""Each with the columns before the name of the TRES, and behind it."""


def _proper_name(user: str | None) -> str:
    with contextlib.suppress(KeyError):
        return pwd.getpwnam(user or "").pw_gecos.partition(",")[0]
    return ""


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print a report."""
    given, words = parse("sreport", OPTIONS, argv)
    options, (area, name) = dict(given), [*words, "", ""][:2]
    with accounts("sreport", controller()) as asked:
        make, before, behind = table.named(name, table.named(area, REPORTS, "report"), "report")
        is_wide = clusters.wants_federation("sreport", options, controller())
        report = _Report(asked, options, words[2:], asked.federation() if is_wide else None)
        rows = make(report)
        usual = f"{before},tres,{behind}" if "tres" in options else f"{before},{behind.replace('used', 'used,energy')}"
        titles = rows[0] if rows else (*_WIDTHS, *_TIMES, "Reported", "Used", "Energy")
        known = [table.Column(title, _WIDTHS.get(title, 14), itemgetter(title)) for title in titles]
        columns = table.chosen(report.said.get("format", usual), known)
    if "noheader" not in options:
        span = f"{texts.moment(report.start_s)} - {texts.moment(report.end_s - 1)}"
        print(
            "-" * 80,
            span,
            f"Usage reported in {'TRES' if 'tres' in options else 'CPU'} {report.unit}",
            "-" * 80,
            sep="\n",
        )
    table.show(columns, rows, options)
    return 0
