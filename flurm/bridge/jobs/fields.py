"""The table that maps job fields to their names in `JobDescription` and `JobInfo`.

It drives submissions and updates (`fields_from_desc`), listings (`spec_to_info`) and the import from slurmctld
(`fields_from_info`). Fields without a one-to-one mapping, such as memory, partitions and the owner, are converted where
they are needed and are listed in `SPECIAL_FIELDS`. A description field is unset if it has the wire record's default
value.
"""

from collections.abc import Iterable
from functools import cache
from itertools import compress
from operator import attrgetter, is_not, ne
from typing import NamedTuple

import msgspec
from msgspec.structs import asdict, replace

from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE
from flurm.core.records.jobs import JobSpec, Script
from protocol.constants import INFINITE16, MEM_PER_CPU, NICE_OFFSET, NO_VAL, NO_VAL16, NO_VAL64
from protocol.container_images import IMAGE_COMMENT
from protocol.job_inputs import Continuation, JobPath
from protocol.job_options import DIRECTIVE, INPUTS_COMMENT, format_arguments
from protocol.messages import JobDescription, JobInfo, MultiCoreData

Changes = dict[str, object]
_MULTI_CORE = "boards_per_node"
"""The field of JobInfo that holds the nested MultiCoreData record."""


class JobField(NamedTuple):
    """The mapping of one stored job field to Slurm's `JobDescription` and `JobInfo` records."""

    name: str
    desc_name: str = ""
    """The name in JobDescription, or "" if the field has no direct counterpart there."""
    info_name: str = ""
    """The name in JobInfo or its MultiCoreData, or "" if the field is not reported unchanged."""
    unset: int | None = None
    """The value reported to clients if the field is not set."""
    zero_is_unset: bool = False
    """Whether 0 also means that the field is not set."""
    offset: int = 0
    """The amount added to the value on the wire."""


def _text(name: str, desc_name: str | None = None, info_name: str | None = None) -> JobField:
    """Declare a job's string field and its names in Slurm's `JobDescription` and `JobInfo` records.

    `desc_name` defaults to `name`, and `info_name` to `desc_name`.
    """
    desc_name = name if desc_name is None else desc_name
    return JobField(name, desc_name, desc_name if info_name is None else info_name)


def _multi_core(name: str, unset: int, desc_name: str | None = None) -> JobField:
    """Declare a job's numeric field that is reported in `JobInfo`'s MultiCoreData.

    `unset` is reported if the field is None or 0. `desc_name` is its name in `JobDescription`, by default `name`.
    """
    return JobField(name, name if desc_name is None else desc_name, f"{_MULTI_CORE}.{name}", unset, zero_is_unset=True)


FIELDS = (
    # Name, command and I/O
    _text("name"),
    _text("comment"),
    _text("extra"),
    _text("submit_line"),
    _text("work_dir"),
    _text("std_in", info_name=""),
    _text("std_out", info_name=""),
    _text("std_err", info_name=""),
    JobField("open_mode", "open_mode"),
    _text("container"),
    # Ownership and accounting
    _text("account"),
    _text("qos"),
    _text("wckey"),
    _text("admin_comment"),
    _text("mcs_label"),
    JobField("submit_host", info_name="alloc_node"),
    JobField("submit_sid", info_name="alloc_sid"),
    # Resource amounts
    JobField("num_tasks", "num_tasks"),
    JobField("min_nodes", "min_nodes"),
    JobField("max_nodes", "max_nodes"),
    JobField("min_cpus", "min_cpus"),
    JobField("max_cpus", "max_cpus", "max_cpus", 0, zero_is_unset=True),
    JobField("cpus_per_task", "cpus_per_task"),
    JobField("min_cpus_per_node", "pn_min_cpus"),
    JobField("tmp_disk_mib", "pn_min_tmp_disk", "pn_min_tmp_disk"),
    _text("licenses"),
    _text("tres_per_job"),
    _text("tres_per_node"),
    _text("tres_per_socket"),
    _text("tres_per_task"),
    _text("cpus_per_tres"),
    _text("mem_per_tres"),
    _text("tres_bind"),
    _text("tres_freq"),
    _text("burst_buffer"),
    # Node selection
    _text("features"),
    _text("prefer"),
    _text("clusters", info_name=""),
    _text("cluster_features"),
    _text("batch_features"),
    _text("required_nodes", "req_nodes"),
    _text("excluded_nodes", "exc_nodes"),
    _text("reservation", "reservation", "resv_name"),
    JobField("contiguous", "contiguous", "contiguous"),
    JobField("exclusive", "shared", "shared", NO_VAL16),
    JobField("overcommit", "overcommit"),
    JobField("segment_size", "segment_size", "segment_size"),
    JobField("req_switch", "req_switch", "req_switch"),
    JobField("wait_for_switch_s", "wait4switch", "wait4switch"),
    JobField("reboot", "reboot", "reboot"),
    JobField("core_spec", "core_spec", "core_spec", NO_VAL16),
    # Task layout
    JobField("ntasks_per_node", "ntasks_per_node", "ntasks_per_node", 0, zero_is_unset=True),
    JobField("ntasks_per_tres", "ntasks_per_tres", "ntasks_per_tres", 0, zero_is_unset=True),
    _multi_core("ntasks_per_board", 0),
    _multi_core("ntasks_per_socket", INFINITE16),
    _multi_core("ntasks_per_core", INFINITE16),
    _multi_core("boards_per_node", 0),
    _multi_core("sockets_per_board", 0),
    _multi_core("sockets_per_node", NO_VAL16),
    _multi_core("cores_per_socket", NO_VAL16),
    _multi_core("threads_per_core", NO_VAL16),
    _multi_core("plane_size", 0),
    JobField("task_distribution", "task_dist"),
    _text("network"),
    _text("cpu_bind", info_name=""),
    JobField("cpu_bind_type", "cpu_bind_type"),
    _text("mem_bind", info_name=""),
    JobField("mem_bind_type", "mem_bind_type"),
    JobField("cpu_freq_min", "cpu_freq_min", "cpu_freq_min", NO_VAL),
    JobField("cpu_freq_max", "cpu_freq_max", "cpu_freq_max", NO_VAL),
    JobField("cpu_freq_governor", "cpu_freq_gov", "cpu_freq_gov", NO_VAL),
    # Timing, priority, failure handling and notification
    JobField("time_limit_min", "time_limit"),
    JobField("time_min_min", "time_min", "time_min", 0, zero_is_unset=True),
    JobField("begin_s", "begin_time"),
    JobField("deadline_s", "deadline", "deadline"),
    JobField("nice", "nice", "nice", offset=NICE_OFFSET),
    JobField("site_factor", "site_factor", "site_factor", offset=NICE_OFFSET),
    JobField("requeue", "requeue", "requeue"),
    JobField("immediate", "immediate"),
    JobField("kill_on_node_fail", "kill_on_node_fail"),
    JobField("oom_kill_step", "oom_kill_step", "oom_kill_step", NO_VAL16),
    JobField("wait_all_nodes", "wait_all_nodes"),
    JobField("delay_boot_s", "delay_boot", "delay_boot"),
    JobField("warn_signal", "warn_signal"),
    JobField("warn_time_s", "warn_time"),
    JobField("warn_flags", "warn_flags"),
    JobField("mail_type", "mail_type", "mail_type"),
    _text("mail_user", info_name=""),
    # Profiling and usage sampling
    JobField("profile", "profile", "profile", 0, zero_is_unset=True),
    _text("acctg_freq", info_name=""),
)

SPECIAL_FIELDS = {
    "argv": "a list; job info reports only the command",
    "bit_flags": "partly derived from the job's state",
    "buffer_bytes": "from the burst buffer directives",
    "buffer_pool": "from the burst buffer directives",
    "code": "from `spank_job_env`",
    "cronspec": "from a crontab",
    "digest": "computed from the script",
    "directory_nodes": "found by the leader",
    "environment_digest": "computed from the environment",
    "extra_constraint": "from `extra`",
    "fault_tolerance": "from #FLURM lines, `spank_job_env` and partition defaults; reported in `system_comment`",
    "group_id": "from the credential",
    "group_proven": "from the credential",
    "image_options": "from #FLURM lines and `spank_job_env`; reported in `system_comment`",
    "inputs": "from #FLURM lines and `spank_job_env`; reported in `system_comment`",
    "is_boot_user": "from AllowUserBoot of helpers.conf",
    "job_dir": "chosen by the leader for a job with `code`; reported as the start of `work_dir`",
    "kill_invalid_dependency": "from the flags",
    "notify": "from #FLURM lines and `spank_job_env`",
    "license_choice": "the value of `licenses` before the job started",
    "login": "from the credential",
    "memory_is_default": "set when the request omits the value",
    "memory_per_cpu_mib": "one number on the wire for both kinds of memory",
    "memory_per_node_mib": "one number on the wire for both kinds of memory",
    "node_counts": "a list; job info reports a bitmap",
    "notice_port": "the client's port for notifications about its allocation",
    "origin": "from the credential and `spank_job_env`",
    "origin_cluster": "part of the address for the allocation response",
    "partitions": "a list; job info reports one partition for a running job",
    "protocol_version": "from the request header",
    "qos_choices": "a list in `qos` on the wire",
    "requested_priority": "a priority of 0 holds the job",
    "takes_max_time": "set when the request omits the value",
    "response_host": "part of the address for the allocation response",
    "response_pin": "part of the address for the allocation response",
    "response_port": "part of the address for the allocation response",
    "size": "computed from the script",
    "spank_environment": "a list",
    "original_request": "the requested values before a limit changed them",
    "user_id": "from the credential",
    "user_name": "from the credential",
    "limit_overrides": "derived from the privileges of the user who updated the job",
    "x11": "several fields of the allocation request; not in job info",
}
"""The fields that have no row in the table, with the reason."""

_TYPES = {field.name: field.type for kind in (JobSpec, Script) for field in msgspec.structs.fields(kind)}
_DEFAULTS = {field.name: field.default for field in msgspec.structs.fields(JobDescription)}
_SCRIPT_FIELDS = frozenset(Script.__struct_fields__)
_DESC_VALUES = attrgetter(*(field.desc_name for field in FIELDS if field.desc_name))
_DESC_FIELDS = tuple((field.name, field.offset, _TYPES[field.name]) for field in FIELDS if field.desc_name)
_UNSET = tuple(_DEFAULTS[field.desc_name] for field in FIELDS if field.desc_name)
_INFO_FIELDS = tuple(field for field in FIELDS if field.info_name and field.name not in _SCRIPT_FIELDS)
_INFO_VALUES = attrgetter(*(field.name for field in _INFO_FIELDS))
_INFO_DEFAULTS = _INFO_VALUES(JobSpec())


def split_fields(fields: Changes) -> tuple[Changes, Changes]:
    """Split field values into (`JobSpec` fields, `Script` fields)."""
    script_fields = {name: value for name, value in fields.items() if name in _SCRIPT_FIELDS}
    return {name: value for name, value in fields.items() if name not in script_fields}, script_fields


def script_from_desc(record: JobDescription) -> Script:
    """Return the `Script` record of a new job, without the fields that are computed from its contents."""
    return Script(
        name=record.name or "",
        comment=record.comment or None,
        extra=record.extra or None,
        argv=tuple([item for item in record.argv if item is not None]),
        submit_line=record.submit_line or None,
        work_dir=record.work_dir or None,
        std_in=record.std_in or None,
        std_out=record.std_out or None,
        std_err=record.std_err or None,
    )


def fields_from_desc(record: JobDescription) -> Changes:
    """Return the values that a job description sets, keyed by `JobSpec` or `Script` field name."""
    result: Changes = {}
    values = _DESC_VALUES(record)
    for (name, offset, kind), value in compress(zip(_DESC_FIELDS, values, strict=True), map(ne, values, _UNSET)):
        if value == NO_VAL:
            continue
        if kind is bool:
            value = bool(value)
        elif offset:
            value -= offset
        elif value == "" and kind is not str:
            value = None
        result[name] = value
    if record.partition is not None:
        result["partitions"] = tuple(part for part in record.partition.split(",") if part)
    if record.reservation:  # A value of only commas is kept, so that it matches no reservation.
        result["reservation"] = ",".join(filter(None, record.reservation.split(","))) or record.reservation
    if record.pn_min_memory != NO_VAL64:
        result |= _parse_memory(record.pn_min_memory)
    if result.get("tres_per_node") == "gres/":  # An empty --gres=, as sent by clients from 23.11 on.
        result["tres_per_node"] = None
    if result.get("max_nodes") == 0:
        result["max_nodes"] = None
    if record.min_nodes == 0 and result.get("max_nodes"):  # -N 0-2
        result["min_nodes"] = 1
    return result


def _parse_memory(value: int) -> Changes:
    """Convert `pn_min_memory` to a job's per-CPU and per-node memory fields, one of which is None."""
    if value & MEM_PER_CPU:
        return {"memory_per_cpu_mib": value & ~MEM_PER_CPU, "memory_per_node_mib": None}
    return {"memory_per_node_mib": value, "memory_per_cpu_mib": None}


def _report_inputs(spec: JobSpec) -> dict[str, object]:
    """Return a job's inputs as the values of the options that `protocol.job_options.reported_inputs` reads."""
    data, files, continues = [], [], None
    for item in spec.inputs:
        if item.first_job_id:
            continues = Continuation(int(item.source), item.first_job_id)
        elif item.data_id:
            has_target = item.source.rpartition("/")[2].partition("@")[0] != item.path
            data.append(f"{item.source}:{item.path}" if has_target else item.source)
        else:
            files.append(JobPath(item.source, item.source_path or item.path, item.source_path and item.path))
    is_now = any(not (item.needs_success or item.first_job_id) for item in spec.inputs)
    return {
        "data": tuple(data) or None,
        "from_jobs": tuple(files) or None,
        "now": is_now or None,
        "continues": continues,
    }


def spec_to_info(spec: JobSpec) -> JobInfo:
    """Build a `JobInfo` with the fields that all jobs with this spec share."""
    info = replace(_default_info())
    info.boards_per_node = replace(info.boards_per_node)
    _copy_to_info(info, spec, compress(_INFO_FIELDS, map(is_not, _INFO_VALUES(spec), _INFO_DEFAULTS)))
    info.container__2 = info.container  # Clients before 24.05 receive the field twice and keep the second.
    if spec.fault_tolerance is not NO_FAULT_TOLERANCE and (text := format_arguments(asdict(spec.fault_tolerance))):
        info.system_comment = f"{DIRECTIVE} {text}"
    if spec.image_options:
        info.system_comment = "\n".join(filter(None, [info.system_comment, f"{IMAGE_COMMENT}{spec.image_options}"]))
    if spec.inputs:
        line = INPUTS_COMMENT + format_arguments(_report_inputs(spec))
        info.system_comment = "\n".join(filter(None, [info.system_comment, line]))
    return info


@cache
def _default_info() -> JobInfo:
    """Return the cached `JobInfo` of a default `JobSpec`. Callers must copy it before changing it."""
    info = JobInfo(boards_per_node=MultiCoreData(flag=0xFF))
    _copy_to_info(info, JobSpec(), _INFO_FIELDS)
    return info


def _copy_to_info(info: JobInfo, spec: JobSpec, fields: Iterable[JobField]) -> None:
    """Copy the given fields of a job's spec into `info`, with Slurm's values for unset fields."""
    for field in fields:
        value = getattr(spec, field.name)
        if value is None or (field.zero_is_unset and not value):
            value = field.unset
        elif field.offset:  # The first release let `scontrol top` produce out-of-range nice values.
            value = max(0, min(value + field.offset, NO_VAL - 1))
        elif isinstance(value, int):
            value = int(value)
        outer, _, inner = field.info_name.partition(".")
        setattr(getattr(info, outer) if inner else info, inner or outer, value)


def fields_from_info(info: JobInfo) -> Changes:
    """Return the values set in a `JobInfo` from slurmctld, keyed by `JobSpec` or `Script` field name."""
    result: Changes = {}
    for field in FIELDS:
        outer, _, inner = field.info_name.partition(".")
        if not outer:
            continue
        value = getattr(getattr(info, outer), inner) if inner else getattr(info, outer)
        if value in (None, "", "(null)", NO_VAL, NO_VAL16) or value == field.unset:
            continue
        if not value and (field.zero_is_unset or field.offset):
            continue
        if _TYPES[field.name] is bool:
            value = bool(value)
        result[field.name] = value - field.offset if field.offset else value
    return result
