"""How the job goes: its restarts, its ends and its times."""

from __future__ import annotations

import os
import re
import signal as signals
from collections.abc import Callable

from flurm.bridge.times import full_span
from flurm.client import jobs
from flurm.client.job_fields.reading import always, minutes, moment, whole_number, yes
from flurm.client.job_fields.row import Change, Column, JobField, Options, Update, View, also, line
from flurm.client.job_fields.writing import when
from flurm.client.options import flag, takes
from flurm.client.texts import moment as moment_text
from flurm.client.texts import span
from protocol.constants import INFINITE, NO_VAL, JobFlag
from protocol.messages import JobDescription, JobInfo

__all__ = ["FIELDS"]

_WARN_BATCH, _WARN_RESERVATION = 1, 0x100
_WARN_TIME_S = 60


def _put_signal(job: JobDescription, options: Options) -> None:
    """`[R][B]:SIGNAL@SECONDS`."""
    if (given := options.get("signal")) is None:
        return
    match = re.fullmatch(r"(?:([RB]+):)?(\w+)(?:@(\d+))?", given.upper())
    number = _signal_number(match[2]) if match else None
    if match is None or not number or int(match[3] or 0) > 0xFFFF:
        raise ValueError(given)
    scope = match[1] or ""
    job.warn_flags = (_WARN_BATCH if "B" in scope else 0) | (_WARN_RESERVATION if "R" in scope else 0)
    job.warn_signal, job.warn_time = number, int(match[3] or _WARN_TIME_S)


def _signal_number(word: str) -> int | None:
    if word.isdecimal():
        return int(word)
    try:
        return int(signals.Signals[f"SIG{word.upper().removeprefix('SIG')}"])
    except KeyError:
        return None


def _change_limit(change: Change, value: str) -> None:
    """`10` sets the limit, `+10` and `-10` move it."""
    found = minutes(value.lstrip("+-"), 0)
    if value[:1] in ("+", "-"):
        change.time_shift = -found if value[0] == "-" else found
    else:
        change.record.time_limit = found  # type: ignore[attr-defined]


def _reset_age(change: Change, value: str) -> None:
    if value:
        raise ValueError(value)
    change.record.bitflags |= int(JobFlag.RESET_ACCRUE_TIME)  # type: ignore[attr-defined]


def _exit_text(status: int) -> str:
    status &= 0xFFFF  # slurmctld has NO_VAL for an allocation that was given up
    if os.WIFSIGNALED(status):
        return f"0:{os.WTERMSIG(status)}"
    return f"{os.WEXITSTATUS(status)}:0" if os.WIFEXITED(status) else "0:0"


def _derived_exit(job: JobInfo, view: View) -> str | None:
    return f"DerivedExitCode={_exit_text(job.derived_ec)}" if view.details else None


def _limit(limit: int) -> str:
    if limit in (INFINITE, NO_VAL):
        return "UNLIMITED" if limit == INFINITE else "NOT_SET"
    return span(limit * 60)


def _shown_limit(limit: int) -> str:
    return "Partition_Limit" if limit == NO_VAL else _shown_minutes(limit, "00:00:00")


def _shown_minutes(limit: int, absent: str) -> str:
    if limit == INFINITE:
        return "UNLIMITED"
    return absent if limit in (NO_VAL, 0) else full_span(limit * 60)


def _used(job: JobInfo, view: View) -> int:
    return jobs.seconds_used(job, view.now_s)


def _left(job: JobInfo, view: View) -> str:
    left = jobs.seconds_left(job, view.now_s)
    return _limit(job.time_limit) if left is None else span(left)


def _left_or_most(job: JobInfo, view: View) -> float:
    left = jobs.seconds_left(job, view.now_s)
    return float("inf") if left is None else left


def _end(endless: str, absent: str) -> Callable[[JobInfo, View], str]:
    """When the job ends or ended; one without a limit that runs has no end."""

    def text(job: JobInfo, view: View) -> str:
        runs_on = job.time_limit == INFINITE and job.end_time > view.now_s
        return endless if runs_on else moment_text(job.end_time, absent)

    return text


def _preemption(job: JobInfo, view: View) -> str | None:
    if not (job.preempt_time or job.preemptable_time):
        return None
    eligible, done = moment_text(job.preemptable_time, "None"), moment_text(job.preempt_time, "None")
    return f"PreemptEligibleTime={eligible} PreemptTime={done}"


def _by_start(job: JobInfo, view: View) -> float | None:
    """A job that waits starts now at the earliest."""
    return (max(job.start_time, view.now_s) if jobs.is_pending(job) else job.start_time) if job.start_time else None


def _pending(job: JobInfo, view: View) -> str:
    """Until it started, or until now."""
    return str(int(min(job.start_time or view.now_s, view.now_s) - job.submit_time))


FIELDS = (
    JobField("requeue", option=flag("requeue", variable="SBATCH_REQUEUE"), read=always(1),
        update=Update("Requ[eue]", whole_number),
        squeue=Column("REQUEUE"), show=line("Requeue")),
    JobField("requeue", option=flag("no_requeue", variable="SBATCH_NO_REQUEUE"), read=always(0)),
    JobField("restart_cnt", squeue=Column("RESTART_COUNT", words="restartcnt"), show=also("Restarts")),
    JobField("batch_flag", squeue=Column("BATCH_FLAG"), show=also("BatchFlag")),
    JobField("reboot", option=flag("reboot"), read=always(1), update=Update("Reb[oot]", yes),
        squeue=Column("REBOOT"), show=also("Reboot")),
    JobField("exit_code", squeue=Column("EXIT_CODE", words="exit_code"),
        show=also("ExitCode", _exit_text)),
    JobField("derived_ec", squeue=Column("DERIVED_EC"),
        show=line("", text=_derived_exit)),
    JobField(squeue=Column("TIME", "M", words="timeused", text=lambda job, view: span(_used(job, view)),
            order=_used, cut="heading"),
        show=line("RunTime", text=lambda job, view: full_span(_used(job, view)))),
    JobField("time_limit", option=takes("time", "t", variable="SBATCH_TIMELIMIT"),
        read=lambda given, now_s: minutes(given, now_s) or INFINITE,
        update=Update("TimeL[imit]", put=_change_limit, signed=""),
        squeue=Column("TIME_LIMIT", "l", _limit, order=True, cut="heading"),
        show=also("TimeLimit", _shown_limit)),
    JobField(squeue=Column("TIME_LEFT", "L", text=_left, order=_left_or_most, cut="heading")),
    JobField("time_min", option=takes("time_min"), read=minutes,
        update=Update("TimeM[in]", minutes),
        squeue=Column("TIME_MIN", write=lambda least: span(least * 60), words="mintime"),
        show=also("TimeMin", lambda least: _shown_minutes(least, "N/A"))),
    JobField("submit_time", squeue=Column("SUBMIT_TIME", "V", when, order=True),
        show=line("SubmitTime", moment_text)),
    JobField(squeue=Column("PENDING_TIME", text=_pending)),
    JobField("eligible_time", "begin_time", option=takes("begin", "b"), read=moment,
        update=Update("St[artTime] El[igibleTime]", moment),
        squeue=Column("ELIGIBLE_TIME", write=when), show=also("EligibleTime", moment_text)),
    JobField("accrue_time", update=Update("ResetA[ccrueTime]", put=_reset_age),
        squeue=Column("ACCRUE_TIME", write=when),
        show=line("AccrueTime", moment_text)),
    JobField("resize_time", squeue=Column("RESIZE_TIME", write=when),
        show=line("ResizeTime", lambda time_s: moment_text(time_s) if time_s else None)),
    JobField("start_time",
        squeue=Column("START_TIME", "S", when, order=_by_start),
        show=line("StartTime", moment_text)),
    JobField("end_time", update=Update("En[dTime]", moment),
        squeue=Column("END_TIME", "e", text=_end("NONE", "N/A"), order=True),
        show=also("EndTime", text=_end("Unknown", "Unknown"))),
    JobField("deadline", option=takes("deadline"), read=moment, update=Update("Dea[dline]", moment),
        squeue=Column("DEADLINE", write=when), show=also("Deadline", when)),
    JobField("preempt_time", squeue=Column("PREEMPT_TIME", write=when)),
    JobField("preemptable_time", show=line("", text=_preemption)),
    JobField("suspend_time", show=line("SuspendTime", lambda time_s: moment_text(time_s, "None"))),
    JobField("pre_sus_time", show=also("SecsPreSuspend")),
    JobField("last_sched_eval", squeue=Column("LAST_SCHED_EVAL", write=when),
        show=also("LastSchedEval", moment_text)),
    JobField("bitflags",
        show=also("Scheduler", lambda flags: "Backfill" if flags & JobFlag.BACKFILL_SCHED else "Main")),
    JobField(asked="warn_signal", option=takes("signal", variable="SBATCH_SIGNAL"), put=_put_signal),
)  # fmt: skip
