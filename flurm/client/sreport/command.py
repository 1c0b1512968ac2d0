"""sreport: who has used how much of a cluster, and how much of it was used at all."""

from __future__ import annotations

from collections.abc import Callable
from operator import itemgetter
from typing import NamedTuple

from flurm.client import clusters, prompt, texts
from flurm.client.accounting import table
from flurm.client.accounting.asking import accounts
from flurm.client.connection import Controller
from flurm.client.options import flag, parse, takes
from flurm.client.sreport import sizes
from flurm.client.sreport.question import Question, Row
from flurm.client.sreport.usage import TIMES, Usage

__all__ = ["OPTIONS", "VOCABULARY", "run"]

OPTIONS = (
    *table.LAYOUTS,
    takes("unit", "t"),
    takes("tres", "T"),
    takes("clusters", "M", "cluster", "clusters"),
    flag("all_clusters", "a", "all_clusters"),
    flag("federation"),
    flag("local"),
    flag("quiet", "Q"),
    flag("verbose", "v"),
)
_WIDTHS = {
    "Cluster": 9, "Account": 15, "Login": 9, "Proper Name": 15, "WCKey": 15, "TRES Name": 14, "Name": 9, "Start": 19,
    "End": 19, "Nodes": 15, "Associations": 15, "Flags": 20, "Id": 8, "TotalTime": 9, "TRES Time": 9,
}  # fmt: skip
"""Of the columns that are no amounts."""
_AMOUNTS = (*TIMES, "Reported", "Over Comm", "Used", "Energy", "TRES Count")
_OTHER_NAMES = {
    "overcommitted": "OverComm", "planneddown": "PLNDDown", "reserved": "Planned", "reservationid": "Id",
    "cpucount": "TRESCount",
}  # fmt: skip
_OTHER_REPORTS = {"resv": "reservation", "topuser": "TopUsage", "topusers": "TopUsage"}
_BY_USER = "cluster,login,proper,account"
_RULE = "-" * 80


class Made(NamedTuple):
    """A report: the lines below its title, its columns and its rows."""

    notes: list[str]
    columns: list[table.Column]
    rows: list[Row]


class Kind(NamedTuple):
    """Its title, its own words (names without one go to the first), and whether the title tells the time's length."""

    title: str
    words: str
    make: Callable[[Question], Made]
    tells_length: bool = True


def _of_usage(rows_of: Callable[[Usage], list[Row]], before: str, behind: str = "used") -> Callable[[Question], Made]:
    """With the columns before the name of the TRES, and those behind it."""
    is_reserved = rows_of is Usage.reservations

    def make(question: Question) -> Made:
        rows, by_tres = rows_of(Usage(question)), question.names_tres or is_reserved
        usual = f"{before},tres,{behind.removesuffix(',energy')}" if by_tres else f"{before},{behind}"
        known = _columns(rows, question, least=20 if is_reserved else 8)
        columns = table.chosen(question.said.get("format", usual), known, **_OTHER_NAMES)
        return Made([f"Usage reported in {question.unit.title('TRES' if by_tres else 'CPU')}"], columns, rows)

    return make


def _of_jobs(title: str, width: int, *, by_account: bool, by_wckey: bool) -> Callable[[Question], Made]:
    def make(question: Question) -> Made:
        found = sizes.Sizes(question, by_account=by_account, by_wckey=by_wckey)
        names = [table.Column(*each, itemgetter(each[0])) for each in (("Cluster", 9), (title, width))]
        notes = [f"TRES type is {question.asked.tres[question.kinds[0]]}"] * question.names_tres
        counts_jobs = "printjobcount" in question.said
        notes += ["Units are in number of jobs ran" if counts_jobs else f"Time reported in {question.unit.title('')}"]
        return Made(notes, table.chosen(question.said.get("format", "all"), names) + found.columns(), found.rows())

    return make


REPORTS = {
    "cluster": {
        "Utilization": Kind("Cluster Utilization", "clusters", _of_usage(
            Usage.utilization, "cluster", "allocated,down,plnd,idle,planned,reported"), tells_length=False),
        "AccountUtilizationByUser": Kind("Cluster/Account/User Utilization", "users accounts tree", _of_usage(
            Usage.by_account, "cluster,account,login,proper", "used,energy")),
        "UserUtilizationByAccount": Kind("Cluster/User/Account Utilization", "users accounts tree group", _of_usage(
            Usage.by_user, _BY_USER, "used,energy")),
        "UserUtilizationByWCKey": Kind("Cluster/User/WCKey Utilization", "wckeys users withdeleted", _of_usage(
            Usage.by_user_and_wckey, "cluster,login,proper,wckey")),
        "WCKeyUtilizationByUser": Kind("Cluster/WCKey/User Utilization", "wckeys users withdeleted", _of_usage(
            Usage.by_wckey, "cluster,wckey,login,proper")),
    },
    "job": {
        "SizesByAccount": Kind("Job Sizes", sizes.WORDS, _of_jobs("Account", 9, by_account=True, by_wckey=False)),
        "SizesByWCKey": Kind("Job Sizes by Wckey", sizes.WORDS, _of_jobs("Wckey", 9, by_account=False, by_wckey=True)),
        "SizesByAccountAndWCKey": Kind("Job Sizes", sizes.WORDS, _of_jobs(
            "Account", -20, by_account=True, by_wckey=True)),
    },
    "reservation": {
        "Utilization": Kind("Reservation Utilization", "names nodes", _of_usage(
            Usage.reservations, "cluster,name,start,end", "allocated,idle"), tells_length=False),
    },
    "user": {
        "TopUsage": Kind("Top {} Users", "users accounts topcount group", _of_usage(
            Usage.top, _BY_USER, "used,energy")),
    },
}  # fmt: skip
VOCABULARY = {f"Reports for {area}": its for area, its in REPORTS.items()}


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print a report."""
    given, words = parse("sreport", OPTIONS, argv)
    if not words:
        return prompt.serve("sreport", OPTIONS, argv, lambda line: run(line, controller))
    options, (area, name) = table.options_of(given, "clusters", "tres"), [*words, "", ""][:2]
    with accounts("sreport", controller()) as asked:
        reports = table.named(_OTHER_REPORTS.get(area.lower(), area), REPORTS, "report")
        kind = table.named(_OTHER_REPORTS.get(name.lower(), name), reports, "report")
        is_wide = clusters.wants_federation("sreport", options, controller())
        question = Question(asked, options, words[2:], kind.words.split(), asked.federation() if is_wide else None)
        title, made = kind.title.format(question.count("topcount", 10)), kind.make(question)
    if "noheader" not in options:
        span = f"{texts.moment(question.start_s)} - {texts.moment(question.end_s - 1)}"
        length = f" ({question.end_s - question.start_s} secs)" * kind.tells_length
        print(_RULE, f"{title} {span}{length}", *made.notes, _RULE, sep="\n")
    table.show(made.columns, made.rows, options)
    return 0


def _columns(rows: list[Row], question: Question, least: int) -> list[table.Column]:
    """Those that the rows have; amounts are at least so wide."""

    def of_amounts(title: str) -> table.Column:
        width = 10 if title == "TRES Count" else question.unit.width((row[title] for row in rows), least)
        return table.Column(title, width, lambda row: question.unit.text(row[title]))

    widths = _WIDTHS | ({"Account": -20} if "tree" in question.said else {})
    return [
        table.Column(title, widths[title], itemgetter(title)) if title in widths else of_amounts(title)
        for title in (*_WIDTHS, *_AMOUNTS)
        if not rows or title in rows[0]
    ]
