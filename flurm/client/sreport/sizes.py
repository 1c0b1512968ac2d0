"""`sreport job`: the time of jobs, or their number, by how many CPUs they had and by account or wckey."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import pairwise

from flurm.accounting.tres import amounts
from flurm.client.accounting.asking import gid_of, parts, uid_of
from flurm.client.accounting.table import Column
from flurm.client.sreport.question import Question, Row
from flurm.client.sreport.units import Amount
from flurm.client.steps.names import selected
from flurm.core.records.case import lowered
from flurm.core.records.registry import CPU
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag, DbJobFlag, JobCondFlag

__all__ = ["WORDS", "Sizes"]

WORDS = "clusters accounts acctasparent flatview gid grouping jobs nodes partitions printjobcount users wckeys"
_USUAL = "50,250,500,1000"


class Sizes:
    """A row for each account, wckey or pair of them; a column for each range of sizes. Raises ValueError."""

    def __init__(self, question: Question, *, by_account: bool, by_wckey: bool) -> None:
        if len(question.kinds) > 1:
            raise ValueError("job reports support only one TRES at a time")
        self._question, self._counts_jobs = question, "printjobcount" in question.said
        self._is_flat = "flatview" in question.said or not by_account
        jobs = [job for job in self._jobs() if job.elapsed]
        self._least, self._titles = self._ranges({_amount(job, CPU) for job in jobs})
        self._sums: dict[tuple[str, str], Counter[int]] = defaultdict(Counter)
        accounts_of = self._accounts() if by_account else lambda _: [""]
        for job in jobs:
            place = bisect_right(self._least, _amount(job, CPU)) - 1
            for account in accounts_of(job):
                name = ":".join([account] * by_account + [job.wckey or ""] * by_wckey)
                seconds = job.elapsed * _amount(job, question.kinds[0])
                self._sums[job.cluster or "", name][place] += 1 if self._counts_jobs else seconds

    def rows(self) -> list[Row]:
        """By cluster and name."""
        wholes = Counter[str]()
        for (cluster, _), sums in self._sums.items():
            wholes[cluster] += sums.total()
        return [
            {"Cluster": cluster, "Account": name, "Wckey": name, "sums": sums, "whole": wholes[cluster]}
            for (cluster, name), sums in sorted(self._sums.items())
        ]

    def columns(self) -> list[Column]:
        """Those that follow the names."""
        unit = self._question.unit

        def of_range(place: int, title: str) -> Column:
            def text(row: Row) -> str:
                return unit.text(Amount(row["sums"][place], {"": row["sums"].total()}, self._counts_jobs))

            return Column(title, 20 if unit.name and unit.has_part else 13, text)

        part = Column("% of cluster", 12, lambda row: f"{100 * row['sums'].total() / (row['whole'] or 1):.2f}%")
        return [*(of_range(*each) for each in enumerate(self._titles)), part]

    def _jobs(self) -> list[wire.DbJob]:
        """Each run, cut to the report's time."""
        question, listed = self._question, self._question.listed
        cond = wire.DbJobCond(
            acct_list=listed("accounts") if self._is_flat else None, cluster_list=question.clusters,
            flags=int(JobCondFlag.DUP | JobCondFlag.NO_STEP), db_flags=int(DbJobFlag.NOTSET),
            usage_start=question.start_s, usage_end=question.end_s, used_nodes=question.said.get("nodes"),
            groupid_list=[str(gid_of(each)) for each in listed("gid") or ()],
            userid_list=[str(uid_of(each)) for each in listed("users") or ()],
            step_list=[selected(each) for each in listed("jobs") or ()] or None,
            partition_list=listed("partitions"), wckey_list=listed("wckeys"),
        )  # fmt: skip
        return question.asked.items(Dbd.DBD_GET_JOBS_COND, cond)

    def _ranges(self, sizes: set[int]) -> tuple[list[int], list[str]]:
        """Where each begins, and its title."""
        given = parts(self._question.said.get("grouping", _USUAL))
        what = "TRES" if self._question.names_tres else "CPUs"
        if [each.lower() for each in given] == ["individual"]:
            return sorted(sizes), [f"{each} {what}" for each in sorted(sizes)]
        if not all(each.isdecimal() for each in given):
            raise ValueError(f"grouping={','.join(given)}: expected a list of CPU counts, or 'individual'")
        least = sorted({0, *map(int, given)})
        return least, [*(f"{low}-{high - 1} {what}" for low, high in pairwise(least)), f">= {least[-1]} {what}"]

    def _accounts(self) -> Callable[[wire.DbJob], list[str]]:
        """For which a job counts: its own, else those above it that are named, or stand right below a named one."""
        if self._is_flat:
            return lambda job: [job.account or ""]
        question = self._question
        cond = wire.DbAssocCond(cluster_list=question.clusters, with_deleted=1, flags=AssocCondFlag.WITH_DELETED)
        known = {(each.cluster, each.id): each for each in question.asked.items(Dbd.DBD_GET_ASSOCS, cond)}
        named = {lowered(each) for each in question.listed("accounts") or ["root"]}
        goes_by = "parent_acct" if "acctasparent" in question.said else "acct"

        def above(job: wire.DbJob) -> list[str]:
            found, place = [], known.get((job.cluster, job.associd))
            while place is not None:
                found += [place.acct] * (not place.user and getattr(place, goes_by) in named)
                place = known.get((job.cluster, place.parent_id))
            return found

        return above


def _amount(job: wire.DbJob, kind: int) -> int:
    return max(0, amounts(job.tres_alloc_str).get(kind, 0))
