"""sreport: who has used how much of a cluster, and how much of it was used at all."""

from __future__ import annotations

import contextlib
import pwd
import time
from collections import defaultdict
from collections.abc import Callable
from functools import cached_property
from operator import itemgetter
from typing import Any, NamedTuple

from flurm.accounting.periods import day_of
from flurm.client import clusters, texts
from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts, accounts, moment, parts
from flurm.client.accounting.tree import in_tree
from flurm.client.connection import Controller
from flurm.client.options import flag, parse, takes
from flurm.client.sreport.units import UNITS, Amount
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
_TIMES = {"Allocated": "alloc", "Down": "down", "PLND Down": "pdown", "Idle": "idle", "Planned": "plan"}
_WIDTHS = {"Cluster": 9, "Account": 15, "Login": 9, "Proper Name": 15, "TRES Name": 14}
_BY_USER = "cluster,login,proper,account"
_WORDS = {
    each: each for each in ("start", "end", "accounts", "users", "clusters", "format", "topcount", "tree", "group")
}
_RULE = "-" * 80
Row = dict[str, Any]


class _Report:
    """What was asked for; each report gives its rows."""

    def __init__(
        self, asked: Accounts, options: dict[str, str | None], words: list[str], federation: wire.DbFederation | None
    ) -> None:
        self.said = {
            table.named(key, _WORDS, "option"): value for key, _, value in (each.partition("=") for each in words)
        }
        self.asked, now_s = asked, int(time.time())
        self.start_s = moment(self.said.get("start")) or day_of(now_s, -1)
        self.end_s = moment(self.said.get("end")) or day_of(now_s)
        self.unit = table.named(options.get("unit") or "minutes", UNITS, "unit")
        self.top_count = int(self.said.get("topcount", 10))
        self._kinds = [asked.id_of("tres", each) for each in parts(options.get("tres") or "cpu")]
        names = parts(self.said.get("clusters") or options.get("clusters")) or [asked.cluster]
        self._federation = None if "clusters" in self.said else federation
        if self._federation is not None:
            names = [each.name for each in self._federation.cluster_list or ()]
        self._cond: Row = {"usage_start": self.start_s, "usage_end": self.end_s, "with_usage": 1, "with_deleted": 1}
        self._cond["cluster_list"] = None if names == ["all"] else names

    def _sum(self, record: Any, kind: int, *what: str) -> Amount:
        periods = [each for each in record.accounting_list or () if each.tres_rec.id == kind]
        seconds = sum(getattr(each, f"{one}_secs") for each in periods for one in what)
        cluster = str(record.name if isinstance(record, wire.DbCluster) else record.cluster)
        return Amount(seconds, {cluster: self._reported(cluster, kind)} if self.unit.has_part else {})

    @cached_property
    def _clusters(self) -> dict[str, wire.DbCluster]:
        return {each.name: each for each in self.asked.items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(**self._cond))}

    def _periods(self, cluster: str, kind: int) -> list[wire.DbClusterAccounting]:
        return [each for each in self._clusters[cluster].accounting_list or () if each.tres_rec.id == kind]

    def _reported(self, cluster: str, kind: int) -> int:
        """All seconds of a TRES that are accounted for."""
        return sum(getattr(each, f"{what}_secs") for each in self._periods(cluster, kind) for what in _TIMES.values())

    def _possible(self, cluster: str, kind: int) -> int:
        """Those that the cluster has in the whole time, at its mean size."""
        counts = [each.tres_rec.count for each in self._periods(cluster, kind)]
        return sum(counts) // max(len(counts), 1) * (self.end_s - self.start_s)

    def _merged(self, rows: list[Row]) -> list[Row]:
        """A federation is reported as one cluster, where several of its members have something to report."""
        if self._federation is None or len({row["Cluster"] for row in rows}) < 2:
            return rows
        return _summed([each | {"Cluster": f"FED:{self._federation.name}"} for each in rows])

    def utilization(self) -> list[Row]:
        rows = [
            {
                "Cluster": name,
                "TRES Name": self.asked.tres[kind],
                "Reported": Amount(self._reported(name, kind), {name: self._possible(name, kind)}),
            }
            | {title: self._sum(each, kind, what) for title, what in _TIMES.items()}
            for name, each in self._clusters.items()
            for kind in self._kinds
            if each.accounting_list
        ]
        return self._merged(rows)

    def by_account(self) -> list[Row]:
        flags = AssocCondFlag.WITH_USAGE | AssocCondFlag.WITH_DELETED | AssocCondFlag.SUB_ACCTS
        cond = wire.DbAssocCond(parts(self.said.get("accounts")), with_sub_accts=1, flags=flags, **self._cond)
        cond.user_list = parts(self.said.get("users")) or None
        indent = " " * ("tree" in self.said)
        rows = [
            {"Cluster": each.cluster, "Account": f"{indent * depth}{each.acct}"}
            | {"Login": each.user, "Proper Name": _proper_name(each.user)}
            | {
                "TRES Name": self.asked.tres[kind],
                "Used": self._sum(each, kind, "alloc"),
                "Energy": self._sum(each, ENERGY, "alloc"),
            }
            for depth, each in in_tree(self.asked.items(Dbd.DBD_GET_ASSOCS, cond))
            for kind in self._kinds
            if each.accounting_list
        ]
        return self._merged(rows)

    def by_user(self) -> list[Row]:
        """A user's lines for several TRES stay together, in the order of the first."""
        rows = [row | {"Account": row["Account"].strip()} for row in self.by_account() if row["Login"]]
        if "group" in self.said:
            accounts: dict[tuple[str, str], dict[str, None]] = defaultdict(dict)
            for row in rows:
                accounts[row["Cluster"], row["Login"]][row["Account"]] = None
            rows = _summed([row | {"Account": ", ".join(accounts[row["Cluster"], row["Login"]])} for row in rows])
        step = len(self._kinds)
        users = [rows[first : first + step] for first in range(0, len(rows), step)]
        return [row for its in sorted(users, key=lambda its: (-its[0]["Used"].seconds, its[0]["Login"])) for row in its]

    def top(self) -> list[Row]:
        return self.by_user()[: self.top_count * len(self._kinds)]


def _summed(rows: list[Row]) -> list[Row]:
    """One for those that differ in their amounts alone."""
    sums: dict[tuple[object, ...], Row] = {}
    for row in rows:
        amounts = {title: value for title, value in row.items() if isinstance(value, Amount)}
        key = tuple(value for title, value in row.items() if title not in amounts)
        sums[key] = row | {title: value.plus(sums[key][title]) for title, value in amounts.items() if key in sums}
    return list(sums.values())


class Kind(NamedTuple):
    """A report: its heading, its rows, and its columns before the name of the TRES and behind it."""

    title: str
    rows: Callable[[_Report], list[Row]]
    before: str
    behind: str = "used"


REPORTS = {
    "cluster": {
        "Utilization": Kind(
            "Cluster Utilization", _Report.utilization, "cluster", "allocated,down,plnd,idle,planned,reported"
        ),
        "AccountUtilizationByUser": Kind(
            "Cluster/Account/User Utilization", _Report.by_account, "cluster,account,login,proper"
        ),
        "UserUtilizationByAccount": Kind("Cluster/User/Account Utilization", _Report.by_user, _BY_USER),
    },
    "user": {"TopUsage": Kind("Top {} Users", _Report.top, _BY_USER)},
}


def _proper_name(user: str | None) -> str:
    with contextlib.suppress(KeyError):
        return pwd.getpwnam(user or "").pw_gecos.partition(",")[0]
    return ""


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print a report."""
    given, words = parse("sreport", OPTIONS, argv)
    options, (area, name) = dict(given), [*words, "", ""][:2]
    with accounts("sreport", controller()) as asked:
        kind = table.named(name, table.named(area, REPORTS, "report"), "report")
        is_wide = clusters.wants_federation("sreport", options, controller())
        report = _Report(asked, options, words[2:], asked.federation() if is_wide else None)
        rows = kind.rows(report)
        behind = f"tres,{kind.behind}" if "tres" in options else kind.behind.replace("used", "used,energy")
        columns = table.chosen(report.said.get("format", f"{kind.before},{behind}"), _columns(rows, report))
    if "noheader" not in options:
        span = f"{texts.moment(report.start_s)} - {texts.moment(report.end_s - 1)}"
        length = f" ({report.end_s - report.start_s} secs)" * (kind.rows is not _Report.utilization)
        unit = report.unit.title("TRES" if "tres" in options else "CPU")
        print(
            _RULE, f"{kind.title.format(report.top_count)} {span}{length}", f"Usage reported in {unit}", _RULE, sep="\n"
        )
    table.show(columns, rows, options)
    return 0


def _columns(rows: list[Row], report: _Report) -> list[table.Column]:
    def of_amounts(title: str) -> table.Column:
        width = report.unit.width(row[title] for row in rows)
        return table.Column(title, width, lambda row: report.unit.text(row[title]))

    widths = _WIDTHS | ({"Account": -20} if "tree" in report.said else {})
    return [
        table.Column(title, widths[title], itemgetter(title)) if title in widths else of_amounts(title)
        for title in (rows[0] if rows else (*_WIDTHS, *_TIMES, "Reported", "Used", "Energy"))
    ]
