"""`sreport job`: the usage or number of jobs, grouped by CPU count and by account or wckey."""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import pairwise

from flurm.client.accounting.connection import parse_gid, parse_uid, split_commas
from flurm.client.accounting.table import Column
from flurm.client.sreport.query import ReportQuery, Row
from flurm.client.sreport.units import UsageAmount
from flurm.client.steps.step_ids import parse_selected_step
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import CPU
from flurm.slurm.tres import parse_amounts
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag, DbJobFlag, JobCondFlag

KEYWORDS = "clusters accounts acctasparent flatview gid grouping jobs nodes partitions printjobcount users wckeys"
_DEFAULT_GROUPING = "50,250,500,1000"


class JobSizeReport:
    """A report with a row per account, wckey or pair of both, and a column per job size range.

    The constructor fetches the jobs and may raise ValueError.
    """

    def __init__(self, query: ReportQuery, *, by_account: bool, by_wckey: bool) -> None:
        """Fetch the jobs for `sreport job` and sum their usage or number per CPU count range.

        Rows are per account, per wckey, or per pair if both flags are set. Raises ValueError.
        """
        if len(query.tres_ids) > 1:
            raise ValueError("job reports support only one TRES at a time")
        self._query, self._counts_jobs = query, "printjobcount" in query.params
        self._is_flat = "flatview" in query.params or not by_account
        jobs = [job for job in self._fetch_jobs() if job.elapsed]
        self._lower_bounds, self._titles = self._size_ranges({_allocated_amount(job, CPU) for job in jobs})
        self._sums: dict[tuple[str, str], Counter[int]] = defaultdict(Counter)
        accounts_of = self._account_resolver() if by_account else lambda _: [""]
        for job in jobs:
            bucket = bisect_right(self._lower_bounds, _allocated_amount(job, CPU)) - 1
            for account in accounts_of(job):
                parts = [account] if by_account else []
                if by_wckey:
                    parts.append(job.wckey or "")
                name = ":".join(parts)
                seconds = job.elapsed * _allocated_amount(job, query.tres_ids[0])
                self._sums[job.cluster or "", name][bucket] += 1 if self._counts_jobs else seconds

    def rows(self) -> list[Row]:
        """Return the rows, sorted by cluster and name."""
        totals = Counter[str]()
        for (cluster, _), sums in self._sums.items():
            totals[cluster] += sums.total()
        return [
            {"Cluster": cluster, "Account": name, "Wckey": name, "sums": sums, "whole": totals[cluster]}
            for (cluster, name), sums in sorted(self._sums.items())
        ]

    def columns(self) -> list[Column]:
        """Return the size range columns and the `% of cluster` column."""
        unit = self._query.unit

        def range_column(bucket: int, title: str) -> Column:
            """Return the column for the job size range with index `bucket`."""

            def format_cell(row: Row) -> str:
                """Format the row's usage or job count in this size range. A percentage is of the row's total."""
                return unit.format(UsageAmount(row["sums"][bucket], {"": row["sums"].total()}, self._counts_jobs))

            return Column(title, 20 if unit.name and unit.shows_percent else 13, format_cell)

        percent_column = Column(
            "% of cluster", 12, lambda row: f"{100 * row['sums'].total() / (row['whole'] or 1):.2f}%"
        )
        return [*(range_column(*item) for item in enumerate(self._titles)), percent_column]

    def _fetch_jobs(self) -> list[wire.DbJob]:
        """Return every matching job run, truncated to the report's period."""
        query, get_list = self._query, self._query.get_list
        cond = wire.DbJobCond(
            acct_list=get_list("accounts") if self._is_flat else None, cluster_list=query.clusters,
            flags=int(JobCondFlag.DUP | JobCondFlag.NO_STEP), db_flags=int(DbJobFlag.NOTSET),
            usage_start=query.start_s, usage_end=query.end_s, used_nodes=query.params.get("nodes"),
            groupid_list=[str(parse_gid(item)) for item in get_list("gid") or ()],
            userid_list=[str(parse_uid(item)) for item in get_list("users") or ()],
            step_list=[parse_selected_step(item) for item in get_list("jobs") or ()] or None,
            partition_list=get_list("partitions"), wckey_list=get_list("wckeys"),
        )  # fmt: skip
        return query.client.fetch_items(Dbd.DBD_GET_JOBS_COND, cond)

    def _size_ranges(self, sizes: set[int]) -> tuple[list[int], list[str]]:
        """Return the lower bounds and the titles of the job size ranges."""
        grouping = split_commas(self._query.params.get("grouping", _DEFAULT_GROUPING))
        label = "TRES" if self._query.has_explicit_tres else "CPUs"
        if [item.lower() for item in grouping] == ["individual"]:
            return sorted(sizes), [f"{item} {label}" for item in sorted(sizes)]
        if not all(item.isdecimal() for item in grouping):
            raise ValueError(f"grouping={','.join(grouping)}: expected a list of CPU counts, or 'individual'")
        bounds = sorted({0, *map(int, grouping)})
        return bounds, [*(f"{low}-{high - 1} {label}" for low, high in pairwise(bounds)), f">= {bounds[-1]} {label}"]

    def _account_resolver(self) -> Callable[[wire.DbJob], list[str]]:
        """Return a function that gives the accounts under which a job is counted.

        In a flat view that is the job's own account. Otherwise it is those of its ancestors that are selected or, with
        AcctAsParent, whose parent is.
        """
        if self._is_flat:
            return lambda job: [job.account or ""]
        query = self._query
        cond = wire.DbAssocCond(cluster_list=query.clusters, with_deleted=1, flags=AssocCondFlag.WITH_DELETED)
        assocs = {(item.cluster, item.id): item for item in query.client.fetch_items(Dbd.DBD_GET_ASSOCS, cond)}
        selected_accounts = {ascii_lower(item) for item in query.get_list("accounts") or ["root"]}
        match_field = "parent_acct" if "acctasparent" in query.params else "acct"

        def matching_ancestors(job: wire.DbJob) -> list[str]:
            """Return the accounts above the job's association under which the report counts the job."""
            accounts, assoc = [], assocs.get((job.cluster, job.associd))
            while assoc is not None:
                if not assoc.user and getattr(assoc, match_field) in selected_accounts:
                    accounts.append(assoc.acct)
                assoc = assocs.get((job.cluster, assoc.parent_id))
            return accounts

        return matching_ancestors


def _allocated_amount(job: wire.DbJob, tres_id: int) -> int:
    """Return the amount of a TRES that the job was allocated, or 0 if none is recorded."""
    return max(0, parse_amounts(job.tres_alloc_str).get(tres_id, 0))
