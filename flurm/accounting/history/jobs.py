"""Jobs and their steps as sacct reads them, and what sacctmgr may change of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime
from functools import cache
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa
from msgspec.structs import replace

from flurm.accounting.history import schema as t
from flurm.accounting.history.database import having
from flurm.accounting.history.job_filter import conditions, is_named, numbers, one_of, task_named, with_window
from flurm.accounting.history.rows import Row
from flurm.accounting.history.schema import NEVER, UNSIGNED
from flurm.accounting.registry.draft import Draft, denied, lines, unchanged
from flurm.accounting.registry.shown import Shown
from flurm.accounting.registry.wckeys import named_by_a_job
from flurm.accounting.reports import Amendment, Own
from flurm.bridge import step_ids
from flurm.bridge.jobs.asked import NAME
from flurm.core.outcome import AdminLevel
from flurm.core.records.enums import JobState
from flurm.core.records.steps import means
from flurm.net.persistent import TurnedDown
from protocol import hostlist
from protocol import messages as wire
from protocol.constants import MAX_NORMAL_STEP, NO_VAL, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import JobCondFlag
from protocol.errno import Errno

__all__ = ["ActiveJob", "active", "end_runaways", "found", "modify"]

AT_ONCE = 500
_JOB = [name for name in t.jobs.c.keys() if name in wire.DbJob.__struct_fields__]  # noqa: SIM118
_STEP = [name for name in t.steps.c.keys() if name in wire.DbStep.__struct_fields__]  # noqa: SIM118
_STATS = {name.removeprefix("tres_usage_"): name for name in wire.DbStepStats.__struct_fields__}


def found(cond: wire.DbJobCond, draft: Draft, connection: sa.Connection) -> Iterator[wire.DbJob]:
    """DBD_GET_JOBS_COND, one by one: of all that it finds only the keys are held at once."""
    search = _Search(_with_whole_jobs(with_window(cond, draft.now_s), draft, connection), draft, connection)
    keys = search.keys()
    for first in range(0, len(keys), AT_ONCE):
        yield from search.jobs(keys[first : first + AT_ONCE])


def _with_whole_jobs(cond: wire.DbJobCond, draft: Draft, connection: sa.Connection) -> wire.DbJobCond:
    """Under --whole-hetjob a part's own id names the other parts too."""
    if not (cond.step_list and cond.flags & JobCondFlag.WHOLE_HETJOB):
        return cond
    job = t.jobs.c
    parts = sa.select(job.jobid, job.het_job_id).where(job.het_job_id != 0, *conditions(cond, draft))
    first = {row.jobid: row.het_job_id for row in connection.execute(parts)}
    ids = ((each, first.get(each.step_id.job_id)) for each in cond.step_list)
    named = [replace(each, step_id=replace(each.step_id, job_id=whole)) if whole else each for each, whole in ids]
    return replace(cond, step_list=named)


class _Search:
    def __init__(self, cond: wire.DbJobCond, draft: Draft, connection: sa.Connection) -> None:
        self._cond, self._draft, self._connection = cond, draft, connection
        self._cuts = not cond.flags & (JobCondFlag.NO_TRUNC | JobCondFlag.RUNAWAY)
        self._texts = [(flag.name or "").lower() for flag in (JobCondFlag.SCRIPT, JobCondFlag.ENV) if cond.flags & flag]
        self._shown = Shown(draft.registry, draft.version)
        self._associations = {(each.cluster, each.id): each for each in draft.registry.associations.values()}
        self._named: dict[tuple[int, int], list[wire.SelectedStep]] = defaultdict(list)
        """By job, and by task where just one is meant."""
        for each in cond.step_list or ():
            self._named[t.signed(each.step_id.sluid) or each.step_id.job_id, task_named(each)].append(each)
        nodes = self._nodes = set(hostlist.expand_untrusted(cond.used_nodes))
        self._is_there = cache(lambda text: not nodes or not nodes.isdisjoint(hostlist.expand(text)))
        self._owner = cache(self._owner_of)

    def keys(self) -> list[tuple[int, int, str]]:
        """Of a job that was queued several times the last, unless all are wanted; each size that one has had."""
        job, last = t.jobs.c, dict[object, Any]()
        query = sa.select(job.jobid, job.submit, job.cluster, job.end_state, job.nodes if self._nodes else sa.null())
        query = query.where(*conditions(self._cond, self._draft))
        wants_all = bool(self._cond.flags & (JobCondFlag.DUP | JobCondFlag.RUNAWAY))
        for jobid, submit, cluster, state, nodes in sorted(map(tuple, self._connection.execute(query))):
            if state == JobStateFlag.REVOKED and not wants_all:  # another cluster of the federation has run it
                continue
            key = (jobid, submit, cluster) if self._is_there(nodes) else None
            last[jobid, cluster, (wants_all or state == JobStateFlag.RESIZING) and submit] = key
        return [key for key in last.values() if key]

    def _rows(self, table: sa.Table, keys: list[tuple[int, int, str]]) -> dict[tuple[Any, ...], list[Row]]:
        names, by_job = table.c.keys(), defaultdict(list)
        for row in self._connection.execute(table.select().where(one_of(table.c.jobid, [k[0] for k in keys]))).all():
            by_job[row[:3]].append(dict(zip(names, row, strict=True)))
        return by_job

    def jobs(self, keys: list[tuple[int, int, str]]) -> Iterator[wire.DbJob]:
        """Those with these keys that are meant."""
        jobs, pauses = self._rows(t.jobs, keys), self._rows(t.suspensions, keys)
        asks_who_waited = numbers(self._cond.state_list) == [JobState.PENDING]
        steps = self._rows(t.steps, [] if asks_who_waited or self._cond.flags & JobCondFlag.NO_STEP else keys)
        for key, row in ((each, one) for each in keys for one in jobs[each]):
            wanted = self._steps_named(row) if self._named else {NO_VAL}
            if not (wanted and self._may_read(row)):
                continue
            job = self._job(row, pauses[key])
            job.show_full = int(NO_VAL in wanted or bool(self._cond.flags & JobCondFlag.NO_STEP))
            for step in sorted(steps[key], key=_order):
                is_then = 0 < step["start"] <= self._cond.usage_end and step["end"] >= self._cond.usage_start
                if is_then and (job.show_full or _is_among(step, wanted)) and self._is_there(step["nodes"]):
                    job.steps.append(self._step(step, row, pauses[key]))
            yield job

    def _steps_named(self, row: Row) -> set[int]:
        ids = "jobid", "array_job_id", "het_job_id", "sluid", "db_index"
        keys = {(row["array_job_id"], row["array_task_id"]), *((row[by], NO_VAL) for by in ids)}
        named = (each for key in keys for each in self._named.get(key, ()))
        return {_step_named(each.step_id) for each in named if is_named(row, each, self._cond.flags)}

    def _may_read(self, row: Row) -> bool:
        return not self._texts or row["uid"] == self._draft.uid or self._draft.level >= AdminLevel.OPERATOR

    def _owner_of(self, cluster: str, association_id: int, wckey: str) -> Row:
        place = self._associations.get((cluster, association_id))
        if place is None:
            return {"lft": 0}
        return {
            "user": place.user or None,
            "lft": self._shown.span(place)[0],
            "lineage": self._shown.path(place),
            "wckeyid": named_by_a_job(self._draft.registry, cluster, place.user, wckey).id if wckey else 0,
        }

    def _job(self, row: Row, pauses: list[Row]) -> wire.DbJob:
        owner = self._owner(row["cluster"], row["associd"], row["wckey"] or "")
        job = wire.DbJob(**{name: row[name] for name in _JOB}, **owner)
        job.state = row["state"] if job.end == NEVER else row["end_state"]
        job.nodes, job.wckey = job.nodes or "None assigned", job.wckey or ""
        job.req_mem &= UNSIGNED
        job.db_index &= UNSIGNED
        job.sluid &= UNSIGNED
        self._set_times(job, pauses)
        if job.resvid:
            its = having(t.reservations, cluster=job.cluster, id=job.resvid) & (t.reservations.c.end >= job.submit)
            job.resv_name = self._connection.scalar(sa.select(t.reservations.c.name).where(its))
        for kind in self._texts:
            text = having(t.texts, cluster=job.cluster, digest=row[f"{kind}_hash"])
            content = self._connection.scalar(sa.select(t.texts.c.content).where(text))
            setattr(job, kind, content and content.decode(errors="surrogateescape"))
        return job

    def _step(self, row: Row, job: Row, pauses: list[Row]) -> wire.DbStep:
        step = wire.DbStep(**{name: row[name] for name in _STEP})
        step.step_id = wire.StepId(0, row["jobid"], row["step"], row["component"])
        step.stats = wire.DbStepStats(**{_STATS[k]: v for k, v in msgspec.json.decode(row["stats"] or "{}").items()})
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
        step.end = max(step.end, step.start)  # a script's end may be told when its job has forgotten that start
        self._set_times(step, pauses)
        return step

    def _set_times(self, shown: wire.DbJob | wire.DbStep, pauses: list[Row]) -> None:
        start_s, end_s = shown.start, shown.end
        if self._cuts:
            end_s = min(end_s, self._cond.usage_end)
            start_s = min(max(start_s or end_s, self._cond.usage_start), end_s)
        until_s = self._draft.now_s if end_s == NEVER else end_s
        shown.suspended = sum([max(0, min(each["end"], until_s) - max(each["start"], start_s)) for each in pauses])
        shown.elapsed = min(max(0, until_s - start_s - shown.suspended), NO_VAL) if start_s else 0
        shown.start, shown.end = (start_s % NEVER, 0) if end_s == NEVER else (start_s or NO_VAL, end_s)


class ActiveJob(NamedTuple):
    """A job that is pending or running according to the history."""

    id: int
    cluster: str
    association_id: int
    qos_id: int


def active(connection: sa.Connection) -> list[ActiveJob]:
    """Return the pending and running jobs, ordered by id."""
    job = t.jobs.c
    rows = connection.execute(sa.select(job.jobid, job.cluster, job.associd, job.qosid).where(job.end == NEVER))
    return sorted(map(ActiveJob._make, rows))


def _amend(action: int, job: wire.DbJob, values: Row, draft: Draft) -> None:
    draft.reports.append((Own.AMENDMENT, Amendment(job.cluster or "", job.jobid, job.submit, values)))
    draft.note(action, str(job.jobid), ", ".join(f"{k}={v}" for k, v in values.items()), clusters=job.cluster)


def modify(request: wire.DbdModifyJob, draft: Draft, connection: sa.Connection) -> wire.DbdLines:
    """DBD_MODIFY_JOB: a job's owner may change its comment, extra and derived exit code."""
    his, others = ("derived_ec", "derived_es", "extra"), ("admin_comment", "system_comment", "wckey")
    values = {name: value for name in (*his, *others) if (value := getattr(request.rec, name)) not in (None, NO_VAL)}
    if request.rec.tres_alloc_str:
        raise TurnedDown(
            Errno.ESLURM_NOT_SUPPORTED, "FLURM does not support changing the allocated TRES in a job record"
        )
    if any(isinstance(each, str) and len(each) > NAME for each in values.values()):  # everybody's sacct reads them
        raise TurnedDown(
            Errno.ESLURM_PATHNAME_TOO_LONG, f"Text fields of a job record are limited to {NAME} characters"
        )
    request.cond.flags |= JobCondFlag.NO_STEP | JobCondFlag.NO_DEFAULT_USAGE
    said = []
    for job in found(request.cond, draft, connection) if values else ():
        if draft.level < AdminLevel.OPERATOR and (job.uid != draft.uid or values.keys() & others):
            raise denied()
        _amend(Dbd.DBD_MODIFY_JOB, job, values, draft)
        said.append(f"{job.jobid} submitted at {datetime.fromtimestamp(job.submit).isoformat()}")
    if not said:
        raise unchanged()
    return lines(said)


def end_runaways(request: wire.DbdJobs, draft: Draft, connection: sa.Connection) -> None:
    """DBD_FIX_RUNAWAY_JOB: jobs that no controller knows end when they began, and so cost nothing."""
    for job in request.items or ():
        its = having(t.jobs, cluster=job.cluster, jobid=job.jobid, submit=job.submit, end=NEVER)
        for row in connection.execute(t.jobs.select().where(its)):
            state = JobState.FAILED if job.state == JobState.FAILED else JobState.COMPLETED
            over = {"end": max(row.start, row.eligible, row.submit), "end_state": int(state)}
            _amend(Dbd.DBD_FIX_RUNAWAY_JOB, job, over, draft)


def _order(step: Row) -> tuple[bool, int, int]:
    return step["step"] < MAX_NORMAL_STEP, step["step"], step["component"]


def _step_named(named: wire.StepId) -> int:
    return NO_VAL if named.step_id == NO_VAL else step_ids.from_wire(named)


def _is_among(step: Row, named: set[int]) -> bool:
    step_id = step_ids.from_wire(wire.StepId(step_id=step["step"], step_het_comp=step["component"]))
    return any(means(each, step_id) for each in named)
