"""Job fields for IDs, owner, account, priority, state, dependencies and federation siblings."""

from flurm.client import jobs
from flurm.client.errors import CommandError
from flurm.client.formatting import group_name, nice_value, user_name
from flurm.client.job_fields.formatters import or_na
from flurm.client.job_fields.parsers import always, parse_int, skip_empty
from flurm.client.job_fields.schema import Column, FormatContext, JobField, Update, line_if_set, new_line, same_line
from flurm.client.options import flag, optional_arg, with_arg
from flurm.slurm import name_service
from flurm.slurm.state_names import format_job_state, format_job_state_compact
from protocol.constants import NICE_OFFSET, NO_VAL, JobFlag
from protocol.messages.job_info import JobInfo

_HIGHEST_PRIORITY = 0xFFFFFFFF
_DEFAULT_NICE = 100
_MAX_NICE = NICE_OFFSET - 3


def _array_or_job_id(job: JobInfo, view: FormatContext) -> int:
    """Return the ID of the job's array, or the job's own ID if it is not in an array."""
    return job.array_job_id or job.job_id


def _job_id_sort_key(job: JobInfo, view: FormatContext) -> tuple[int, int]:
    """Return the array or hetjob ID, followed by the job's index within it."""
    if job.het_job_id:
        return job.het_job_id, job.het_job_offset
    return _array_or_job_id(job, view), job.array_task_id


def _format_task_id(job: JobInfo, view: FormatContext) -> str:
    """Format the job's array task ID or its pending task ranges, or `N/A` outside an array."""
    if job.array_task_str:
        return jobs.format_array_tasks(job)
    return "N/A" if job.array_task_id == NO_VAL else str(job.array_task_id)


def _format_array_ids(job: JobInfo, view: FormatContext) -> str | None:
    """Format ArrayJobId, ArrayTaskId and any throttle for scontrol, or return None outside an array."""
    if not job.array_job_id:
        return None
    task = jobs.format_array_tasks(job) if job.array_task_str else str(job.array_task_id)
    throttle = f" ArrayTaskThrottle={job.array_max_tasks}" if job.array_max_tasks else ""
    return f"ArrayJobId={job.array_job_id} ArrayTaskId={task}{throttle}"


def _format_hetjob_ids(job: JobInfo, view: FormatContext) -> str | None:
    """Format HetJobId and HetJobOffset for scontrol, or return None if the job is not a hetjob."""
    if job.array_job_id or not job.het_job_id:
        return None
    return f"HetJobId={job.het_job_id} HetJobOffset={job.het_job_offset}"


def _parse_priority(value: str, now_s: float) -> int:
    """Parse `--priority`: a number, or `TOP` for the highest priority. Raises ValueError."""
    if value.upper() == "TOP":
        return NO_VAL - 1
    if not value.isdecimal() or int(value) >= NO_VAL:
        raise ValueError(value)
    return int(value)


def _parse_nice(value: str, now_s: float) -> int:
    """Parse a nice adjustment, 100 if empty, into its offset wire encoding. Raises ValueError."""
    nice = parse_int(value, now_s) if value else _DEFAULT_NICE
    if abs(nice) > _MAX_NICE:
        raise ValueError(value)
    return NICE_OFFSET + nice


def _format_group(gid: int) -> str:
    """Format a group as `name(gid)`, with the name `nobody` if it is unknown."""
    name = group_name(gid)
    return f"{'nobody' if name == str(gid) else name}({gid})"


def _parse_priority_update(value: str, now_s: float) -> int:
    """Parse `Priority=` of `scontrol update job`, which must be a number. Raises ValueError."""
    if not value.isdecimal() or int(value) >= NO_VAL:
        raise ValueError(value)
    return int(value)


def _parse_nice_update(value: str, now_s: float) -> int:
    """Parse scontrol's `Nice=` or `SiteFactor=`, 0 if empty, into its offset wire encoding."""
    if value and abs(parse_int(value, now_s)) > _MAX_NICE:
        raise CommandError(f"scontrol: error: Nice value out of range (+/- {_MAX_NICE}). Value ignored")
    return NICE_OFFSET + int(value or 0)


def _owner_name(job: JobInfo, view: object) -> str:
    return user_name(job.user_id, job.user_name)


def _parse_user_id(value: str, now_s: float) -> int:
    """Parse `UserId=`, which selects the owner of the jobs to update."""
    try:
        return name_service.get_passwd_entry(value).pw_uid
    except KeyError:
        raise CommandError(f"Invalid UserID: {value}\nRequest aborted") from None


def _parse_nice_option(value: str, now_s: float) -> int:
    """Parse `--nice` into its offset wire encoding, raising sbatch's error if it is out of range."""
    if value and abs(parse_int(value, now_s)) > _MAX_NICE:
        raise CommandError(f"sbatch: error: Invalid --nice value, out of range (+/- {_MAX_NICE})", 255)
    return _parse_nice(value, now_s)


def _format_sibling_ids(siblings: int) -> str:
    """Format a bitmask of federation siblings as comma-separated cluster IDs, or `NA` if empty."""
    return ",".join(str(bit + 1) for bit in range(siblings.bit_length()) if siblings >> bit & 1) or "NA"


FIELDS = (
    JobField("job_id", squeue=Column("JOBID", "A", sort_key=True), show=new_line("JobId")),
    JobField(squeue=Column("JOBID", "i", jobs.format_job_id, names="jobarrayid", sort_key=_job_id_sort_key,
        reads=jobs.ID_READS)),
    JobField("array_job_id",
        squeue=Column("ARRAY_JOB_ID", "F", text=lambda job, view: str(_array_or_job_id(job, view)),
            sort_key=_array_or_job_id, reads="array_job_id job_id"),
        show=same_line("", text=_format_array_ids)),
    JobField("array_task_id", squeue=Column("ARRAY_TASK_ID", "K", text=_format_task_id, sort_key=True,
        reads="array_task_id array_task_str array_max_tasks")),
    JobField("array_task_str", "array_inx", option=with_arg("array", "a", env_var="SBATCH_ARRAY_INX")),
    JobField("array_max_tasks", "array_inx",
        update=Update("ArrayTaskT[hrottle]", lambda value, now_s: str(parse_int(value, now_s)))),
    JobField("het_job_id", squeue=Column("HET_JOB_ID", fmt=or_na, names="hetjobid packjobid"),
        show=same_line("", text=_format_hetjob_ids)),
    JobField("het_job_offset",
        squeue=Column("HET_JOB_OFFSET", names="hetjoboffset packjoboffset",
            text=lambda job, view: str(job.het_job_offset) if job.het_job_id else "N/A",
            reads="het_job_id het_job_offset")),
    JobField("name", option=with_arg("job_name", "J", env_var="SBATCH_JOB_NAME"), update=Update("JobName Name"),
        squeue=Column("NAME", "j", sort_key=True), show=same_line("JobName")),
    JobField("het_job_id_set", squeue=Column("HET_JOB_ID_SET", fmt=or_na, names="hetjobidset packjobidset"),
        show=line_if_set("HetJobIdSet")),
    JobField("user_id", update=Update("U[serId]", _parse_user_id),
        squeue=Column("UID", "U", names="userid", sort_key=True),
        show=new_line("UserId", lambda uid: f"{user_name(uid)}({uid})")),
    JobField("user_id",
        squeue=Column("USER", "u", names="username", text=_owner_name, sort_key=_owner_name,
            reads="user_id user_name")),
    JobField("group_id", squeue=Column("GROUP", "G", names="groupid", sort_key=True),
        show=same_line("GroupId", _format_group)),
    JobField("group_id",
        squeue=Column("GROUP", "g", group_name, names="groupname",
            sort_key=lambda job, view: group_name(job.group_id))),
    JobField("mcs_label", option=with_arg("mcs_label"), update=Update("MCS[Label]"),
        squeue=Column("MCSLABEL"), show=same_line("MCS_label", or_na)),
    JobField("priority", option=with_arg("priority"), parse=skip_empty(_parse_priority),
        update=Update("Pr[iority]", _parse_priority_update),
        squeue=Column("PRIORITY", "Q", names="prioritylong", sort_key=True), show=new_line("Priority")),
    JobField("priority", option=flag("hold", "H"), parse=always(0),
        squeue=Column("PRIORITY", "p", lambda priority: f"{priority / _HIGHEST_PRIORITY:16.14f}", sort_key=True)),
    JobField("nice", option=optional_arg("nice"), parse=_parse_nice_option,
        update=Update("Ni[ce]", _parse_nice_update, bare_value=str(_DEFAULT_NICE)),
        squeue=Column("NICE", "y", lambda wire: str(nice_value(wire))), show=same_line("Nice", nice_value)),
    JobField(desc_field="site_factor", update=Update("SiteF[actor]", _parse_nice_update)),
    JobField("account", option=with_arg("account", "A", env_var="SBATCH_ACCOUNT"),
        default_flag=JobFlag.USE_DEFAULT_ACCT, update=Update("A[ccount]"), squeue=Column("ACCOUNT", "a"),
        show=same_line("Account")),
    JobField("qos", option=with_arg("qos", "q", env_var="SBATCH_QOS"), default_flag=JobFlag.USE_DEFAULT_QOS,
        update=Update("QO[S]"), squeue=Column("QOS", "q"), show=same_line("QOS")),
    JobField("wckey", option=with_arg("wckey", env_var="SBATCH_WCKEY"), default_flag=JobFlag.USE_DEFAULT_WCKEY,
        update=Update("W[CKey]"), squeue=Column("WCKEY", "w")),
    JobField("assoc_id", squeue=Column("ASSOC_ID")),
    JobField("job_state",
        squeue=Column("STATE", "T", format_job_state, sort_key=lambda job, view: format_job_state(job.job_state)),
        show=new_line("JobState", format_job_state)),
    JobField("job_state",
        squeue=Column("ST", "t", format_job_state_compact, names="statecompact",
            sort_key=lambda job, view: format_job_state_compact(job.job_state))),
    JobField("state_reason", squeue=Column("REASON", "r", text=lambda job, view: jobs.format_reason(job),
        reads=jobs.REASON_READS),
        show=same_line("Reason", text=lambda job, view: jobs.format_reason(job).replace(" ", "_"))),
    JobField("dependency", option=with_arg("dependency", "d"), update=Update("D[ependency]"),
        squeue=Column("DEPENDENCY", "E"), show=same_line("Dependency")),
    JobField("cluster", "clusters", option=with_arg("clusters", "M", "clusters", "cluster", env_var="SBATCH_CLUSTERS"),
        update=Update("Clusters"), squeue=Column("CLUSTER", fmt=or_na)),
    JobField("fed_origin_str", squeue=Column("ORIGIN", fmt=lambda name: name or "NA")),
    JobField("job_id", squeue=Column("ORIGIN_RAW", fmt=lambda number: str(number >> 26 or "NA"))),
    JobField("fed_siblings_active_str",
        squeue=Column("ACTIVE_SIBLINGS", fmt=lambda names: names or "NA", names="siblingsactive")),
    JobField("fed_siblings_active",
        squeue=Column("ACTIVE_SIBLINGS_RAW", fmt=_format_sibling_ids, names="siblingsactiveraw")),
    JobField("fed_siblings_viable_str",
        squeue=Column("VIABLE_SIBLINGS", fmt=lambda names: names or "NA", names="siblingsviable")),
    JobField("fed_siblings_viable",
        squeue=Column("VIALBLE_SIBLINGS_RAW", fmt=_format_sibling_ids, names="siblingsviableraw")),
)  # fmt: skip
