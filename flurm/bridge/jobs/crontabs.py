"""scrontab: a user's text comes with a job description for each entry, and each is taken as any submission is."""

from __future__ import annotations

from flurm.bridge.calls import Answer, Mapped, for_jobs
from flurm.bridge.context import Context
from flurm.bridge.jobs import submission
from flurm.bridge.readable import as_given
from flurm.bridge.replies import Form, number, to_wire
from flurm.core.commands import SetCrontab, SubmitJob
from flurm.core.effects import CrontabSet, Rejected
from flurm.core.jobs import acceptance, recurring
from flurm.core.jobs.budget import RequestBudget
from flurm.core.outcome import is_operator, is_super_user
from flurm.core.records.crontabs import Recurrence
from flurm.core.records.enums import Refusal
from flurm.sched.calendars import next_s
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.field_constants import CronFlag

__all__ = ["descriptions_in", "read", "recurrence_of", "write"]

MOST_ENTRIES, MOST_CHARACTERS = 500, 256 * 1024


def read(request: wire.CrontabRequest, context: Context) -> Answer:
    """REQUEST_CRONTAB: the text, and the lines of entries whose jobs were cancelled."""
    if not context.config.scron_enable:
        return number(Errno.SLURM_ERROR)
    if request.uid != context.uid and not is_operator(context.cluster, context.uid):
        return number(Errno.ESLURM_USER_ID_MISSING)
    crontab = context.cluster.crontabs.get(request.uid)
    if crontab is None:
        return number(Errno.ESLURM_JOB_SCRIPT_MISSING)
    in_force = {job.id for job, _ in recurring.jobs_of(context.cluster, request.uid)}
    disabled = ",".join(
        "{}-{}".format(*each.lines) for job_id, each in crontab.entries.items() if job_id not in in_force
    )
    return MessageType.RESPONSE_CRONTAB, wire.CrontabResponse(as_given(crontab.text), disabled or None)


def descriptions_in(request: wire.CrontabUpdateRequest) -> list[wire.JobDescription]:
    """Its jobs, each in the name of the crontab's owner, whatever it says itself."""
    for each in request.jobs.job_req_list:
        each.user_id, each.group_id = request.uid, request.gid
    return request.jobs.job_req_list[: MOST_ENTRIES + 1] if request.crontab else []


def write(request: wire.CrontabUpdateRequest, context: Context) -> Answer | Mapped:
    """REQUEST_UPDATE_CRONTAB."""
    if not context.config.scron_enable or context.cluster.machine_version < 2:
        return Rejected(Refusal.UNSPECIFIED)
    if request.uid != context.uid and not is_super_user(context.cluster, context.uid):
        return Rejected(Refusal.USER_ID_MISSING)
    text, entries, blobs = request.crontab or "", [], {}
    if len(text) > MOST_CHARACTERS or len(request.jobs.job_req_list) > MOST_ENTRIES:
        too_long = f"a crontab can have at most {MOST_ENTRIES} entries and {MOST_CHARACTERS} characters"
        return to_wire(Form.NUMBER, CrontabSet(refusal=Rejected(Refusal.PATHNAME_TOO_LONG, too_long)), context)
    budget = RequestBudget(context.cluster)
    for record in descriptions_in(request):
        when = recurrence_of(record.crontab_entry)
        job = _job(record, when, context, budget)
        if isinstance(job, Rejected):
            return to_wire(Form.NUMBER, CrontabSet(refusal=job, lines=when.lines), context)
        entries.append((when, job.with_(blobs={})))
        blobs.update(job.blobs)
    return for_jobs(SetCrontab(context.uid, request.uid, text, tuple(entries), blobs, now_s=context.now_s))


def recurrence_of(entry: wire.CronEntry) -> Recurrence:
    """When an entry is due."""
    given = entry.minute, entry.hour, entry.day_of_month, entry.month, entry.day_of_week
    minutes, hours, days, months, weekdays = (
        (-1 if entry.flags & wild else bits.mask if bits else 0) & (1 << 60) - 1
        for wild, bits in zip(CronFlag, given, strict=True)
    )
    either_day = not entry.flags & (CronFlag.WILD_DOM | CronFlag.WILD_DOW)
    lines = entry.line_start, entry.line_end
    return Recurrence(minutes, hours, days, months, weekdays | weekdays >> 7 & 1, either_day, lines)


def _job(
    record: wire.JobDescription, when: Recurrence, context: Context, budget: RequestBudget
) -> SubmitJob | Rejected:
    if record.array_inx or record.deadline:
        return Rejected(Refusal.NOT_SUPPORTED, "a scrontab job cannot be a job array or have a deadline")
    record.begin_time = next_s(when, context.now_s)
    if not record.begin_time or len(record.crontab_entry.cronspec or "") > 1024:
        return Rejected(Refusal.INVALID_TIME_VALUE, "the crontab schedule never matches a valid date")
    record.environment = record.environment or ["SLURM_GET_USER_ENV=1"]
    job = submission.command_of(record, context)
    if isinstance(job, Rejected):
        return job
    job = job.with_(spec=job.spec.with_(cronspec=record.crontab_entry.cronspec or ""))
    refusal = budget.charge(job.spec, job.dependencies) or acceptance.check(context.cluster, job)
    return job if refusal is None or refusal.code is Refusal.ACCOUNTING_POLICY else refusal  # the old ones go first
