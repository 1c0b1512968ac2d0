"""The sreport command: reports cluster utilization and usage by account, user, wckey and job size."""

from collections.abc import Callable
from operator import itemgetter
from typing import NamedTuple

from flurm.client import cluster_selection, formatting, prompt
from flurm.client.accounting import table
from flurm.client.accounting.connection import open_accounting
from flurm.client.connection import ControllerClient
from flurm.client.options import flag, parse, with_arg
from flurm.client.sreport import job_sizes
from flurm.client.sreport.query import ReportQuery, Row
from flurm.client.sreport.usage import TIME_CATEGORIES, UsageReports

OPTIONS = (
    *table.LAYOUT_OPTIONS,
    with_arg("unit", "t"),
    with_arg("tres", "T"),
    with_arg("clusters", "M", "cluster", "clusters"),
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
"""The widths of the columns that are not usage amounts."""
_AMOUNT_COLUMNS = (*TIME_CATEGORIES, "Reported", "Over Comm", "Used", "Energy", "TRES Count")
_COLUMN_ALIASES = {
    "overcommitted": "OverComm", "planneddown": "PLNDDown", "reserved": "Planned", "reservationid": "Id",
    "cpucount": "TRESCount",
}  # fmt: skip
_REPORT_ALIASES = {"resv": "reservation", "topuser": "TopUsage", "topusers": "TopUsage"}
_USER_FORMAT = "cluster,login,proper,account"
_RULE = "-" * 80


class ReportTable(NamedTuple):
    """A generated sreport report: the notes below its title, its columns and its rows."""

    notes: list[str]
    columns: list[table.Column]
    rows: list[Row]


class ReportSpec(NamedTuple):
    """The definition of one sreport report: its title, argument keywords and builder.

    Arguments without a key go to the first keyword. `shows_duration` adds the period's length to the title.
    """

    title: str
    keywords: str
    build: Callable[[ReportQuery], ReportTable]
    shows_duration: bool = True


def _usage_report_builder(
    rows_of: Callable[[UsageReports], list[Row]], before: str, after: str = "used"
) -> Callable[[ReportQuery], ReportTable]:
    """Return a function that builds an sreport usage report from the rows that `rows_of` fetches.

    `before` and `after` list the default columns on either side of the optional TRES name column.
    """
    is_reservation_report = rows_of is UsageReports.reservations

    def build(query: ReportQuery) -> ReportTable:
        """Fetch the usage report's rows and select its columns from `format=` or the default."""
        rows, by_tres = rows_of(UsageReports(query)), query.has_explicit_tres or is_reservation_report
        default_format = f"{before},tres,{after.removesuffix(',energy')}" if by_tres else f"{before},{after}"
        available = _available_columns(rows, query, min_width=20 if is_reservation_report else 8)
        columns = table.select_columns(query.params.get("format", default_format), available, **_COLUMN_ALIASES)
        return ReportTable([f"Usage reported in {query.unit.title('TRES' if by_tres else 'CPU')}"], columns, rows)

    return build


def _job_report_builder(
    title: str, width: int, *, by_account: bool, by_wckey: bool
) -> Callable[[ReportQuery], ReportTable]:
    """Return a builder for a job size report whose name column has the given title and width."""

    def build(query: ReportQuery) -> ReportTable:
        """Fetch the jobs and build the table, with the name columns followed by one per job size range."""
        report = job_sizes.JobSizeReport(query, by_account=by_account, by_wckey=by_wckey)
        names = [table.Column(*spec, itemgetter(spec[0])) for spec in (("Cluster", 9), (title, width))]
        notes = [f"TRES type is {query.client.tres[query.tres_ids[0]]}"] if query.has_explicit_tres else []
        counts_jobs = "printjobcount" in query.params
        notes += ["Units are in number of jobs ran" if counts_jobs else f"Time reported in {query.unit.title('')}"]
        return ReportTable(
            notes, table.select_columns(query.params.get("format", "all"), names) + report.columns(), report.rows()
        )

    return build


REPORTS = {
    "cluster": {
        "Utilization": ReportSpec(
            "Cluster Utilization",
            "clusters",
            _usage_report_builder(UsageReports.utilization, "cluster", "allocated,down,plnd,idle,planned,reported"),
            shows_duration=False,
        ),
        "AccountUtilizationByUser": ReportSpec(
            "Cluster/Account/User Utilization",
            "users accounts tree",
            _usage_report_builder(UsageReports.by_account, "cluster,account,login,proper", "used,energy"),
        ),
        "UserUtilizationByAccount": ReportSpec(
            "Cluster/User/Account Utilization",
            "users accounts tree group",
            _usage_report_builder(UsageReports.by_user, _USER_FORMAT, "used,energy"),
        ),
        "UserUtilizationByWCKey": ReportSpec(
            "Cluster/User/WCKey Utilization",
            "wckeys users withdeleted",
            _usage_report_builder(UsageReports.by_user_and_wckey, "cluster,login,proper,wckey"),
        ),
        "WCKeyUtilizationByUser": ReportSpec(
            "Cluster/WCKey/User Utilization",
            "wckeys users withdeleted",
            _usage_report_builder(UsageReports.by_wckey, "cluster,wckey,login,proper"),
        ),
    },
    "job": {
        "SizesByAccount": ReportSpec(
            "Job Sizes", job_sizes.KEYWORDS, _job_report_builder("Account", 9, by_account=True, by_wckey=False)
        ),
        "SizesByWCKey": ReportSpec(
            "Job Sizes by Wckey", job_sizes.KEYWORDS, _job_report_builder("Wckey", 9, by_account=False, by_wckey=True)
        ),
        "SizesByAccountAndWCKey": ReportSpec(
            "Job Sizes", job_sizes.KEYWORDS, _job_report_builder("Account", -20, by_account=True, by_wckey=True)
        ),
    },
    "reservation": {
        "Utilization": ReportSpec(
            "Reservation Utilization",
            "names nodes",
            _usage_report_builder(UsageReports.reservations, "cluster,name,start,end", "allocated,idle"),
            shows_duration=False,
        ),
    },
    "user": {
        "TopUsage": ReportSpec(
            "Top {} Users",
            "users accounts topcount group",
            _usage_report_builder(UsageReports.top_users, _USER_FORMAT, "used,energy"),
        ),
    },
}
VOCABULARY = {f"Reports for {area}": reports for area, reports in REPORTS.items()}


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sreport and return its exit status."""
    parsed, args = parse("sreport", OPTIONS, argv)
    if not args:
        return prompt.run_interactive("sreport", OPTIONS, argv, lambda line: run(line, controller))
    options, (area, name) = table.collect_options(parsed, "clusters", "tres"), [*args, "", ""][:2]
    with open_accounting("sreport", controller()) as client:
        reports = table.match_keyword(_REPORT_ALIASES.get(area.lower(), area), REPORTS, "report")
        spec = table.match_keyword(_REPORT_ALIASES.get(name.lower(), name), reports, "report")
        is_federated = cluster_selection.wants_federation("sreport", options, controller())
        query = ReportQuery(
            client, options, args[2:], spec.keywords.split(), client.federation() if is_federated else None
        )
        title, report = spec.title.format(query.get_count("topcount", 10)), spec.build(query)
    if "noheader" not in options:
        span = f"{formatting.format_time(query.start_s)} - {formatting.format_time(query.end_s - 1)}"
        length = f" ({query.end_s - query.start_s} secs)" if spec.shows_duration else ""
        print(_RULE, f"{title} {span}{length}", *report.notes, _RULE, sep="\n")
    table.print_table(report.columns, report.rows, options)
    return 0


def _available_columns(rows: list[Row], query: ReportQuery, min_width: int) -> list[table.Column]:
    """Return the sreport columns present in the rows, with usage columns at least `min_width` wide."""

    def amount_column(title: str) -> table.Column:
        """Return a column that shows the usage under `title` in the report's display unit."""
        width = 10 if title == "TRES Count" else query.unit.column_width((row[title] for row in rows), min_width)
        return table.Column(title, width, lambda row: query.unit.format(row[title]))

    widths = _WIDTHS | ({"Account": -20} if "tree" in query.params else {})
    return [
        table.Column(title, widths[title], itemgetter(title)) if title in widths else amount_column(title)
        for title in (*_WIDTHS, *_AMOUNT_COLUMNS)
        if not rows or title in rows[0]
    ]
