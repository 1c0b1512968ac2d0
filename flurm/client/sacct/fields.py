"""What sacct can tell of a job, and of each of its steps."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec.structs import replace

from flurm.accounting.tres import amounts
from flurm.bridge import states
from flurm.bridge.task_lists import as_written
from flurm.bridge.times import full_span
from flurm.client import jobs, texts
from flurm.client.accounting.amounts import FITTING, amount
from flurm.client.accounting.asking import Accounts
from flurm.client.accounting.measured import MEASURED, SPEEDS, disks
from flurm.client.accounting.table import Column
from flurm.core.records.bits import bits_of
from flurm.core.records.registry import CPU, ENERGY, MEMORY, NODE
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
from protocol.credential import sluid_text
from protocol.dbd_constants import DbJobFlag
from protocol.job_ids import part_text
from protocol.messages import DbJob, DbStep

__all__ = ["COLUMNS", "FLAGS", "LONG", "NEWER", "Line", "job_name", "state_named", "tasks_of"]

STEPS = {BATCH_STEP: "batch", EXTERN_STEP: "extern", INTERACTIVE_STEP: "interactive"}
LONG = (
    "jobid,jobidraw,jobname,partition,maxvmsize,maxvmsizenode,maxvmsizetask,avevmsize,maxrss,maxrssnode,maxrsstask,"
    "averss,maxpages,maxpagesnode,maxpagestask,avepages,mincpu,mincpunode,mincputask,avecpu,ntasks,alloccpus,elapsed,"
    "state,exitcode,avecpufreq,reqcpufreqmin,reqcpufreqmax,reqcpufreqgov,reqmem,consumedenergy,maxdiskread,"
    "maxdiskreadnode,maxdiskreadtask,avediskread,maxdiskwrite,maxdiskwritenode,maxdiskwritetask,avediskwrite,reqtres,"
    "alloctres,tresusageinave,tresusageinmax,tresusageinmaxnode,tresusageinmaxtask,tresusageinmin,tresusageinminnode,"
    "tresusageinmintask,tresusageintot,tresusageoutmax,tresusageoutmaxnode,tresusageoutmaxtask,tresusageoutave,"
    "tresusageouttot"
)
"""The format of `--long`."""
FLAGS = {
    DbJobFlag.SUBMIT: "SchedSubmit", DbJobFlag.SCHED: "SchedMain", DbJobFlag.BACKFILL: "SchedBackfill",
    DbJobFlag.START_R: "StartRecieved",  # Slurm's spelling, which programs look for
}  # fmt: skip

_KEPT_FLAGS = JobStateFlag.REQUEUE, JobStateFlag.RESIZING, JobStateFlag.REVOKED
"""Those with which a run can end."""


class Line(NamedTuple):
    """Of a job, or of one of its steps."""

    job: DbJob
    step: DbStep | None
    accounts: Accounts
    unit: str = FITTING

    @property
    def it(self) -> DbJob | DbStep:
        """Which of the two."""
        return self.step or self.job

    def has(self, kind: int) -> int:
        """So much of a TRES, or else has asked for."""
        return amounts(self.it.tres_alloc_str or self.job.tres_req_str).get(kind, 0)

    def wants(self, kind: int) -> int:
        """So much of a TRES."""
        return self.has(kind) if self.step else amounts(self.job.tres_req_str).get(kind, 0)

    def cpu_us(self, kind: str = "tot") -> int:
        """A job's is that of its steps."""
        steps = [self.step] if self.step else self.job.steps
        return sum(getattr(each, f"{kind}_cpu_sec") * 10**6 + getattr(each, f"{kind}_cpu_usec") for each in steps)

    def size(self, value: int, unit: str = "") -> str:
        """In the unit that was asked for."""
        return amount(value, unit, self.unit)

    def tres(self, written: str | None) -> str:
        """`cpu=2,mem=1G`."""
        return self.accounts.tres_text(written, lambda mib: self.size(mib, "M"))

    @property
    def tres_names(self) -> dict[int, str]:
        """By id."""
        return self.accounts.tres

    def with_step(self, name: object) -> str:
        """`7`, or `7.batch`."""
        if not self.step:
            return str(name)
        which = self.step.step_id
        return f"{name}.{STEPS.get(which.step_id, which.step_id)}{part_text(which.step_het_comp)}"


def job_name(job: DbJob) -> str:
    """`7`, `7_3`, `7_[4-9]` or `7+1`."""
    if job.array_task_str:
        throttle = f"%{job.array_max_tasks}" if job.array_max_tasks else ""
        return f"{job.array_job_id}_[{as_written(job.array_task_str)}{throttle}]"
    if job.array_task_id != NO_VAL:
        return f"{job.array_job_id}_{job.array_task_id}"
    return f"{job.het_job_id}+{job.het_job_offset}" if job.het_job_id else str(job.jobid)


def tasks_of(job: DbJob) -> list[DbJob]:
    """One for each of the tasks that wait as one, or were cancelled so; else the job itself."""
    waiting = bits_of(int(job.array_task_str or "0", 16))
    return [replace(job, array_task_id=each, array_task_str=None) for each in waiting] or [job]


def state_named(word: str) -> int:
    """Raises ValueError."""
    if (state := states.job_state_named(word)) is None:
        raise ValueError(f"Unrecognized job state value: {word}")
    if state >= JOB_STATE_END and state not in _KEPT_FLAGS:
        raise ValueError(f"job state {word} is not recorded in accounting; use squeue to list jobs in this state")
    return int(state)


def _state(line: Line) -> str:
    name = states.job_state(line.it.state)
    return f"{name} by {line.it.requid}" if name == "CANCELLED" and line.it.requid != INFINITE else name


def _exit(status: int) -> str:
    signal = status & 0x7F
    return "0:0" if status >= NO_VAL else f"0:{signal}" if signal else f"{status >> 8 & 0xFF}:0"


def _cpu(microseconds: int) -> str:
    seconds, milliseconds = divmod(microseconds // 1000, 1000)
    return full_span(seconds) if seconds >= 3600 or not milliseconds else f"{full_span(seconds)[3:]}.{milliseconds:03}"


def _limit(minutes: int, written: Callable[[int], object]) -> object:
    return {INFINITE: "UNLIMITED", NO_VAL: "Partition_Limit", 0: ""}.get(minutes) or written(minutes)


def _of_job(title: str, width: int, field: str, written: Callable[[Any], object] = lambda value: value) -> Column:
    return Column(title, width, lambda line: None if line.step else written(getattr(line.job, field)))


def _waited(title: str, written: Callable[[int], object], *, for_each_cpu: bool = False) -> Column:
    """From when a job was eligible to its start; nothing yet of one that is to be eligible later."""

    def value(line: Line) -> object:
        job = line.job
        until_s = job.start if 0 < job.start < NO_VAL else job.end or int(time.time())
        seconds = max(0, until_s - job.eligible) if 0 < job.eligible < NO_VAL else 0
        return None if line.step else written(seconds * (job.req_cpus if for_each_cpu else 1))

    return Column(title, 10, value)


def _layout(step: DbStep) -> str:
    """`Block`, and `BCyclic` for block:cyclic."""
    try:
        *outer, last = TaskDistribution(step.task_dist & 0xFFFF).name.split("_")
    except ValueError:
        return "Unknown"
    return "".join(each[0] for each in outer) + last.title().replace("Cfull", "CFull")


def _energy(line: Line) -> int:
    return max(0, amounts(line.it.tres_alloc_str).get(ENERGY, 0))


def _flags(flags: int) -> str:
    return "SchedNotSet" if flags & DbJobFlag.NOTSET else ",".join(name for its, name in FLAGS.items() if flags & its)


def _mib(size: int) -> str:
    return f"{size / 2**20:.2f}M" if size else "0"


_COLUMNS = (
    Column("JobID", -12, lambda line: line.with_step(job_name(line.job))),
    Column("JobIDRaw", -12, lambda line: line.with_step(line.job.jobid)),
    Column("JobName", 10, lambda line: line.step.stepname if line.step else line.job.jobname),
    Column("Account", 10, lambda line: line.job.account),
    Column("Cluster", 10, lambda line: line.job.cluster),
    Column("State", 10, _state),
    Column("ExitCode", 8, lambda line: "" if line.step and line.it.exitcode == NO_VAL else _exit(line.it.exitcode)),
    Column("Submit", 19, lambda line: texts.moment(line.step.start if line.step else line.job.submit)),
    Column("Eligible", 19, lambda line: texts.moment(line.step.start if line.step else line.job.eligible)),
    Column("Start", 19, lambda line: "None" if line.it.start == NO_VAL else texts.moment(line.it.start)),
    Column("End", 19, lambda line: texts.moment(line.it.end)),
    Column("Elapsed", 10, lambda line: full_span(line.it.elapsed)),
    Column("ElapsedRaw", 10, lambda line: line.it.elapsed),
    Column("Suspended", 10, lambda line: full_span(line.it.suspended)),
    Column("NodeList", 15, lambda line: line.it.nodes),
    Column("AllocCPUS", 10, lambda line: line.has(CPU)),
    Column("NCPUS", 10, lambda line: line.has(CPU)),
    Column("NNodes", 8, lambda line: line.step.nnodes if line.step else line.has(NODE)),
    Column("AllocNodes", 10, lambda line: line.step.nnodes if line.step else line.job.alloc_nodes),
    Column("NTasks", 8, lambda line: line.step and line.step.ntasks),
    Column("ReqCPUS", 8, lambda line: line.wants(CPU)),
    Column("ReqMem", 10, lambda line: None if line.step else line.size(line.wants(MEMORY), "M")),
    Column("AllocTRES", 10, lambda line: line.tres(line.it.tres_alloc_str)),
    Column("ReqTRES", 10, lambda line: None if line.step else line.tres(line.job.tres_req_str)),
    Column("CPUTime", 10, lambda line: full_span(line.it.elapsed * line.has(CPU))),
    Column("CPUTimeRAW", 10, lambda line: line.it.elapsed * line.has(CPU)),
    Column("TotalCPU", 10, lambda line: _cpu(line.cpu_us())),
    Column("UserCPU", 10, lambda line: _cpu(line.cpu_us("user"))),
    Column("SystemCPU", 10, lambda line: _cpu(line.cpu_us("sys"))),
    Column("QOS", 10, lambda line: None if line.step else line.accounts.qos.get(line.job.qosid)),
    Column("User", 9, lambda line: None if line.step else line.job.user or texts.user_name(line.job.uid)),
    Column("SubmitLine", 20, lambda line: line.it.submit_line),
    _of_job("UID", 6, "uid"),
    _of_job("Group", 9, "gid", texts.group_name),
    _of_job("GID", 6, "gid"),
    _of_job("Partition", 10, "partition"),
    _of_job("Priority", 10, "priority"),
    _of_job("Timelimit", 10, "timelimit", lambda limit: _limit(limit, lambda minutes: full_span(60 * minutes))),
    _of_job("TimelimitRaw", 10, "timelimit", lambda limit: _limit(limit, str)),
    _of_job("DerivedExitCode", 15, "derived_ec", _exit),
    _of_job("Comment", 14, "derived_es"),
    _of_job("AdminComment", 15, "admin_comment"),
    _of_job("Constraints", 19, "constraints"),
    _of_job("Reservation", 20, "resv_name"),
    _of_job("WCKey", 10, "wckey"),
    _of_job("WorkDir", 20, "work_dir"),
    *MEASURED,
    *disks(_mib),
    Column("ConsumedEnergy", 14, lambda line: line.size(_energy(line))),
    Column("ConsumedEnergyRaw", 17, _energy),
    *SPEEDS,
    Column("ReqNodes", 8, lambda line: line.step.nnodes if line.step else line.wants(NODE)),
    Column("Layout", 9, lambda line: line.step and _layout(line.step)),
    Column("AssocID", 7, lambda line: line.job.associd),
    Column("DBIndex", -10, lambda line: line.job.db_index),
    Column("Container", 19, lambda line: line.it.container),
    _waited("Reserved", full_span),
    _waited("ResvCPU", full_span, for_each_cpu=True),
    _waited("ResvCPURAW", str, for_each_cpu=True),
    _of_job("ReservationId", 8, "resvid", lambda number: number if 0 < number < NO_VAL else None),
    _of_job("Reason", 22, "state_reason_prev", jobs.reason_word),
    _of_job("Flags", 19, "flags", _flags),
    _of_job("BlockID", 16, "blockid"),
    _of_job("McsLabel", 12, "mcs_label"),
    _of_job("QOSRAW", 6, "qosid"),
    _of_job("SystemComment", 15, "system_comment"),
    _of_job("WCKeyID", 10, "wckeyid"),
)
COLUMNS = sorted(_COLUMNS, key=lambda each: each.title.lower())
"""In the order of `--format=ALL`, which also decides what a shortened name means."""
NEWER = (
    _waited("Planned", full_span),
    _waited("PlannedCPU", full_span, for_each_cpu=True),
    _waited("PlannedCPURAW", str, for_each_cpu=True)._replace(width=13),
    Column("StdErr", 20, lambda line: line.it.std_err),
    Column("StdIn", 20, lambda line: line.it.std_in),
    Column("StdOut", 20, lambda line: line.it.std_out),
    _of_job("Extra", 14, "extra"),
    _of_job("Licenses", 10, "licenses"),
    _of_job("ReqReservation", 20, "resv_req"),
    _of_job("Restarts", 8, "restart_cnt"),
    _of_job("Exclusive", 14, "exclusive"),
    _of_job("OverSubscribe", 14, "oversubscribe"),
    _of_job("FailedNode", 8, "failed_node"),
    _of_job("QOSREQ", 10, "qos_req"),
    _of_job("SegmentSize", 11, "segment_size", lambda size: size or None),
    Column("SLUID", 14, lambda line: sluid_text(line.job.db_index) if line.job.sluid else None),
    Column("OriginalSLUID", 14, lambda line: sluid_text(line.job.sluid) if line.job.sluid else None),
)
"""Of releases after 22.05, whose `ALL` programs count the places of."""
