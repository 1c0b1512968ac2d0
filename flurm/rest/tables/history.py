"""JSON tables for job and step accounting records, updates to them, and cloud instances."""

import time
from collections.abc import Callable, Iterator
from operator import attrgetter
from types import SimpleNamespace
from typing import Any

from flurm.rest.codecs import BOOL, GROUP, HOSTS, LIMIT32, LIMIT64, TEXT, TIMESTAMP, U16, U32, U64, UNIX_TIME, USER
from flurm.rest.record_codec import ListOf, RecordCodec, Row
from flurm.rest.request_context import RequestContext
from flurm.rest.tables import enums
from flurm.rest.tables.common import (
    EXIT,
    MEMORY_PER_CPU,
    MEMORY_PER_NODE,
    QOS,
    REASON,
    TRES_COUNT,
    TRES_LIST,
    WRITABLE_EXIT,
    computed_row,
    expand_stdio_path,
    format_step_id,
    parse_tres_records,
)  # fmt: skip
from flurm.rest.tables.registry import ASSOC_SHORT
from flurm.slurm import name_service, tres
from protocol import hostlist
from protocol.constants import NO_VAL, TaskDistribution
from protocol.credential import format_sluid
from protocol.field_constants import CpuFrequency
from protocol.messages import DbAssocMembers, DbJob, DbStep

_STREAMS = {"stdin": "std_in", "stdout": "std_out", "stderr": "std_err"}
_GOVERNORS = {
    int(CpuFrequency[name.upper()]): name
    for name in ("Conservative", "OnDemand", "Performance", "PowerSave", "UserSpace", "SchedUtil")
}
_DISTRIBUTION_NAMES = {
    "CYCLIC": "Cyclic",
    "BLOCK": "Block",
    "CFULL": "CFull",
    "ARBITRARY": "Arbitrary",
    "PLANE": "Plane",
}


def _cpu_time_rows(key: str) -> Iterator[Row]:
    """Define the JSON fields under `key` for an accounting record's system, total and user CPU time."""
    for name, field in (("system", "sys"), ("total", "tot"), ("user", "user")):
        yield Row(f"{key}.{name}.seconds", U64, f"{field}_cpu_sec")
        yield Row(f"{key}.{name}.microseconds", U64, f"{field}_cpu_usec")


def _format_distribution(step: DbStep) -> str:
    """Return a step's task distribution as a name such as "Block" or "BCyclic", or "Unknown"."""
    member = TaskDistribution._value2member_map_.get(step.task_dist & 0xFFFF)
    parts = [_DISTRIBUTION_NAMES.get(level, "") for level in (member.name if member else "").split("_")]
    if not all(parts):
        return "Unknown"
    return "".join(level[0] if level != "CFull" else "F" for level in parts[:-1]) + parts[-1]


def _usage_extremes_getter(field: str) -> Callable[[DbStep, RequestContext], list[Any]]:
    """Return a function that lists a step's minimum or maximum usage of each TRES from `field`."""

    def get_extremes(step: DbStep, context: RequestContext) -> list[Any]:
        """Return the minimum or maximum usage of each TRES, with the task and node where it occurred."""
        tasks, nodes = (tres.parse_amounts(getattr(step.stats, f"{field}_{item}id")) for item in ("task", "node"))
        names = dict(enumerate(hostlist.expand(step.nodes)))
        return [
            SimpleNamespace(of=item, task=tasks.get(item.id, 0), node=names.get(nodes.get(item.id, 0)))
            for item in parse_tres_records(getattr(step.stats, field), context)
        ]

    return get_extremes


_STEP_TRES = RecordCodec(
    "step_tres", *(row._replace(source=f"of.{row.key}") for row in TRES_COUNT.rows), Row("task", U64), Row("node", TEXT)
)


def _tres_usage_rows(key: str, direction: str) -> Iterator[Row]:
    """Define the JSON fields under `tres.<key>` for a step's max, min, average and total TRES usage.

    `direction` is "in" or "out".
    """
    for name in ("max", "min"):
        yield computed_row(
            f"tres.{key}.{name}", ListOf(_STEP_TRES), _usage_extremes_getter(f"tres_usage_{direction}_{name}")
        )
    yield Row(f"tres.{key}.average", TRES_LIST, f"stats.tres_usage_{direction}_ave")
    yield Row(f"tres.{key}.total", TRES_LIST, f"stats.tres_usage_{direction}_tot")


def _step_stdio_getter(field: str) -> Callable[[DbStep], str]:
    """Return a function that expands the filename pattern in a step's `field`."""

    def expand_path(step: DbStep) -> str:
        """Return the step's stdin, stdout or stderr path, with %j, %J and %s expanded and its cwd applied."""
        name = format_step_id(step.step_id)
        return expand_stdio_path(
            getattr(step, field), step.cwd, {"j": step.step_id.job_id, "J": name, "s": name.split(".")[1]}
        )

    return expand_path


_STEP = RecordCodec(
    "step",
    Row("time.elapsed", U32, "elapsed"),
    Row("time.end", TIMESTAMP, "end"),
    Row("time.start", TIMESTAMP, "start"),
    Row("time.suspended", U32, "suspended"),
    Row("time.limit", LIMIT32, "timelimit", since=43),
    *_cpu_time_rows("time"),
    Row("exit_code", EXIT, "exitcode"),
    Row("nodes.count", U32, "nnodes"),
    Row("nodes.range", TEXT, "nodes"),
    Row("nodes.list", HOSTS, "nodes"),
    Row("tasks.count", U32, "ntasks"),
    Row("pid", TEXT, lambda step: None, until=44),
    Row("CPU.requested_frequency.min", LIMIT32, "req_cpufreq_min"),
    Row("CPU.requested_frequency.max", LIMIT32, "req_cpufreq_max"),
    Row("CPU.governor", TEXT, lambda step: _GOVERNORS.get(step.req_cpufreq_gov, "Unknown")),
    Row("kill_request_user", USER, "requid"),
    Row("state", enums.JOB_STATE),
    Row("statistics.CPU.actual_frequency", U64, "stats.act_cpufreq"),
    Row("statistics.energy.consumed", LIMIT64, "stats.consumed_energy"),
    Row("step.id", TEXT, lambda step: format_step_id(step.step_id)),
    Row("step.name", TEXT, "stepname"),
    *(Row(f"step.{key}", TEXT, field, since=43) for key, field in _STREAMS.items()),
    *(Row(f"step.{key}_expanded", TEXT, _step_stdio_getter(field), since=43) for key, field in _STREAMS.items()),
    Row("submit_line", TEXT, since=45),
    Row("task.distribution", TEXT, _format_distribution),
    *_tres_usage_rows("requested", "in"),
    *_tres_usage_rows("consumed", "out"),
    Row("tres.allocated", TRES_LIST, "tres_alloc_str"),
)


def _job_association(job: DbJob, context: RequestContext) -> DbAssocMembers:
    """Return the job's association, or a stub with only its ID and cluster if it is not visible."""
    association = context.association(job.cluster or "", job.associd)
    return association or DbAssocMembers(id=job.associd, cluster=job.cluster)


def _planned_s(job: DbJob) -> int:
    """Return the seconds that the job waited to start after becoming eligible."""
    start_s = job.start if 0 < job.start < NO_VAL else job.end or int(time.time())
    return start_s - job.eligible if 0 < job.eligible <= start_s else 0


def _job_stdio_getter(field: str) -> Callable[[DbJob], str]:
    """Return a function that expands the filename pattern in a job's `field`."""

    def expand_path(job: DbJob) -> str:
        """Return the job's stdin, stdout or stderr path, with % patterns expanded for its batch step."""
        values = {
            "A": job.array_job_id or job.jobid, "a": job.array_task_id, "j": job.jobid, "J": job.jobid, "s": "batch",
            "N": next(iter(hostlist.expand(job.steps[0].nodes)), None) if job.steps else None, "u": job.user,
            "x": job.jobname,
        }  # fmt: skip
        return expand_stdio_path(getattr(job, field), job.work_dir, values)

    return expand_path


def _write_sluid(number: int, context: RequestContext) -> str:
    """Format a job's SLUID (Slurm's unique job identifier) for JSON, or return "" if it is 0."""
    return format_sluid(number) if number else ""


_SLUID = TEXT._replace(write=_write_sluid)

ACCOUNTING_JOB = RecordCodec(
    "job",
    Row("account", TEXT),
    Row("comment.administrator", TEXT, "admin_comment"),
    Row("comment.job", TEXT, "derived_es"),
    Row("comment.system", TEXT, "system_comment"),
    Row("allocation_nodes", U32, "alloc_nodes"),
    Row("array.job_id", U32, "array_job_id"),
    Row("array.limits.max.running.tasks", U32, "array_max_tasks"),
    Row("array.task_id", LIMIT32, "array_task_id"),
    Row("array.task", TEXT, "array_task_str"),
    computed_row("association", ASSOC_SHORT, _job_association),
    Row("block", TEXT, "blockid"),
    Row("cluster", TEXT),
    Row("constraints", TEXT),
    Row("container", TEXT),
    Row("sluid", _SLUID, "db_index", since=45),
    Row("derived_exit_code", EXIT, "derived_ec"),
    Row("time.elapsed", U32, "elapsed"),
    Row("time.eligible", UNIX_TIME, "eligible"),
    Row("time.end", UNIX_TIME, "end"),
    Row("time.planned", LIMIT64, _planned_s, since=41),
    Row("time.start", UNIX_TIME, "start"),
    Row("time.submission", UNIX_TIME, "submit"),
    Row("time.suspended", U32, "suspended"),
    Row("time.limit", LIMIT32, "timelimit"),
    *_cpu_time_rows("time"),
    Row("exclusive", TEXT, since=45),
    Row("exit_code", EXIT, "exitcode"),
    Row("extra", TEXT),
    Row("failed_node", TEXT),
    Row("flags", enums.DB_JOB_FLAGS),
    Row("group", GROUP, "gid"),
    Row("het.job_id", U32, "het_job_id"),
    Row("het.job_offset", LIMIT32, "het_job_offset"),
    Row("job_id", U32, "jobid"),
    Row("name", TEXT, "jobname"),
    Row("licenses", TEXT),
    Row("mcs.label", TEXT, "mcs_label"),
    Row("nodes", TEXT),
    Row("oversubscribe", TEXT, since=45),
    Row("partition", TEXT),
    Row("hold", BOOL, lambda job: job.priority == 0),
    Row("priority", LIMIT32),
    Row("qos", QOS, "qosid"),
    Row("qosreq", TEXT, "qos_req", since=42),
    Row("required.CPUs", U32, "req_cpus"),
    Row("required.memory_per_cpu", MEMORY_PER_CPU, "req_mem"),
    Row("required.memory_per_node", MEMORY_PER_NODE, "req_mem"),
    Row("kill_request_user", USER, "requid"),
    Row("restart_cnt", U16, since=42),
    Row("reservation.id", U32, "resvid"),
    Row("reservation.name", TEXT, "resv_name"),
    Row("reservation.requested", TEXT, "resv_req", since=43),
    Row("script", TEXT),
    Row("segment_size", U16, since=43),
    Row("original_sluid", _SLUID, "sluid", since=45),
    *(Row(f"{key}_expanded", TEXT, _job_stdio_getter(field), since=41) for key, field in _STREAMS.items()),
    *(Row(key, TEXT, attrgetter(field), since=41) for key, field in _STREAMS.items()),
    Row("state.current", enums.JOB_STATE, "state"),
    Row("state.reason", REASON, "state_reason_prev"),
    Row("steps", ListOf(_STEP)),
    Row("submit_line", TEXT),
    Row("tres.allocated", TRES_LIST, "tres_alloc_str"),
    Row("tres.requested", TRES_LIST, "tres_req_str"),
    Row("used_gres", TEXT, lambda job: None),
    Row("user", TEXT, lambda job: job.user or name_service.user_name(job.uid)),
    Row("wckey.wckey", TEXT, lambda job: (job.wckey or "").removeprefix("*")),
    Row("wckey.flags", enums.WCKEY_FLAGS, lambda job: (job.wckey or "").startswith("*")),
    Row("working_directory", TEXT, "work_dir"),
)
ACCOUNTING_JOB_UPDATE = RecordCodec(
    "job_modify",
    *(row for row in ACCOUNTING_JOB.rows if row.key.startswith("comment.") or row.key in ("extra", "tres.allocated")),
    Row("derived_exit_code", WRITABLE_EXIT, "derived_ec"),
    Row("wckey", TEXT),
    factory=lambda: DbJob(derived_ec=NO_VAL),
)
INSTANCE = RecordCodec(
    "instance",
    *(Row(key, TEXT) for key in ("cluster", "extra", "instance_id", "instance_type", "node_name")),
    *(Row(f"time.{key}", UNIX_TIME, key) for key in ("time_end", "time_start")),
)
