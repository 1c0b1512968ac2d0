"""Which job it is, whose it is, what it counts for and what it waits for."""

from __future__ import annotations

from flurm.bridge.states import job_state, job_state_compact
from flurm.bridge.users import entry_of
from flurm.client import jobs
from flurm.client.errors import CommandError
from flurm.client.job_fields.reading import always, if_any, whole_number
from flurm.client.job_fields.row import Column, JobField, Update, View, also, line, only
from flurm.client.job_fields.writing import or_na
from flurm.client.options import flag, maybe, takes
from flurm.client.texts import group_name, nice_value, user_name
from protocol.constants import NICE_OFFSET, NO_VAL, JobFlag
from protocol.messages import JobInfo

__all__ = ["FIELDS"]

_HIGHEST_PRIORITY = 0xFFFFFFFF
_DEFAULT_NICE = 100
_NICEST = NICE_OFFSET - 3


def _array(job: JobInfo, view: View) -> int:
    return job.array_job_id or job.job_id


def _number(job: JobInfo, view: View) -> tuple[int, int]:
    """What a job is sorted by: its array or group, then its place there."""
    if job.het_job_id:
        return job.het_job_id, job.het_job_offset
    return _array(job, view), job.array_task_id


def _task_or_na(job: JobInfo, view: View) -> str:
    if job.array_task_str:
        return jobs.task_text(job)
    return "N/A" if job.array_task_id == NO_VAL else str(job.array_task_id)


def _array_parts(job: JobInfo, view: View) -> str | None:
    if not job.array_job_id:
        return None
    task = jobs.task_text(job) if job.array_task_str else str(job.array_task_id)
    most = f" ArrayTaskThrottle={job.array_max_tasks}" if job.array_max_tasks else ""
    return f"ArrayJobId={job.array_job_id} ArrayTaskId={task}{most}"


def _group_parts(job: JobInfo, view: View) -> str | None:
    if job.array_job_id or not job.het_job_id:
        return None
    return f"HetJobId={job.het_job_id} HetJobOffset={job.het_job_offset}"


def _priority(given: str, now_s: float) -> int:
    if given.upper() == "TOP":
        return NO_VAL - 1
    if not given.isdecimal() or int(given) >= NO_VAL:
        raise ValueError(given)
    return int(given)


def _nice(given: str, now_s: float) -> int:
    nice = whole_number(given, now_s) if given else _DEFAULT_NICE
    if abs(nice) > _NICEST:
        raise ValueError(given)
    return NICE_OFFSET + nice


def _group(gid: int) -> str:
    name = group_name(gid)
    return f"{'nobody' if name == str(gid) else name}({gid})"


def _changed_priority(given: str, now_s: float) -> int:
    if not given.isdecimal() or int(given) >= NO_VAL:
        raise ValueError(given)
    return int(given)


def _changed_nice(given: str, now_s: float) -> int:
    if given and abs(whole_number(given, now_s)) > _NICEST:
        raise CommandError(f"scontrol: error: Nice value out of range (+/- {_NICEST}). Value ignored")
    return NICE_OFFSET + int(given or 0)


def _owner(given: str, now_s: float) -> int:
    """Whose jobs are meant."""
    try:
        return entry_of(given).pw_uid
    except KeyError:
        raise CommandError(f"Invalid UserID: {given}\nRequest aborted") from None


def _nice_typed(given: str, now_s: float) -> int:
    if given and abs(whole_number(given, now_s)) > _NICEST:
        raise CommandError(f"sbatch: error: Invalid --nice value, out of range (+/- {_NICEST})", 255)
    return _nice(given, now_s)


def _numbers(siblings: int) -> str:
    return ",".join(str(bit + 1) for bit in range(siblings.bit_length()) if siblings >> bit & 1) or "NA"


FIELDS = (
    JobField("job_id", squeue=Column("JOBID", "A", order=True), show=line("JobId")),
    JobField(squeue=Column("JOBID", "i", jobs.job_id_text, words="jobarrayid", order=_number)),
    JobField("array_job_id",
        squeue=Column("ARRAY_JOB_ID", "F", text=lambda job, view: str(_array(job, view)), order=_array),
        show=also("", text=_array_parts)),
    JobField("array_task_id", squeue=Column("ARRAY_TASK_ID", "K", text=_task_or_na, order=True)),
    JobField("array_task_str", "array_inx", option=takes("array", "a", variable="SBATCH_ARRAY_INX")),
    JobField("array_max_tasks", "array_inx",
        update=Update("ArrayTaskT[hrottle]", lambda given, now_s: str(whole_number(given, now_s)))),
    JobField("het_job_id", squeue=Column("HET_JOB_ID", write=or_na, words="hetjobid packjobid"),
        show=also("", text=_group_parts)),
    JobField("het_job_offset",
        squeue=Column("HET_JOB_OFFSET", words="hetjoboffset packjoboffset",
            text=lambda job, view: str(job.het_job_offset) if job.het_job_id else "N/A")),
    JobField("name", option=takes("job_name", "J", variable="SBATCH_JOB_NAME"), update=Update("JobName Name"),
        squeue=Column("NAME", "j", order=True), show=also("JobName")),
    JobField("het_job_id_set", squeue=Column("HET_JOB_ID_SET", write=or_na, words="hetjobidset packjobidset"),
        show=only("HetJobIdSet")),
    JobField("user_id", update=Update("U[serId]", _owner),
        squeue=Column("UID", "U", words="userid", order=True),
        show=line("UserId", lambda uid: f"{user_name(uid)}({uid})")),
    JobField("user_id",
        squeue=Column("USER", "u", user_name, words="username", order=lambda job, view: user_name(job.user_id))),
    JobField("group_id", squeue=Column("GROUP", "G", words="groupid", order=True),
        show=also("GroupId", _group)),
    JobField("group_id",
        squeue=Column("GROUP", "g", group_name, words="groupname", order=lambda job, view: group_name(job.group_id))),
    JobField("mcs_label", option=takes("mcs_label"), update=Update("MCS[Label]"),
        squeue=Column("MCSLABEL"), show=also("MCS_label", or_na)),
    JobField("priority", option=takes("priority"), read=if_any(_priority),
        update=Update("Pr[iority]", _changed_priority),
        squeue=Column("PRIORITY", "Q", words="prioritylong", order=True), show=line("Priority")),
    JobField("priority", option=flag("hold", "H"), read=always(0),
        squeue=Column("PRIORITY", "p", lambda priority: f"{priority / _HIGHEST_PRIORITY:16.14f}", order=True)),
    JobField("nice", option=maybe("nice"), read=_nice_typed,
        update=Update("Ni[ce]", _changed_nice, alone=str(_DEFAULT_NICE)),
        squeue=Column("NICE", "y", lambda wire: str(nice_value(wire))),
        show=also("Nice", nice_value)),
    JobField(asked="site_factor", update=Update("SiteF[actor]", _changed_nice)),
    JobField("account", option=takes("account", "A", variable="SBATCH_ACCOUNT"), unasked=JobFlag.USE_DEFAULT_ACCT,
        update=Update("A[ccount]"),
        squeue=Column("ACCOUNT", "a"), show=also("Account")),
    JobField("qos", option=takes("qos", "q", variable="SBATCH_QOS"), unasked=JobFlag.USE_DEFAULT_QOS,
        update=Update("QO[S]"),
        squeue=Column("QOS", "q"), show=also("QOS")),
    JobField("wckey", option=takes("wckey", variable="SBATCH_WCKEY"), unasked=JobFlag.USE_DEFAULT_WCKEY,
        update=Update("W[CKey]"),
        squeue=Column("WCKEY", "w")),
    JobField("assoc_id", squeue=Column("ASSOC_ID")),
    JobField("job_state", squeue=Column("STATE", "T", job_state, order=lambda job, view: job_state(job.job_state)),
        show=line("JobState", job_state)),
    JobField("job_state",
        squeue=Column("ST", "t", job_state_compact, words="statecompact",
            order=lambda job, view: job_state_compact(job.job_state))),
    JobField("state_reason", squeue=Column("REASON", "r", text=lambda job, view: jobs.reason(job)),
        show=also("Reason", text=lambda job, view: jobs.reason(job).replace(" ", "_"))),
    JobField("dependency", option=takes("dependency", "d"), update=Update("D[ependency]"),
        squeue=Column("DEPENDENCY", "E"), show=also("Dependency")),
    JobField("cluster", "clusters", option=takes("clusters", "M", "clusters", "cluster", variable="SBATCH_CLUSTERS"),
        update=Update("Clusters"),
        squeue=Column("CLUSTER", write=or_na)),
    JobField("fed_origin_str", squeue=Column("ORIGIN", write=lambda name: name or "NA")),
    JobField("job_id", squeue=Column("ORIGIN_RAW", write=lambda number: str(number >> 26 or "NA"))),
    JobField("fed_siblings_active_str",
        squeue=Column("ACTIVE_SIBLINGS", write=lambda names: names or "NA", words="siblingsactive")),
    JobField("fed_siblings_active",
        squeue=Column("ACTIVE_SIBLINGS_RAW", write=_numbers, words="siblingsactiveraw")),
    JobField("fed_siblings_viable_str",
        squeue=Column("VIABLE_SIBLINGS", write=lambda names: names or "NA", words="siblingsviable")),
    JobField("fed_siblings_viable",
        squeue=Column("VIALBLE_SIBLINGS_RAW", write=_numbers, words="siblingsviableraw")),
)  # fmt: skip
