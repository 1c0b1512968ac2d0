"""Finds a user's last jobs for a `protocol.job_history.Selection`, without reading the earlier ones.

One query first checks whether the time window has only a few rows that count. Otherwise an index is read from its end
until it has given enough jobs. Each query shows its database only the conditions of the index that it should use,
because no planner knows that the first rows of an ordered scan will match.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Any

import sqlalchemy as sa

from flurm.accounting.history import schema as t
from flurm.accounting.history.job_filter import in_numbers, parse_numbers, unindexed
from flurm.core.records.enums import JobState
from flurm.slurm.provenance import CONTINUES, RETRIES, Link
from protocol.constants import JobStateFlag
from protocol.job_history import Selection
from protocol.messages import DbJobCond

FEW_ROWS = 200
job = t.jobs.c
_later = t.jobs.alias("later").c
_IS_LATEST_RUN = ~sa.exists().where(
    _later.jobid == job.jobid, _later.submit > job.submit, _later.cluster == job.cluster, _later.uid + 0 == job.uid,
    _later.end_state + 0 != int(JobStateFlag.REVOKED),
) & (job.end_state + 0 != int(JobStateFlag.REVOKED))  # fmt: skip
_FAILED_STATES = int(JobState.CANCELLED) + 1, int(max(JobState))
_ENDED_STATES = int(JobState.COMPLETED), int(max(JobState))
_LISTED_ID = sa.case((job.array_job_id == 0, job.jobid), else_=job.array_job_id)


def narrow_conditions(
    conditions: Sequence[Any], cond: DbJobCond, selection: Selection, connection: sa.Connection
) -> Sequence[Any]:
    """Return the SQL conditions for the selected jobs, given those of the filter `cond`."""
    uids = parse_numbers(cond.userid_list)
    if selection.follows:
        comments = (str(Link(kind, selection.follows)) for kind in (RETRIES, CONTINUES))
        return [*conditions, sa.or_(*map(job.submit_line.contains, comments))]
    if selection.array_id:
        return [job.array_job_id == selection.array_id, unindexed(*conditions)]
    if len(uids) != 1 or not (selection.last or selection.only_failed):
        return conditions
    if cond.jobname_list:
        conditions = [*conditions, unindexed(job.jobname.in_(cond.jobname_list))]
    ids = _Search(conditions, uids[0], cond.usage_start, selection, connection).find_ids(cond.jobname_list)
    if ids is None:
        return conditions
    is_listed = in_numbers(job.jobid, ids) | in_numbers(job.array_job_id, ids)
    return [is_listed, unindexed(in_numbers(_LISTED_ID, ids), *conditions)]


class _Search:
    """The search for the IDs of one user's last jobs and arrays."""

    def __init__(
        self, conditions: Sequence[Any], uid: int, since_s: int, selection: Selection, connection: sa.Connection
    ) -> None:
        self._selection, self._connection, self._since_s, self._uid = selection, connection, since_s, uid
        self._own = sa.select(_LISTED_ID).where(job.uid == uid)
        # These two are in the indexes, so that a row which fails them is not read.
        self._counts = [job.end + 0 >= since_s]
        if selection.only_failed or selection.by_end:
            states = _FAILED_STATES if selection.only_failed else _ENDED_STATES
            self._counts.append((job.end_state + 0).between(*states))
        self._counts.append(unindexed(*conditions, _IS_LATEST_RUN))

    def find_ids(self, names: Sequence[str | None] | None) -> list[int] | None:
        """Return the IDs, or None if there are too many to name them. `names` are those of the filter."""
        last, by_end = self._selection.last, self._selection.by_end
        if names:
            query = sa.select(_LISTED_ID).where(job.jobname.in_(names), job.uid + 0 == self._uid)
        elif self._selection.only_failed:
            query = self._own.where(job.end_state.between(*_FAILED_STATES))
        else:
            query = self._own.where(job.end.between(self._since_s, t.NEVER - by_end))
        query = query.add_columns(job.end, job.jobid).where(*self._counts)
        rows = self._connection.execute(query.limit(FEW_ROWS + 1)).all()
        if len(rows) <= FEW_ROWS:
            ordered = sorted(rows, key=lambda row: row[1:] if by_end else row[:1], reverse=True)
            return list(dict.fromkeys(row[0] for row in ordered))[: last or None]
        if not last:
            return None
        return self._find_last_ended(last) if by_end else self._find_highest(last)

    def _find_highest(self, count: int) -> list[int]:
        query = self._own.where(*self._counts).limit(count)
        jobs = query.with_only_columns(job.jobid).where(job.array_job_id == 0).order_by(job.jobid.desc())
        ids = list(self._connection.scalars(jobs))
        is_later_array = job.array_job_id > (ids[-1] if len(ids) == count else 0)
        arrays = query.with_only_columns(job.array_job_id).where(is_later_array).distinct()
        ids += self._connection.scalars(arrays.order_by(job.array_job_id.desc()))
        return sorted(set(ids), reverse=True)[:count]

    def _find_last_ended(self, count: int) -> list[int]:
        query = self._own.add_columns(job.end).where(job.end < t.NEVER, *self._counts)
        # The index has the order of the end times only. MariaDB would sort the whole window for any other.
        ends_s = self._take(query.where(job.end >= self._since_s).order_by(job.end.desc()), count)
        first_end_s = min(ends_s.values(), default=self._since_s)
        return list(self._take(query.where(job.end >= first_end_s).order_by(job.end.desc(), job.jobid.desc()), count))

    def _take(self, query: Any, count: int) -> dict[int, int]:
        """Return the first IDs that a query gives, each with the second column of its first row."""
        row_count = count
        while True:  # An array may have any number of rows.
            rows, found = self._connection.execute(query.limit(row_count)).all(), dict[int, int]()
            for listed_id, value in rows:
                found.setdefault(listed_id, value)
            if len(found) >= count or len(rows) < row_count:
                return dict(islice(found.items(), count))
            row_count *= 8
