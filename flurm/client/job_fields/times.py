"""Job fields for times, time limits, requeueing and exit codes."""

import os
import re
import signal as signals
from collections.abc import Callable

from flurm.client import jobs
from flurm.client.formatting import format_duration, format_time
from flurm.client.job_fields.formatters import time_or_na
from flurm.client.job_fields.parsers import always, parse_duration_min, parse_int, parse_time_value, parse_yes_no
from flurm.client.job_fields.schema import (
    Column,
    FormatContext,
    JobField,
    Options,
    Update,
    UpdateRequest,
    new_line,
    same_line,
)
from flurm.client.options import flag, optional_arg, with_arg
from flurm.slurm.times import format_full_duration
from protocol.constants import INFINITE, NO_VAL, JobFlag
from protocol.messages.job_info import JobInfo
from protocol.messages.job_submit import JobDescription

_WARN_BATCH, _WARN_RESERVATION = 1, 0x100
_WARN_TIME_S = 60


def _apply_requeue(job: JobDescription, options: Options) -> None:
    """Apply `--requeue[=expedite]` to the job."""
    if "requeue" not in options:
        return
    job.requeue, value = 1, (options["requeue"] or "").lower()
    if value == "expedite":
        job.bitflags |= int(JobFlag.EXPEDITED_REQUEUE)
    elif value:
        raise ValueError(value)


def _apply_signal(job: JobDescription, options: Options) -> None:
    """Apply `--signal=[R][B]:SIGNAL@SECONDS` to the job."""
    if (value := options.get("signal")) is None:
        return
    match = re.fullmatch(r"(?:([RB]+):)?(\w+)(?:@(\d+))?", value.upper())
    signum = _signal_number(match[2]) if match else None
    if match is None or not signum or int(match[3] or 0) > 0xFFFF:
        raise ValueError(value)
    scope = match[1] or ""
    job.warn_flags = (_WARN_BATCH if "B" in scope else 0) | (_WARN_RESERVATION if "R" in scope else 0)
    job.warn_signal, job.warn_time = signum, int(match[3] or _WARN_TIME_S)


def _signal_number(name: str) -> int | None:
    """Return the number of a signal given as `10`, `USR1` or `SIGUSR1`, or None if it is unknown."""
    if name.isdecimal():
        return int(name)
    try:
        return int(signals.Signals[f"SIG{name.upper().removeprefix('SIG')}"])
    except KeyError:
        return None


def _update_time_limit(change: UpdateRequest, value: str) -> None:
    """Set the time limit (`10`), or adjust it (`+10`, `-10`)."""
    limit_minutes = parse_duration_min(value.lstrip("+-"), 0)
    if value[:1] in ("+", "-"):
        change.time_shift = -limit_minutes if value[0] == "-" else limit_minutes
    else:
        change.record.time_limit = limit_minutes  # type: ignore[attr-defined]


def _reset_accrue_time(change: UpdateRequest, value: str) -> None:
    """Set the ResetAccrueTime flag on a job update. Raises ValueError if a value is given."""
    if value:
        raise ValueError(value)
    change.record.bitflags |= int(JobFlag.RESET_ACCRUE_TIME)  # type: ignore[attr-defined]


def _format_exit_code(status: int) -> str:
    """Format a wait status as Slurm's `exit_code:signal`."""
    status &= 0xFFFF  # slurmctld reports NO_VAL for a relinquished allocation.
    if os.WIFSIGNALED(status):
        return f"0:{os.WTERMSIG(status)}"
    return f"{os.WEXITSTATUS(status)}:0" if os.WIFEXITED(status) else "0:0"


def _format_derived_exit_code(job: JobInfo, view: FormatContext) -> str | None:
    """Format the `DerivedExitCode=` item of `scontrol -d show job`, or return None without -d."""
    return f"DerivedExitCode={_format_exit_code(job.derived_ec)}" if view.details else None


def _format_squeue_limit(limit: int) -> str:
    """Format a time limit in minutes as squeue does: a duration, `UNLIMITED` or `NOT_SET`."""
    if limit in (INFINITE, NO_VAL):
        return "UNLIMITED" if limit == INFINITE else "NOT_SET"
    return format_duration(limit * 60)


def _format_scontrol_limit(limit: int) -> str:
    """Format a time limit in minutes for scontrol: a duration, `UNLIMITED` or `Partition_Limit`."""
    return "Partition_Limit" if limit == NO_VAL else _format_minutes(limit, "00:00:00")


def _format_minutes(limit: int, default: str) -> str:
    """Format minutes as `[days-]HH:MM:SS` or `UNLIMITED`, or return `default` if zero or unset."""
    if limit == INFINITE:
        return "UNLIMITED"
    return default if limit in (NO_VAL, 0) else format_full_duration(limit * 60)


def _run_time_s(job: JobInfo, view: FormatContext) -> int:
    """Return how long the job has run so far, excluding time spent suspended."""
    return jobs.seconds_used(job, view.now_s)


def _format_time_left(job: JobInfo, view: FormatContext) -> str:
    """Format the time until the job's limit, or `UNLIMITED` or `NOT_SET` if it has none."""
    remaining_s = jobs.seconds_left(job, view.now_s)
    return _format_squeue_limit(job.time_limit) if remaining_s is None else format_duration(remaining_s)


def _time_left_sort_key(job: JobInfo, view: FormatContext) -> float:
    """Return the seconds until the job's time limit, or infinity if it has none."""
    remaining_s = jobs.seconds_left(job, view.now_s)
    return float("inf") if remaining_s is None else remaining_s


def _end_time_formatter(unlimited_text: str, default: str) -> Callable[[JobInfo, FormatContext], str]:
    """Return a formatter for the end time that gives `unlimited_text` for a running job with no limit."""

    def format_end_time(job: JobInfo, view: FormatContext) -> str:
        """Format the job's end time, using the placeholder text if it is unlimited or unset."""
        is_unlimited = job.time_limit == INFINITE and job.end_time > view.now_s
        return unlimited_text if is_unlimited else format_time(job.end_time, default)

    return format_end_time


def _format_preempt_times(job: JobInfo, view: FormatContext) -> str | None:
    """Format PreemptEligibleTime and PreemptTime for scontrol, or return None if both are unset."""
    if not (job.preempt_time or job.preemptable_time):
        return None
    eligible, preempted = format_time(job.preemptable_time, "None"), format_time(job.preempt_time, "None")
    return f"PreemptEligibleTime={eligible} PreemptTime={preempted}"


def _start_time_sort_key(job: JobInfo, view: FormatContext) -> float | None:
    """Return the start time, which is never in the past for a pending job, or None if it is unknown."""
    return (max(job.start_time, view.now_s) if jobs.is_pending(job) else job.start_time) if job.start_time else None


def _format_pending_time(job: JobInfo, view: FormatContext) -> str:
    """Format the seconds from submission until the job started, or until now."""
    return str(int(min(job.start_time or view.now_s, view.now_s) - job.submit_time))


FIELDS = (
    JobField("requeue", option=optional_arg("requeue", env_var="SBATCH_REQUEUE"), apply=_apply_requeue,
        update=Update("Requ[eue]", parse_int), squeue=Column("REQUEUE"), show=new_line("Requeue")),
    JobField("requeue", option=flag("no_requeue", env_var="SBATCH_NO_REQUEUE"), parse=always(0)),
    JobField("restart_cnt", squeue=Column("RESTART_COUNT", names="restartcnt"), show=same_line("Restarts")),
    JobField("batch_flag", squeue=Column("BATCH_FLAG"), show=same_line("BatchFlag")),
    JobField("reboot", option=flag("reboot"), parse=always(1), update=Update("Reb[oot]", parse_yes_no),
        squeue=Column("REBOOT"), show=same_line("Reboot")),
    JobField("exit_code", squeue=Column("EXIT_CODE", names="exit_code"), show=same_line("ExitCode", _format_exit_code)),
    JobField("derived_ec", squeue=Column("DERIVED_EC"), show=new_line("", text=_format_derived_exit_code)),
    JobField(
        squeue=Column("TIME", "M", names="timeused", text=lambda job, view: format_duration(_run_time_s(job, view)),
            sort_key=_run_time_s, truncation="heading", reads=jobs.RUN_TIME_READS),
        show=new_line("RunTime", text=lambda job, view: format_full_duration(_run_time_s(job, view)))),
    JobField("time_limit", option=with_arg("time", "t", env_var="SBATCH_TIMELIMIT"),
        parse=lambda value, now_s: parse_duration_min(value, now_s) or INFINITE,
        update=Update("TimeL[imit]", apply=_update_time_limit, sign_separator=""),
        squeue=Column("TIME_LIMIT", "l", _format_squeue_limit, sort_key=True, truncation="heading"),
        show=same_line("TimeLimit", _format_scontrol_limit)),
    JobField(
        squeue=Column("TIME_LEFT", "L", text=_format_time_left, sort_key=_time_left_sort_key, truncation="heading",
            reads=f"time_limit {jobs.RUN_TIME_READS}")),
    JobField("time_min", option=with_arg("time_min"), parse=parse_duration_min,
        update=Update("TimeM[in]", parse_duration_min),
        squeue=Column("TIME_MIN", fmt=lambda minutes: format_duration(minutes * 60), names="mintime"),
        show=same_line("TimeMin", lambda minutes: _format_minutes(minutes, "N/A"))),
    JobField("submit_time", squeue=Column("SUBMIT_TIME", "V", time_or_na, sort_key=True),
        show=new_line("SubmitTime", format_time)),
    JobField(squeue=Column("PENDING_TIME", text=_format_pending_time, reads="start_time submit_time")),
    JobField("eligible_time", "begin_time", option=with_arg("begin", "b"), parse=parse_time_value,
        update=Update("St[artTime] El[igibleTime]", parse_time_value),
        squeue=Column("ELIGIBLE_TIME", fmt=time_or_na), show=same_line("EligibleTime", format_time)),
    JobField("accrue_time", update=Update("ResetA[ccrueTime]", apply=_reset_accrue_time),
        squeue=Column("ACCRUE_TIME", fmt=time_or_na), show=new_line("AccrueTime", format_time)),
    JobField("resize_time", squeue=Column("RESIZE_TIME", fmt=time_or_na),
        show=new_line("ResizeTime", lambda time_s: format_time(time_s) if time_s else None)),
    JobField("start_time", squeue=Column("START_TIME", "S", time_or_na, sort_key=_start_time_sort_key,
        reads="start_time job_state"),
        show=new_line("StartTime", format_time)),
    JobField("end_time", update=Update("En[dTime]", parse_time_value),
        squeue=Column("END_TIME", "e", text=_end_time_formatter("NONE", "N/A"), sort_key=True,
            reads="end_time time_limit"),
        show=same_line("EndTime", text=_end_time_formatter("Unknown", "Unknown"))),
    JobField("deadline", option=with_arg("deadline"), parse=parse_time_value,
        update=Update("Dea[dline]", parse_time_value), squeue=Column("DEADLINE", fmt=time_or_na),
        show=same_line("Deadline", time_or_na)),
    JobField("preempt_time", squeue=Column("PREEMPT_TIME", fmt=time_or_na)),
    JobField("preemptable_time", show=new_line("", text=_format_preempt_times)),
    JobField("suspend_time", show=new_line("SuspendTime", lambda time_s: format_time(time_s, "None"))),
    JobField("pre_sus_time", show=same_line("SecsPreSuspend")),
    JobField("last_sched_eval", squeue=Column("LAST_SCHED_EVAL", fmt=time_or_na),
        show=same_line("LastSchedEval", format_time)),
    JobField("bitflags",
        show=same_line("Scheduler", lambda flags: "Backfill" if flags & JobFlag.BACKFILL_SCHED else "Main")),
    JobField(desc_field="warn_signal", option=with_arg("signal", env_var="SBATCH_SIGNAL"), apply=_apply_signal),
)  # fmt: skip
