"""A job and its steps as the keeper of accounts tells of them, what may be changed of it, and nodes of a cloud."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from operator import attrgetter
from types import SimpleNamespace
from typing import Any

from flurm.accounting import tres
from flurm.bridge import users
from flurm.rest.kinds import BOOL, GROUP, HOSTS, LIMIT32, LIMIT64, MOMENT, SECONDS, TEXT, U16, U32, U64, USER
from flurm.rest.scene import Scene
from flurm.rest.shapes import Many, Row, Shape
from flurm.rest.tables import words
from flurm.rest.tables.common import (
    AMOUNT,
    AMOUNTS,
    EXIT,
    GIVEN_EXIT,
    MEMORY_PER_CPU,
    MEMORY_PER_NODE,
    QOS,
    REASON,
    amounts_of,
    filled_in,
    made,
    step_name,
)  # fmt: skip
from flurm.rest.tables.registry import PLACE
from protocol import hostlist
from protocol.constants import NO_VAL, TaskDistribution
from protocol.credential import sluid_text
from protocol.field_constants import CpuFrequency
from protocol.messages import DbAssocMembers, DbJob, DbStep

__all__ = ["AMENDMENT", "INSTANCE", "PAST_JOB"]

_STREAMS = {"stdin": "std_in", "stdout": "std_out", "stderr": "std_err"}
_GOVERNORS = {
    int(CpuFrequency[name.upper()]): name
    for name in ("Conservative", "OnDemand", "Performance", "PowerSave", "UserSpace", "SchedUtil")
}
_SPREADS = {"CYCLIC": "Cyclic", "BLOCK": "Block", "CFULL": "CFull", "ARBITRARY": "Arbitrary", "PLANE": "Plane"}


def _times(key: str) -> Iterator[Row]:
    for name, field in (("system", "sys"), ("total", "tot"), ("user", "user")):
        yield Row(f"{key}.{name}.seconds", U64, f"{field}_cpu_sec")
        yield Row(f"{key}.{name}.microseconds", U64, f"{field}_cpu_usec")


def _distribution(step: DbStep) -> str:
    known = TaskDistribution._value2member_map_.get(step.task_dist & 0xFFFF)
    parts = [_SPREADS.get(each, "") for each in (known.name if known else "").split("_")]
    if not all(parts):
        return "Unknown"
    return "".join(each[0] if each != "CFull" else "F" for each in parts[:-1]) + parts[-1]


def _extremes(field: str) -> Callable[[DbStep, Scene], list[Any]]:
    """The largest or smallest use of each resource, with the task that had it and its node."""

    def found(step: DbStep, scene: Scene) -> list[Any]:
        tasks, nodes = (tres.amounts(getattr(step.stats, f"{field}_{each}id")) for each in ("task", "node"))
        names = dict(enumerate(hostlist.expand(step.nodes)))
        return [
            SimpleNamespace(of=each, task=tasks.get(each.id, 0), node=names.get(nodes.get(each.id, 0)))
            for each in amounts_of(getattr(step.stats, field), scene)
        ]

    return found


_EXTREME = Shape(
    "step_tres", *(row._replace(source=f"of.{row.key}") for row in AMOUNT.rows), Row("task", U64), Row("node", TEXT)
)


def _usage(key: str, way: str) -> Iterator[Row]:
    for name in ("max", "min"):
        yield made(f"tres.{key}.{name}", Many(_EXTREME), _extremes(f"tres_usage_{way}_{name}"))
    yield Row(f"tres.{key}.average", AMOUNTS, f"stats.tres_usage_{way}_ave")
    yield Row(f"tres.{key}.total", AMOUNTS, f"stats.tres_usage_{way}_tot")


def _step_stream(field: str) -> Callable[[DbStep], str]:
    def path(step: DbStep) -> str:
        name = step_name(step.step_id)
        return filled_in(getattr(step, field), step.cwd, {"j": step.step_id.job_id, "J": name, "s": name.split(".")[1]})

    return path


_STEP = Shape(
    "step",
    Row("time.elapsed", U32, "elapsed"),
    Row("time.end", MOMENT, "end"),
    Row("time.start", MOMENT, "start"),
    Row("time.suspended", U32, "suspended"),
    Row("time.limit", LIMIT32, "timelimit", since=43),
    *_times("time"),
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
    Row("state", words.JOB_STATE),
    Row("statistics.CPU.actual_frequency", U64, "stats.act_cpufreq"),
    Row("statistics.energy.consumed", LIMIT64, "stats.consumed_energy"),
    Row("step.id", TEXT, lambda step: step_name(step.step_id)),
    Row("step.name", TEXT, "stepname"),
    *(Row(f"step.{key}", TEXT, field, since=43) for key, field in _STREAMS.items()),
    *(Row(f"step.{key}_expanded", TEXT, _step_stream(field), since=43) for key, field in _STREAMS.items()),
    Row("submit_line", TEXT, since=45),
    Row("task.distribution", TEXT, _distribution),
    *_usage("requested", "in"),
    *_usage("consumed", "out"),
    Row("tres.allocated", AMOUNTS, "tres_alloc_str"),
)


def _place(job: DbJob, scene: Scene) -> DbAssocMembers:
    known = scene.association(job.cluster or "", job.associd)
    return known or DbAssocMembers(id=job.associd, cluster=job.cluster)


def _planned_s(job: DbJob) -> int:
    """How long it has waited once it could have run."""
    began_s = job.start if 0 < job.start < NO_VAL else job.end or int(time.time())
    return began_s - job.eligible if 0 < job.eligible <= began_s else 0


def _stream(field: str) -> Callable[[DbJob], str]:
    def path(job: DbJob) -> str:
        known = {
            "A": job.array_job_id or job.jobid, "a": job.array_task_id, "j": job.jobid, "J": job.jobid, "s": "batch",
            "N": next(iter(hostlist.expand(job.steps[0].nodes)), None) if job.steps else None, "u": job.user,
            "x": job.jobname,
        }  # fmt: skip
        return filled_in(getattr(job, field), job.work_dir, known)

    return path


def _sluid(number: int, scene: Scene) -> str:
    return sluid_text(number) if number else ""


_SLUID = TEXT._replace(write=_sluid)

PAST_JOB = Shape(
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
    made("association", PLACE, _place),
    Row("block", TEXT, "blockid"),
    Row("cluster", TEXT),
    Row("constraints", TEXT),
    Row("container", TEXT),
    Row("sluid", _SLUID, "db_index", since=45),
    Row("derived_exit_code", EXIT, "derived_ec"),
    Row("time.elapsed", U32, "elapsed"),
    Row("time.eligible", SECONDS, "eligible"),
    Row("time.end", SECONDS, "end"),
    Row("time.planned", LIMIT64, _planned_s, since=41),
    Row("time.start", SECONDS, "start"),
    Row("time.submission", SECONDS, "submit"),
    Row("time.suspended", U32, "suspended"),
    Row("time.limit", LIMIT32, "timelimit"),
    *_times("time"),
    Row("exclusive", TEXT, since=45),
    Row("exit_code", EXIT, "exitcode"),
    Row("extra", TEXT),
    Row("failed_node", TEXT),
    Row("flags", words.STARTED),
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
    *(Row(f"{key}_expanded", TEXT, _stream(field), since=41) for key, field in _STREAMS.items()),
    *(Row(key, TEXT, attrgetter(field), since=41) for key, field in _STREAMS.items()),
    Row("state.current", words.JOB_STATE, "state"),
    Row("state.reason", REASON, "state_reason_prev"),
    Row("steps", Many(_STEP)),
    Row("submit_line", TEXT),
    Row("tres.allocated", AMOUNTS, "tres_alloc_str"),
    Row("tres.requested", AMOUNTS, "tres_req_str"),
    Row("used_gres", TEXT, lambda job: None),
    Row("user", TEXT, lambda job: job.user or users.user_name(job.uid)),
    Row("wckey.wckey", TEXT, lambda job: (job.wckey or "").removeprefix("*")),
    Row("wckey.flags", words.DEFAULT_KEY, lambda job: (job.wckey or "").startswith("*")),
    Row("working_directory", TEXT, "work_dir"),
)
AMENDMENT = Shape(
    "job_modify",
    *(row for row in PAST_JOB.rows if row.key.startswith("comment.") or row.key in ("extra", "tres.allocated")),
    Row("derived_exit_code", GIVEN_EXIT, "derived_ec"),
    Row("wckey", TEXT),
    make=lambda: DbJob(derived_ec=NO_VAL),
)
INSTANCE = Shape(
    "instance",
    *(Row(key, TEXT) for key in ("cluster", "extra", "instance_id", "instance_type", "node_name")),
    *(Row(f"time.{key}", SECONDS, key) for key in ("time_end", "time_start")),
)
