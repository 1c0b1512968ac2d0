"""Handlers for scrontab. Each entry has a job description, which is validated like any submission."""

from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.bridge.jobs import fault_tolerance, submission
from flurm.bridge.replies import ResponseForm, rc_response, to_wire
from flurm.core.commands import SetCrontab, SubmitJob
from flurm.core.effects import CrontabSet, Rejected
from flurm.core.jobs import scrontab, validation
from flurm.core.jobs.budget import RequestBudget
from flurm.core.outcome import is_operator, is_super_user
from flurm.core.records.crontabs import CronSchedule
from flurm.core.records.enums import Refusal
from flurm.sched.local_time import next_cron_time_s
from flurm.slurm.sanitize import restore_text
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.field_constants import CronFlag
from protocol.job_options import directive_lines, line_number

MAX_ENTRIES, MAX_CHARACTERS = 500, 256 * 1024


def get_crontab(request: wire.CrontabRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_CRONTAB: return the crontab and the line ranges of entries whose jobs were cancelled."""
    if not context.config.scron_enable:
        return rc_response(Errno.SLURM_ERROR)
    if request.uid != context.uid and not is_operator(context.cluster, context.uid):
        return rc_response(Errno.ESLURM_USER_ID_MISSING)
    crontab = context.cluster.crontabs.get(request.uid)
    if crontab is None or (request.uid == context.uid and not context.is_caller(request.uid, crontab.user_name)):
        return rc_response(Errno.ESLURM_JOB_SCRIPT_MISSING)
    active_ids = {job.id for job, _ in scrontab.cron_jobs_of(context.cluster, request.uid)}
    disabled = ",".join(
        "{}-{}".format(*entry.lines) for job_id, entry in crontab.entries.items() if job_id not in active_ids
    )
    return MessageType.RESPONSE_CRONTAB, wire.CrontabResponse(restore_text(crontab.text), disabled or None)


def job_descriptions(request: wire.CrontabUpdateRequest) -> list[wire.JobDescription]:
    """Return the request's job descriptions, overwriting their uid and gid with the crontab owner's."""
    for desc in request.jobs.job_req_list:
        desc.user_id, desc.group_id = request.uid, request.gid
    return request.jobs.job_req_list[: MAX_ENTRIES + 1] if request.crontab else []


def update_crontab(request: wire.CrontabUpdateRequest, context: Context) -> RpcResponse | Action:
    """Handle REQUEST_UPDATE_CRONTAB."""
    if not context.config.scron_enable:
        return Rejected(Refusal.UNSPECIFIED)
    if request.uid != context.uid and not is_super_user(context.cluster, context.uid):
        return Rejected(Refusal.USER_ID_MISSING)
    text, entries, blobs = request.crontab or "", [], {}
    if len(text) > MAX_CHARACTERS or len(request.jobs.job_req_list) > MAX_ENTRIES:
        too_long = f"a crontab can have at most {MAX_ENTRIES} entries and {MAX_CHARACTERS} characters"
        return to_wire(
            ResponseForm.RETURN_CODE, CrontabSet(refusal=Rejected(Refusal.PATHNAME_TOO_LONG, too_long)), context
        )
    if directive := next(directive_lines(text), None):  # scrontab does not copy comments into a job's script.
        refusal, line = fault_tolerance.reject_for("a scrontab job"), line_number(directive)
        return to_wire(ResponseForm.RETURN_CODE, CrontabSet(refusal=refusal, lines=(line, line)), context)
    budget = RequestBudget(context.cluster)
    for record in job_descriptions(request):
        schedule = parse_cron_entry(record.crontab_entry)
        job = _build_cron_job(record, schedule, context, budget)
        if isinstance(job, Rejected):
            return to_wire(ResponseForm.RETURN_CODE, CrontabSet(refusal=job, lines=schedule.lines), context)
        entries.append((schedule, job.with_(blobs={})))
        blobs.update(job.blobs)
    name = context.user_name(request.uid)
    return to_job_manager(SetCrontab(context.uid, request.uid, text, tuple(entries), blobs, name, now_s=context.now_s))


def parse_cron_entry(entry: wire.CronEntry) -> CronSchedule:
    """Convert a wire crontab entry to its schedule."""
    bitmaps = entry.minute, entry.hour, entry.day_of_month, entry.month, entry.day_of_week
    minutes, hours, days, months, weekdays = (
        (-1 if entry.flags & wildcard else bits.mask if bits else 0) & (1 << 60) - 1
        for wildcard, bits in zip(CronFlag, bitmaps, strict=True)
    )
    either_day = not entry.flags & (CronFlag.WILD_DOM | CronFlag.WILD_DOW)
    lines = entry.line_start, entry.line_end
    return CronSchedule(minutes, hours, days, months, weekdays | weekdays >> 7 & 1, either_day, lines)


def _build_cron_job(
    record: wire.JobDescription, schedule: CronSchedule, context: Context, budget: RequestBudget
) -> SubmitJob | Rejected:
    """Build the submission of a scrontab entry's first run, or return a rejection.

    The job is charged to `budget`, which limits the scheduling work that the whole crontab may cause.
    """
    if record.array_inx or record.deadline:
        return Rejected(Refusal.NOT_SUPPORTED, "a scrontab job cannot be a job array or have a deadline")
    record.begin_time = next_cron_time_s(schedule, context.now_s)
    if not record.begin_time or len(record.crontab_entry.cronspec or "") > 1024:
        return Rejected(Refusal.INVALID_TIME_VALUE, "the crontab schedule never matches a valid date")
    record.environment = record.environment or ["SLURM_GET_USER_ENV=1"]
    job = submission.build_batch_submit(record, context)
    job = fault_tolerance.without_fault_tolerance(job, record, context, "a scrontab job")
    if isinstance(job, Rejected):
        return job
    job = job.with_(spec=job.spec.with_(cronspec=record.crontab_entry.cronspec or ""))
    refusal = budget.charge(job.spec, job.dependencies) or validation.validate_submission(context.cluster, job)
    # Limits cannot be checked yet, because the old crontab's jobs are removed first.
    return job if refusal is None or refusal.code is Refusal.ACCOUNTING_POLICY else refusal
