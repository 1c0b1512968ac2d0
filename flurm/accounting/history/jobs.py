"""Job and step queries for sacct, and sacctmgr's changes to job records."""

import errno
from collections import defaultdict
from collections.abc import Iterable, Iterator
from datetime import datetime
from functools import cache
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa
from msgspec.structs import replace

from flurm.accounting.event_types import FlurmEventType, JobAmendment
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import columns_equal
from flurm.accounting.history.folding import JobKey, fold_rows
from flurm.accounting.history.job_filter import (
    is_job_selected,
    job_conditions,
    parse_numbers,
    selected_array_task,
    with_default_window,
)
from flurm.accounting.history.recent_jobs import narrow_conditions
from flurm.accounting.history.rows import Row
from flurm.accounting.history.schema import NEVER, UINT64_MASK
from flurm.accounting.registry.transaction import RegistryTransaction, access_denied_error, list_reply, no_change_error
from flurm.accounting.registry.wckeys import resolve_job_wckey
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.bridge.jobs.job_desc import MAX_NAME_LEN
from flurm.core.outcome import AdminLevel
from flurm.core.records.enums import JobState
from flurm.core.records.steps import step_id_matches
from flurm.net.persistent import PersistentRpcError
from flurm.slurm import step_ids
from protocol import hostlist
from protocol import messages as wire
from protocol.constants import MAX_NORMAL_STEP, NO_VAL, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import JobCondFlag
from protocol.errno import Errno
from protocol.job_history import Selection, Totals, attach_totals

FETCH_BATCH_SIZE = 100
_JOB_COLUMNS = [name for name in t.jobs.c.keys() if name in wire.DbJob.__struct_fields__]  # noqa: SIM118
_STEP_COLUMNS = [name for name in t.steps.c.keys() if name in wire.DbStep.__struct_fields__]  # noqa: SIM118
_STATS_FIELDS = {name.removeprefix("tres_usage_"): name for name in wire.DbStepStats.__struct_fields__}


def find_jobs(
    cond: wire.DbJobCond, txn: RegistryTransaction, connection: sa.Connection, selection: Selection | None = None
) -> Iterator[wire.DbJob]:
    """Yield the jobs that match a DBD_GET_JOBS_COND filter, holding only the keys of all matches in memory.

    Raises `PersistentRpcError` if the client disconnects before the last batch of a long result.
    """
    search = _JobSearch(_expand_hetjob_ids(with_default_window(cond, txn.now_s), txn, connection), txn, connection)
    keys = search.find_keys(selection or Selection())
    for first in range(0, len(keys), FETCH_BATCH_SIZE):
        if first and txn.has_disconnected():
            raise PersistentRpcError(errno.ECONNABORTED, "The client disconnected during the query")
        yield from search.load_jobs(keys[first : first + FETCH_BATCH_SIZE])


def _expand_hetjob_ids(cond: wire.DbJobCond, txn: RegistryTransaction, connection: sa.Connection) -> wire.DbJobCond:
    """Replace component ids in the filter with their hetjob's id if --whole-hetjob is set."""
    if not (cond.step_list and cond.flags & JobCondFlag.WHOLE_HETJOB):
        return cond
    job = t.jobs.c
    components = sa.select(job.jobid, job.het_job_id).where(job.het_job_id != 0, *job_conditions(cond, txn))
    leader_ids = {row.jobid: row.het_job_id for row in connection.execute(components)}
    ids = ((selector, leader_ids.get(selector.step_id.job_id)) for selector in cond.step_list)
    selected = [
        replace(selector, step_id=replace(selector.step_id, job_id=leader_id)) if leader_id else selector
        for selector, leader_id in ids
    ]
    return replace(cond, step_list=selected)


class _JobSearch:
    """One sacct query, which first finds the matching job keys and then loads the records in batches."""

    def __init__(self, cond: wire.DbJobCond, txn: RegistryTransaction, connection: sa.Connection) -> None:
        """Prepare a sacct query for the filter `cond`, without reading the database yet.

        `txn` supplies the caller, the current time and the associations.
        """
        self._cond, self._txn, self._connection = cond, txn, connection
        self._truncates_times = not cond.flags & (JobCondFlag.NO_TRUNC | JobCondFlag.RUNAWAY)
        self._text_kinds = [
            (flag.name or "").lower() for flag in (JobCondFlag.SCRIPT, JobCondFlag.ENV) if cond.flags & flag
        ]
        self._is_operator = txn.admin_level >= AdminLevel.OPERATOR
        self._view = RegistryView(txn.registry, txn.version)
        self._associations = {(item.cluster, item.id): item for item in txn.registry.associations.values()}
        self._selectors: dict[tuple[int, int], list[wire.SelectedStep]] = defaultdict(list)
        """The `-j` items by job id and array task. The task is NO_VAL unless exactly one is selected."""
        for item in cond.step_list or ():
            self._selectors[t.to_signed(item.step_id.sluid) or item.step_id.job_id, selected_array_task(item)].append(
                item
            )
        nodes = self._nodes = set(hostlist.expand_untrusted(cond.used_nodes))
        self._matches_nodes = cache(lambda text: not nodes or not nodes.isdisjoint(hostlist.expand(text)))
        # A cached bound method would form a reference cycle, which leaks if the heap is frozen during the query.
        self._owners: dict[tuple[str, int, str], Row] = {}
        self._totals: dict[JobKey, Totals] = {}

    def find_keys(self, selection: Selection) -> list[JobKey]:
        """Return `(job id, submit time, cluster)` for the matching job records, or for those that stand for them.

        A requeued job contributes only its latest record unless duplicates are requested. Resize records are always
        included.
        """
        job, cond, connection = t.jobs.c, self._cond, self._connection
        if self._selectors or self._nodes or self._text_kinds:  # These filters also apply while records are loaded.
            selection = Selection()
        conditions = narrow_conditions(list(job_conditions(cond, self._txn)), cond, selection, connection)
        if selection.fold is not None:
            self._totals, others = fold_rows(conditions, cond, selection, self._txn, connection)
            return sorted([*self._totals, *self._latest_keys((*row, None) for row in sorted(others))])
        query = sa.select(job.jobid, job.submit, job.cluster, job.end_state, job.nodes if self._nodes else sa.null())
        return self._latest_keys(sorted(map(tuple, connection.execute(query.where(*conditions)))))

    def _latest_keys(self, rows: Iterable[tuple[Any, ...]]) -> list[JobKey]:
        latest = dict[object, Any]()
        wants_all = bool(self._cond.flags & (JobCondFlag.DUP | JobCondFlag.RUNAWAY))
        for jobid, submit, cluster, state, nodes in rows:
            if state == JobStateFlag.REVOKED and not wants_all:  # a federation sibling ran it
                continue
            key = (jobid, submit, cluster) if self._matches_nodes(nodes) else None
            latest[jobid, cluster, (wants_all or state == JobStateFlag.RESIZING) and submit] = key
        return [key for key in latest.values() if key]

    def _load_rows(self, table: sa.Table, keys: list[tuple[int, int, str]]) -> dict[tuple[Any, ...], list[Row]]:
        """Return a table's rows for the given jobs, grouped by (job id, submit time, cluster)."""
        names, by_job = table.c.keys(), defaultdict(list)
        if keys:
            # With a fixed number of parameters, the driver caches one statement per table instead of one per batch.
            job_ids = [key[0] for key in keys] + [keys[-1][0]] * (FETCH_BATCH_SIZE - len(keys))
            for row in self._connection.execute(table.select().where(table.c.jobid.in_(job_ids))).all():
                by_job[row[:3]].append(dict(zip(names, row, strict=True)))
        return by_job

    def load_jobs(self, keys: list[tuple[int, int, str]]) -> Iterator[wire.DbJob]:
        """Yield sacct's records, with matching steps, for the (job id, submit time, cluster) `keys`.

        Jobs that `-j` does not select or that the client may not read are skipped.
        """
        jobs, suspensions = self._load_rows(t.jobs, keys), self._load_rows(t.suspensions, keys)
        only_pending = parse_numbers(self._cond.state_list) == [JobState.PENDING]
        steps = self._load_rows(t.steps, [] if only_pending or self._cond.flags & JobCondFlag.NO_STEP else keys)
        for key, row in ((job_key, job_row) for job_key in keys for job_row in jobs[job_key]):
            selected_steps = self._selected_steps(row) if self._selectors else {NO_VAL}
            if not (selected_steps and self._may_read(row)):
                continue
            job = self._build_job(row, suspensions[key])
            job.show_full = int(NO_VAL in selected_steps or bool(self._cond.flags & JobCondFlag.NO_STEP))
            for step in sorted(steps[key], key=_step_sort_key):
                is_in_window = 0 < step["start"] <= self._cond.usage_end and step["end"] >= self._cond.usage_start
                if (
                    is_in_window
                    and (job.show_full or _is_step_selected(step, selected_steps))
                    and self._matches_nodes(step["nodes"])
                ):
                    job.steps.append(self._build_step(step, row, suspensions[key]))
            if self._txn.is_lab and not self._is_owner_or_operator(row):
                job.submit_line, job.steps = None, [replace(step, submit_line=None) for step in job.steps]
            if totals := self._totals.get(key):
                attach_totals(job, totals)
            yield job

    def _selected_steps(self, row: Row) -> set[int]:
        """Return the step ids that `sacct -j` selects for this job. NO_VAL stands for the whole job."""
        ids = "jobid", "array_job_id", "het_job_id", "sluid", "db_index"
        keys = {(row["array_job_id"], row["array_task_id"]), *((row[column], NO_VAL) for column in ids)}
        selected = (selector for key in keys for selector in self._selectors.get(key, ()))
        return {
            _selected_step_id(selector.step_id)
            for selector in selected
            if is_job_selected(row, selector, self._cond.flags)
        }

    def _may_read(self, row: Row) -> bool:
        """Return whether the client may read the job. Scripts and environments are for the owner and operators."""
        return not self._text_kinds or self._is_owner_or_operator(row)

    def _is_owner_or_operator(self, row: Row) -> bool:
        return self._is_operator or self._txn.owns_job(row["uid"], row["associd"])

    def _association_fields(self, cluster: str, association_id: int, wckey: str) -> Row:
        """Return the sacct job fields that come from its association: user, tree position and wckey id."""
        assoc = self._associations.get((cluster, association_id))
        if assoc is None:
            return {"lft": 0}
        return {
            "user": assoc.user or None,
            "lft": self._view.nested_set_bounds(assoc)[0],
            "lineage": self._view.lineage_path(assoc),
            "wckeyid": resolve_job_wckey(self._txn.registry, cluster, assoc.user, wckey).id if wckey else 0,
        }

    def _build_job(self, row: Row, suspensions: list[Row]) -> wire.DbJob:
        """Convert a job's database row and suspension periods to sacct's record, without its steps.

        This also fetches the reservation name and, if requested, the script or environment.
        """
        owner_key = row["cluster"], row["associd"], row["wckey"] or ""
        owner = self._owners.get(owner_key) or self._owners.setdefault(owner_key, self._association_fields(*owner_key))
        job = wire.DbJob(**{name: row[name] for name in _JOB_COLUMNS}, **owner)
        job.state = row["state"] if job.end == NEVER else row["end_state"]
        job.nodes, job.wckey = job.nodes or "None assigned", job.wckey or ""
        job.req_mem &= UINT64_MASK
        job.db_index &= UINT64_MASK
        job.sluid &= UINT64_MASK
        self._set_times(job, suspensions)
        if job.resvid:
            where = columns_equal(t.reservations, cluster=job.cluster, id=job.resvid) & (
                t.reservations.c.end >= job.submit
            )
            job.resv_name = self._connection.scalar(sa.select(t.reservations.c.name).where(where))
        for kind in self._text_kinds:
            text = columns_equal(t.texts, cluster=job.cluster, digest=row[f"{kind}_hash"])
            content = self._connection.scalar(sa.select(t.texts.c.content).where(text))
            setattr(job, kind, content and content.decode(errors="surrogateescape"))
        return job

    def _build_step(self, row: Row, job: Row, suspensions: list[Row]) -> wire.DbStep:
        """Convert a step's database row to sacct's record, given its job's row and suspension periods.

        A step whose job has ended without it is reported as cancelled at the job's end.
        """
        step = wire.DbStep(**{name: row[name] for name in _STEP_COLUMNS})
        step.step_id = wire.StepId(0, row["jobid"], row["step"], row["component"])
        step.stats = wire.DbStepStats(
            **{_STATS_FIELDS[k]: v for k, v in msgspec.json.decode(row["stats"] or "{}").items()}
        )
        step.user_cpu_sec, step.user_cpu_usec = divmod(row["user_us"], 1_000_000)
        step.sys_cpu_sec, step.sys_cpu_usec = divmod(row["system_us"], 1_000_000)
        step.tot_cpu_sec, step.tot_cpu_usec = (
            step.user_cpu_sec + step.sys_cpu_sec,
            step.user_cpu_usec + step.sys_cpu_usec,
        )
        if step.end == NEVER != job["end"] and job["end_state"] != JobStateFlag.RESIZING:
            step.end, step.state = job["end"], JobState.CANCELLED
        elif step.end == job["end"] == NEVER and job["state"] == JobState.SUSPENDED:
            step.state = JobState.SUSPENDED
        step.end = max(step.end, step.start)  # a batch step's end may arrive after the job's start was reset
        self._set_times(step, suspensions)
        return step

    def _set_times(self, record: wire.DbJob | wire.DbStep, suspensions: list[Row]) -> None:
        """Set a record's start, end, suspended and elapsed times, truncated to the query window if requested."""
        start_s, end_s = record.start, record.end
        if self._truncates_times:
            end_s = min(end_s, self._cond.usage_end)
            start_s = min(max(start_s or end_s, self._cond.usage_start), end_s)
        until_s = self._txn.now_s if end_s == NEVER else end_s
        record.suspended = sum(
            [max(0, min(suspension["end"], until_s) - max(suspension["start"], start_s)) for suspension in suspensions]
        )
        record.elapsed = min(max(0, until_s - start_s - record.suspended), NO_VAL) if start_s else 0
        record.start, record.end = (start_s % NEVER, 0) if end_s == NEVER else (start_s or NO_VAL, end_s)


class ActiveJob(NamedTuple):
    """A job that is pending or running according to the accounting database."""

    id: int
    cluster: str
    association_id: int
    qos_id: int


def find_active_jobs(connection: sa.Connection) -> list[ActiveJob]:
    """Return the pending and running jobs, ordered by id."""
    job = t.jobs.c
    rows = connection.execute(sa.select(job.jobid, job.cluster, job.associd, job.qosid).where(job.end == NEVER))
    return sorted(map(ActiveJob._make, rows))


def _amend(action: int, job: wire.DbJob, values: Row, txn: RegistryTransaction) -> None:
    """Add new column `values` for a job's accounting record to the transaction, and log the change.

    `action` is the DBD message type that `sacctmgr show transactions` reports.
    """
    txn.events.append((FlurmEventType.AMENDMENT, JobAmendment(job.cluster or "", job.jobid, job.submit, values)))
    txn.log_action(action, str(job.jobid), ", ".join(f"{k}={v}" for k, v in values.items()), clusters=job.cluster)


def modify_jobs(request: wire.DbdModifyJob, txn: RegistryTransaction, connection: sa.Connection) -> wire.DbdLines:
    """Handle DBD_MODIFY_JOB. A job's owner may change its comment, extra and derived exit code."""
    owner_fields, operator_fields = ("derived_ec", "derived_es", "extra"), ("admin_comment", "system_comment", "wckey")
    values = {
        name: value
        for name in (*owner_fields, *operator_fields)
        if (value := getattr(request.rec, name)) not in (None, NO_VAL)
    }
    if request.rec.tres_alloc_str:
        raise PersistentRpcError(
            Errno.ESLURM_NOT_SUPPORTED, "FLURM does not support changing the allocated TRES in a job record"
        )
    # every sacct reads them
    if any(isinstance(new_value, str) and len(new_value) > MAX_NAME_LEN for new_value in values.values()):
        raise PersistentRpcError(
            Errno.ESLURM_PATHNAME_TOO_LONG, f"Text fields of a job record are limited to {MAX_NAME_LEN} characters"
        )
    request.cond.flags |= JobCondFlag.NO_STEP | JobCondFlag.NO_DEFAULT_USAGE
    changed = []
    for job in find_jobs(request.cond, txn, connection) if values else ():
        may_change = txn.owns_job(job.uid, job.associd) and not values.keys() & operator_fields
        if txn.admin_level < AdminLevel.OPERATOR and not may_change:
            raise access_denied_error()
        _amend(Dbd.DBD_MODIFY_JOB, job, values, txn)
        changed.append(f"{job.jobid} submitted at {datetime.fromtimestamp(job.submit).isoformat()}")
    if not changed:
        raise no_change_error()
    return list_reply(changed)


def end_runaway_jobs(request: wire.DbdJobs, txn: RegistryTransaction, connection: sa.Connection) -> None:
    """Handle DBD_FIX_RUNAWAY_JOB: end the jobs at their start time, so that they are not charged."""
    for job in request.items or ():
        where = columns_equal(t.jobs, cluster=job.cluster, jobid=job.jobid, submit=job.submit, end=NEVER)
        for row in connection.execute(t.jobs.select().where(where)):
            state = JobState.FAILED if job.state == JobState.FAILED else JobState.COMPLETED
            values = {"end": max(row.start, row.eligible, row.submit), "end_state": int(state)}
            _amend(Dbd.DBD_FIX_RUNAWAY_JOB, job, values, txn)


def _step_sort_key(step: Row) -> tuple[bool, int, int]:
    """Return a key that sorts special steps, such as batch and extern, before the numbered steps."""
    return step["step"] < MAX_NORMAL_STEP, step["step"], step["component"]


def _selected_step_id(selected: wire.StepId) -> int:
    """Pack a selected step's number and hetjob component into one id. NO_VAL means the whole job."""
    return NO_VAL if selected.step_id == NO_VAL else step_ids.from_wire(selected)


def _is_step_selected(step: Row, selected: set[int]) -> bool:
    """Return whether a step's database row matches any of the step ids given with `sacct -j`."""
    step_id = step_ids.from_wire(wire.StepId(step_id=step["step"], step_het_comp=step["component"]))
    return any(step_id_matches(selector, step_id) for selector in selected)
