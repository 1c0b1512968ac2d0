"""The columns that sacct can show for jobs and steps."""

import time
from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec.structs import replace

from flurm.client import formatting, jobs
from flurm.client.accounting.connection import AccountingClient
from flurm.client.accounting.table import Column
from flurm.client.accounting.units import AUTO_UNIT, format_size
from flurm.client.accounting.usage_columns import CPU_FREQ_COLUMNS, USAGE_COLUMNS, disk_columns
from flurm.core.records.bits import bit_indexes
from flurm.core.records.registry import CPU, ENERGY, MEMORY, NODE
from flurm.slurm import state_names
from flurm.slurm.array_tasks import format_task_expression
from flurm.slurm.times import format_full_duration
from flurm.slurm.tres import parse_amounts
from protocol import credential
from protocol.constants import (
    BATCH_STEP,
    EXTERN_STEP,
    INFINITE,
    INTERACTIVE_STEP,
    JOB_STATE_END,
    NO_VAL,
    JobStateFlag,
    TaskDistribution,
)
from protocol.dbd_constants import DbJobFlag
from protocol.job_ids import format_het_suffix
from protocol.messages.dbd_jobs import DbJob, DbStep

SPECIAL_STEP_NAMES = {BATCH_STEP: "batch", EXTERN_STEP: "extern", INTERACTIVE_STEP: "interactive"}
LONG_FORMAT = (
    "jobid,jobidraw,jobname,partition,maxvmsize,maxvmsizenode,maxvmsizetask,avevmsize,maxrss,maxrssnode,maxrsstask,"
    "averss,maxpages,maxpagesnode,maxpagestask,avepages,mincpu,mincpunode,mincputask,avecpu,ntasks,alloccpus,elapsed,"
    "state,exitcode,avecpufreq,reqcpufreqmin,reqcpufreqmax,reqcpufreqgov,reqmem,consumedenergy,maxdiskread,"
    "maxdiskreadnode,maxdiskreadtask,avediskread,maxdiskwrite,maxdiskwritenode,maxdiskwritetask,avediskwrite,reqtres,"
    "alloctres,tresusageinave,tresusageinmax,tresusageinmaxnode,tresusageinmaxtask,tresusageinmin,tresusageinminnode,"
    "tresusageinmintask,tresusageintot,tresusageoutmax,tresusageoutmaxnode,tresusageoutmaxtask,tresusageoutave,"
    "tresusageouttot"
)
"""The format of `--long`."""
JOB_FLAG_NAMES = {
    DbJobFlag.SUBMIT: "SchedSubmit", DbJobFlag.SCHED: "SchedMain", DbJobFlag.BACKFILL: "SchedBackfill",
    DbJobFlag.START_R: "StartRecieved",  # Slurm's misspelling, which scripts match
}  # fmt: skip

_RECORDED_STATE_FLAGS = JobStateFlag.REQUEUE, JobStateFlag.RESIZING, JobStateFlag.REVOKED
"""The state flags with which a run can end."""


class SacctRow(NamedTuple):
    """One row of sacct's output: a job, or one of its steps."""

    job: DbJob
    step: DbStep | None
    client: AccountingClient
    unit: str = AUTO_UNIT

    @property
    def record(self) -> DbJob | DbStep:
        """The step if this is a step's row, otherwise the job."""
        return self.step or self.job

    def allocated(self, tres_id: int) -> int:
        """Return the allocated amount of a TRES, or the requested amount if nothing was allocated."""
        return parse_amounts(self.record.tres_alloc_str or self.job.tres_req_str).get(tres_id, 0)

    def requested(self, tres_id: int) -> int:
        """Return the amount of a TRES that the job requested or, for a step, that it was allocated."""
        return self.allocated(tres_id) if self.step else parse_amounts(self.job.tres_req_str).get(tres_id, 0)

    def cpu_us(self, kind: str = "tot") -> int:
        """Return the step's `tot`, `user` or `sys` CPU time in microseconds, or the sum over a job's steps."""
        steps = [self.step] if self.step else self.job.steps
        return sum(getattr(step, f"{kind}_cpu_sec") * 10**6 + getattr(step, f"{kind}_cpu_usec") for step in steps)

    def format_size(self, value: int, unit: str = "") -> str:
        """Format a size given in `unit` in the display unit that the user selected."""
        return format_size(value, unit, self.unit)

    def format_tres(self, tres_str: str | None) -> str:
        """Format a numeric TRES string with names and units, such as `cpu=2,mem=1G`."""
        return self.client.format_tres(tres_str, lambda mib: self.format_size(mib, "M"))

    @property
    def tres_names(self) -> dict[int, str]:
        """TRES names by id."""
        return self.client.tres

    def with_step_suffix(self, job_id: object) -> str:
        """Return the job id followed by this row's step, if any, such as `7` or `7.batch`."""
        if not self.step:
            return str(job_id)
        step_id = self.step.step_id
        step_name = SPECIAL_STEP_NAMES.get(step_id.step_id, step_id.step_id)
        return f"{job_id}.{step_name}{format_het_suffix(step_id.step_het_comp)}"


def format_job_id(job: DbJob) -> str:
    """Format a job id as sacct shows it: `7`, `7_3`, `7_[4-9]` or `7+1`."""
    if job.array_task_str:
        throttle = f"%{job.array_max_tasks}" if job.array_max_tasks else ""
        return f"{job.array_job_id}_[{format_task_expression(job.array_task_str)}{throttle}]"
    if job.array_task_id != NO_VAL:
        return f"{job.array_job_id}_{job.array_task_id}"
    return f"{job.het_job_id}+{job.het_job_offset}" if job.het_job_id else str(job.jobid)


def expand_array_tasks(job: DbJob) -> list[DbJob]:
    """Return one record per array task that a combined record stands for, or else the job itself."""
    task_ids = bit_indexes(int(job.array_task_str or "0", 16))
    return [replace(job, array_task_id=task_id, array_task_str=None) for task_id in task_ids] or [job]


def parse_job_state(name: str) -> int:
    """Return the code of a job state. Raises ValueError if it is unknown or not recorded in accounting."""
    if (state := state_names.parse_job_state(name)) is None:
        raise ValueError(f"Unrecognized job state value: {name}")
    if state >= JOB_STATE_END and state not in _RECORDED_STATE_FLAGS:
        raise ValueError(f"job state {name} is not recorded in accounting; use squeue to list jobs in this state")
    return int(state)


def _format_state(row: SacctRow) -> str:
    """Format the state of a job or step, as `CANCELLED by UID` if the canceller is known."""
    name = state_names.format_job_state(row.record.state)
    return f"{name} by {row.record.requid}" if name == "CANCELLED" and row.record.requid != INFINITE else name


def _format_exit_code(status: int) -> str:
    """Format a wait status as `exit_code:signal`, or `0:0` if it is unset."""
    signal = status & 0x7F
    return "0:0" if status >= NO_VAL else f"0:{signal}" if signal else f"{status >> 8 & 0xFF}:0"


def _format_cpu_time(microseconds: int) -> str:
    """Format CPU time as `MM:SS.mmm`, or as `[days-]HH:MM:SS` for whole seconds or from one hour up."""
    seconds, milliseconds = divmod(microseconds // 1000, 1000)
    return (
        format_full_duration(seconds)
        if seconds >= 3600 or not milliseconds
        else f"{format_full_duration(seconds)[3:]}.{milliseconds:03}"
    )


def _format_time_limit(minutes: int, formatter: Callable[[int], object]) -> object:
    """Return `UNLIMITED` or `Partition_Limit` for those special limits, or else `formatter(minutes)`."""
    return {INFINITE: "UNLIMITED", NO_VAL: "Partition_Limit", 0: ""}.get(minutes) or formatter(minutes)


def _job_column(title: str, width: int, field: str, formatter: Callable[[Any], object] = lambda value: value) -> Column:
    """Return a column that shows a job field and is empty on step rows."""
    return Column(title, width, lambda row: None if row.step else formatter(getattr(row.job, field)))


def _wait_time_column(title: str, formatter: Callable[[int], object], *, times_cpus: bool = False) -> Column:
    """Return a sacct column for the time from a job's eligibility to its start.

    The time is 0 until the job is eligible. `times_cpus` multiplies it by the requested CPUs.
    """

    def wait_time(row: SacctRow) -> object:
        """Format how long the job waited after becoming eligible, or return None on a step's row."""
        job = row.job
        until_s = job.start if 0 < job.start < NO_VAL else job.end or int(time.time())
        seconds = max(0, until_s - job.eligible) if 0 < job.eligible < NO_VAL else 0
        return None if row.step else formatter(seconds * (job.req_cpus if times_cpus else 1))

    return Column(title, 10, wait_time)


def _format_task_distribution(step: DbStep) -> str:
    """Format a step's task distribution, such as `Block`, or `BCyclic` for block:cyclic."""
    try:
        *outer, last = TaskDistribution(step.task_dist & 0xFFFF).name.split("_")
    except ValueError:
        return "Unknown"
    return "".join(level[0] for level in outer) + last.title().replace("Cfull", "CFull")


def _consumed_energy(row: SacctRow) -> int:
    """Return the energy TRES of the job or step in joules, or 0 if it was not measured."""
    return max(0, parse_amounts(row.record.tres_alloc_str).get(ENERGY, 0))


def _format_job_flags(flags: int) -> str:
    """Format sacct's Flags column, which shows how a job was scheduled, such as `SchedBackfill`."""
    return (
        "SchedNotSet"
        if flags & DbJobFlag.NOTSET
        else ",".join(name for bit, name in JOB_FLAG_NAMES.items() if flags & bit)
    )


def _format_as_mib(size_bytes: int) -> str:
    return f"{size_bytes / 2**20:.2f}M" if size_bytes else "0"


_COLUMNS = (
    Column("JobID", -12, lambda row: row.with_step_suffix(format_job_id(row.job))),
    Column("JobIDRaw", -12, lambda row: row.with_step_suffix(row.job.jobid)),
    Column("JobName", 10, lambda row: row.step.stepname if row.step else row.job.jobname),
    Column("Account", 10, lambda row: row.job.account),
    Column("Cluster", 10, lambda row: row.job.cluster),
    Column("State", 10, _format_state),
    Column(
        "ExitCode",
        8,
        lambda row: "" if row.step and row.record.exitcode == NO_VAL else _format_exit_code(row.record.exitcode),
    ),
    Column("Submit", 19, lambda row: formatting.format_time(row.step.start if row.step else row.job.submit)),
    Column("Eligible", 19, lambda row: formatting.format_time(row.step.start if row.step else row.job.eligible)),
    Column("Start", 19, lambda row: "None" if row.record.start == NO_VAL else formatting.format_time(row.record.start)),
    Column("End", 19, lambda row: formatting.format_time(row.record.end)),
    Column("Elapsed", 10, lambda row: format_full_duration(row.record.elapsed)),
    Column("ElapsedRaw", 10, lambda row: row.record.elapsed),
    Column("Suspended", 10, lambda row: format_full_duration(row.record.suspended)),
    Column("NodeList", 15, lambda row: row.record.nodes),
    Column("AllocCPUS", 10, lambda row: row.allocated(CPU)),
    Column("NCPUS", 10, lambda row: row.allocated(CPU)),
    Column("NNodes", 8, lambda row: row.step.nnodes if row.step else row.allocated(NODE)),
    Column("AllocNodes", 10, lambda row: row.step.nnodes if row.step else row.job.alloc_nodes),
    Column("NTasks", 8, lambda row: row.step and row.step.ntasks),
    Column("ReqCPUS", 8, lambda row: row.requested(CPU)),
    Column("ReqMem", 10, lambda row: None if row.step else row.format_size(row.requested(MEMORY), "M")),
    Column("AllocTRES", 10, lambda row: row.format_tres(row.record.tres_alloc_str)),
    Column("ReqTRES", 10, lambda row: None if row.step else row.format_tres(row.job.tres_req_str)),
    Column("CPUTime", 10, lambda row: format_full_duration(row.record.elapsed * row.allocated(CPU))),
    Column("CPUTimeRAW", 10, lambda row: row.record.elapsed * row.allocated(CPU)),
    Column("TotalCPU", 10, lambda row: _format_cpu_time(row.cpu_us())),
    Column("UserCPU", 10, lambda row: _format_cpu_time(row.cpu_us("user"))),
    Column("SystemCPU", 10, lambda row: _format_cpu_time(row.cpu_us("sys"))),
    Column("QOS", 10, lambda row: None if row.step else row.client.qos.get(row.job.qosid)),
    Column("User", 9, lambda row: None if row.step else row.job.user or formatting.user_name(row.job.uid)),
    Column("SubmitLine", 20, lambda row: row.record.submit_line),
    _job_column("UID", 6, "uid"),
    _job_column("Group", 9, "gid", formatting.group_name),
    _job_column("GID", 6, "gid"),
    _job_column("Partition", 10, "partition"),
    _job_column("Priority", 10, "priority"),
    _job_column(
        "Timelimit",
        10,
        "timelimit",
        lambda limit: _format_time_limit(limit, lambda minutes: format_full_duration(60 * minutes)),
    ),
    _job_column("TimelimitRaw", 10, "timelimit", lambda limit: _format_time_limit(limit, str)),
    _job_column("DerivedExitCode", 15, "derived_ec", _format_exit_code),
    _job_column("Comment", 14, "derived_es"),
    _job_column("AdminComment", 15, "admin_comment"),
    _job_column("Constraints", 19, "constraints"),
    _job_column("Reservation", 20, "resv_name"),
    _job_column("WCKey", 10, "wckey"),
    _job_column("WorkDir", 20, "work_dir"),
    *USAGE_COLUMNS,
    *disk_columns(_format_as_mib),
    Column("ConsumedEnergy", 14, lambda row: row.format_size(_consumed_energy(row))),
    Column("ConsumedEnergyRaw", 17, _consumed_energy),
    *CPU_FREQ_COLUMNS,
    Column("ReqNodes", 8, lambda row: row.step.nnodes if row.step else row.requested(NODE)),
    Column("Layout", 9, lambda row: row.step and _format_task_distribution(row.step)),
    Column("AssocID", 7, lambda row: row.job.associd),
    Column("DBIndex", -10, lambda row: row.job.db_index),
    Column("Container", 19, lambda row: row.record.container),
    _wait_time_column("Reserved", format_full_duration),
    _wait_time_column("ResvCPU", format_full_duration, times_cpus=True),
    _wait_time_column("ResvCPURAW", str, times_cpus=True),
    _job_column("ReservationId", 8, "resvid", lambda number: number if 0 < number < NO_VAL else None),
    _job_column("Reason", 22, "state_reason_prev", jobs.reason_name),
    _job_column("Flags", 19, "flags", _format_job_flags),
    _job_column("BlockID", 16, "blockid"),
    _job_column("McsLabel", 12, "mcs_label"),
    _job_column("QOSRAW", 6, "qosid"),
    _job_column("SystemComment", 15, "system_comment"),
    _job_column("WCKeyID", 10, "wckeyid"),
)
COLUMNS = sorted(_COLUMNS, key=lambda column: column.title.lower())
"""The columns in the order of `--format=ALL`, which also resolves abbreviated names."""
NEWER_COLUMNS = (
    _wait_time_column("Planned", format_full_duration),
    _wait_time_column("PlannedCPU", format_full_duration, times_cpus=True),
    _wait_time_column("PlannedCPURAW", str, times_cpus=True)._replace(width=13),
    Column("StdErr", 20, lambda row: row.record.std_err),
    Column("StdIn", 20, lambda row: row.record.std_in),
    Column("StdOut", 20, lambda row: row.record.std_out),
    _job_column("Extra", 14, "extra"),
    _job_column("Licenses", 10, "licenses"),
    _job_column("ReqReservation", 20, "resv_req"),
    _job_column("Restarts", 8, "restart_cnt"),
    _job_column("Exclusive", 14, "exclusive"),
    _job_column("OverSubscribe", 14, "oversubscribe"),
    _job_column("FailedNode", 8, "failed_node"),
    _job_column("QOSREQ", 10, "qos_req"),
    _job_column("SegmentSize", 11, "segment_size", lambda size: size or None),
    Column("SLUID", 14, lambda row: credential.format_sluid(row.job.db_index) if row.job.sluid else None),
    Column("OriginalSLUID", 14, lambda row: credential.format_sluid(row.job.sluid) if row.job.sluid else None),
)
"""Columns added after 22.05. `ALL` omits them, because scripts rely on its column positions."""
