"""What users say of a job, one row a field: where a request has it, and where clients are shown it.

Submissions and updates (`given`), listings (`form`) and the import of a slurmctld's jobs (`told`) go by this table.
What takes more than one field (memory, partitions, whose it is) has a function where it is needed, and stands in
`ELSEWHERE`. A description leaves a field out by the value that the wire's record has by default.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy
from functools import cache
from itertools import compress
from operator import attrgetter, is_not, ne
from typing import NamedTuple

import msgspec

from flurm.core.records.jobs import JobSpec, Script
from protocol.constants import INFINITE16, MEM_PER_CPU, NICE_OFFSET, NO_VAL, NO_VAL16, NO_VAL64
from protocol.messages import JobDescription, JobInfo, MultiCoreData

__all__ = ["ELSEWHERE", "FIELDS", "SHOWN_OF_SCRIPT", "Changes", "Field", "form", "given", "split", "told"]

Changes = dict[str, object]
_MULTI = "boards_per_node"
"""The field of JobInfo that holds a record of its own, of how tasks are laid out."""


class Field(NamedTuple):
    """A field of `JobSpec`, or of `Script`."""

    name: str
    asked: str = ""
    """Of JobDescription; "": not asked by itself."""
    shown: str = ""
    """Of JobInfo, or of MultiCoreData in it; "": not shown, or not as it was asked."""
    none: int | None = None
    """What clients are shown where nothing was asked."""
    zero: bool = False
    """0 stands for nothing as well."""
    offset: int = 0
    """Numbers on the wire are higher by so much."""


def _text(name: str, asked: str | None = None, shown: str | None = None) -> Field:
    """A text; on the wire it is called as here, or as told."""
    asked = name if asked is None else asked
    return Field(name, asked, asked if shown is None else shown)


def _layout(name: str, none: int, asked: str | None = None) -> Field:
    """A number of MultiCoreData."""
    return Field(name, name if asked is None else asked, f"{_MULTI}.{name}", none, zero=True)


FIELDS = (
    # What it is called, what it runs, where its output goes
    _text("name"),
    _text("comment"),
    _text("extra"),
    _text("submit_line"),
    _text("work_dir"),
    _text("std_in", shown=""),
    _text("std_out", shown=""),
    _text("std_err", shown=""),
    Field("open_mode", "open_mode"),
    _text("container"),
    # Whose it is, and on what account
    _text("account"),
    _text("qos"),
    _text("wckey"),
    _text("admin_comment"),
    _text("mcs_label"),
    Field("submit_host", shown="alloc_node"),
    Field("submit_sid", shown="alloc_sid"),
    # How much it needs
    Field("num_tasks", "num_tasks"),
    Field("min_nodes", "min_nodes"),
    Field("max_nodes", "max_nodes"),
    Field("min_cpus", "min_cpus"),
    Field("max_cpus", "max_cpus", "max_cpus", 0, zero=True),
    Field("cpus_per_task", "cpus_per_task"),
    Field("min_cpus_per_node", "pn_min_cpus"),
    Field("tmp_disk_mib", "pn_min_tmp_disk", "pn_min_tmp_disk"),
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
    # On which nodes
    _text("features"),
    _text("prefer"),
    _text("clusters", shown=""),
    _text("cluster_features"),
    _text("batch_features"),
    _text("required_nodes", "req_nodes"),
    _text("excluded_nodes", "exc_nodes"),
    _text("reservation", "reservation", "resv_name"),
    Field("contiguous", "contiguous", "contiguous"),
    Field("exclusive", "shared", "shared", NO_VAL16),
    Field("overcommit", "overcommit"),
    Field("req_switch", "req_switch", "req_switch"),
    Field("wait_for_switch_s", "wait4switch", "wait4switch"),
    Field("reboot", "reboot", "reboot"),
    Field("core_spec", "core_spec", "core_spec", NO_VAL16),
    # How its tasks are laid out
    Field("ntasks_per_node", "ntasks_per_node", "ntasks_per_node", 0, zero=True),
    Field("ntasks_per_tres", "ntasks_per_tres", "ntasks_per_tres", 0, zero=True),
    _layout("ntasks_per_board", 0),
    _layout("ntasks_per_socket", INFINITE16),
    _layout("ntasks_per_core", INFINITE16),
    _layout("boards_per_node", 0),
    _layout("sockets_per_board", 0),
    _layout("sockets_per_node", NO_VAL16),
    _layout("cores_per_socket", NO_VAL16),
    _layout("threads_per_core", NO_VAL16),
    _layout("plane_size", 0),
    Field("task_distribution", "task_dist"),
    _text("network"),
    _text("cpu_bind", shown=""),
    Field("cpu_bind_type", "cpu_bind_type"),
    _text("mem_bind", shown=""),
    Field("mem_bind_type", "mem_bind_type"),
    Field("cpu_freq_min", "cpu_freq_min", "cpu_freq_min", NO_VAL),
    Field("cpu_freq_max", "cpu_freq_max", "cpu_freq_max", NO_VAL),
    Field("cpu_freq_governor", "cpu_freq_gov", "cpu_freq_gov", NO_VAL),
    # When, for how long, and what then
    Field("time_limit_min", "time_limit"),
    Field("time_min_min", "time_min", "time_min", 0, zero=True),
    Field("begin_s", "begin_time"),
    Field("deadline_s", "deadline", "deadline"),
    Field("nice", "nice", "nice", offset=NICE_OFFSET),
    Field("site_factor", "site_factor", "site_factor", offset=NICE_OFFSET),
    Field("requeue", "requeue", "requeue"),
    Field("immediate", "immediate"),
    Field("kill_on_node_fail", "kill_on_node_fail"),
    Field("oom_kill_step", "oom_kill_step", "oom_kill_step", NO_VAL16),
    Field("wait_all_nodes", "wait_all_nodes"),
    Field("delay_boot_s", "delay_boot", "delay_boot"),
    Field("warn_signal", "warn_signal"),
    Field("warn_time_s", "warn_time"),
    Field("warn_flags", "warn_flags"),
    Field("mail_type", "mail_type", "mail_type"),
    _text("mail_user", shown=""),
    # What is measured of it
    Field("profile", "profile", "profile", 0, zero=True),
    _text("acctg_freq", shown=""),
)

ELSEWHERE = {
    "argv": "a list; clients are shown the command",
    "bit_flags": "some follow from how the job stands",
    "buffer_bytes": "from the directives of its burst buffer",
    "buffer_pool": "from the directives of its burst buffer",
    "cronspec": "from a crontab",
    "digest": "made of the script",
    "environment_digest": "made of the environment",
    "group_id": "from the credential",
    "group_proven": "from the credential",
    "kill_invalid_dependency": "from the flags",
    "license_choice": "is what `licenses` was before the job started",
    "login": "from the credential",
    "memory_is_default": "follows from what is not asked",
    "memory_per_cpu_mib": "one number on the wire for both kinds of memory",
    "memory_per_node_mib": "one number on the wire for both kinds of memory",
    "node_counts": "a list, of which clients are shown a bitmap",
    "notice_port": "where an allocation's end is told",
    "origin_cluster": "where an allocation is answered",
    "partitions": "a list; of a job that runs, one is shown",
    "protocol_version": "of the request",
    "requested_priority": "a priority of 0 holds",
    "takes_max_time": "follows from what is not asked",
    "response_host": "where an allocation is answered",
    "response_port": "where an allocation is answered",
    "size": "of the script",
    "spank_environment": "a list",
    "unwidened": "is what was asked for before a limit changed it",
    "user_id": "from the credential",
    "user_name": "from the credential",
    "waivers": "follow from who has changed it",
    "x11": "several fields of an allocation's request, and shown to nobody",
}
"""Fields that no row can say, and why."""

_TYPES = {field.name: field.type for kind in (JobSpec, Script) for field in msgspec.structs.fields(kind)}
_DEFAULTS = {field.name: field.default for field in msgspec.structs.fields(JobDescription)}
_OF_SCRIPT = frozenset(Script.__struct_fields__)
_VALUES = attrgetter(*(field.asked for field in FIELDS if field.asked))
_ASKED = tuple((field.name, field.offset, _TYPES[field.name]) for field in FIELDS if field.asked)
_UNSAID = tuple(_DEFAULTS[field.asked] for field in FIELDS if field.asked)
_SHOWN = tuple(field for field in FIELDS if field.shown and field.name not in _OF_SCRIPT)
_SHOWN_VALUES = attrgetter(*(field.name for field in _SHOWN))
_SHOWN_DEFAULTS = _SHOWN_VALUES(JobSpec())
SHOWN_OF_SCRIPT = {field.name: field.shown for field in FIELDS if field.shown and field.name in _OF_SCRIPT}
"""Fields of `Script` that clients are shown as they are, with their names in JobInfo."""


def split(fields: Changes) -> tuple[Changes, Changes]:
    """Fields of `JobSpec`, and those of `Script`."""
    own = {name: value for name, value in fields.items() if name in _OF_SCRIPT}
    return {name: value for name, value in fields.items() if name not in own}, own


def given(record: JobDescription) -> Changes:
    """The fields that a description gives a value for, by name, in the core's terms."""
    found: Changes = {}
    values = _VALUES(record)
    for (name, offset, kind), value in compress(zip(_ASKED, values, strict=True), map(ne, values, _UNSAID)):
        if value == NO_VAL:
            continue
        if kind is bool:
            value = bool(value)
        elif offset:
            value -= offset
        elif value == "" and kind is not str:
            value = None
        found[name] = value
    if record.partition is not None:
        found["partitions"] = tuple(part for part in record.partition.split(",") if part)
    if record.reservation:  # commas alone name none that there is
        found["reservation"] = ",".join(filter(None, record.reservation.split(","))) or record.reservation
    if record.pn_min_memory != NO_VAL64:
        found |= _memory(record.pn_min_memory)
    if found.get("tres_per_node") == "gres/":  # --gres= as clients from 23.11 on send it
        found["tres_per_node"] = None
    if found.get("max_nodes") == 0:
        found["max_nodes"] = None
    if record.min_nodes == 0 and found.get("max_nodes"):  # -N 0-2
        found["min_nodes"] = 1
    return found


def _memory(value: int) -> Changes:
    if value & MEM_PER_CPU:
        return {"memory_per_cpu_mib": value & ~MEM_PER_CPU, "memory_per_node_mib": None}
    return {"memory_per_node_mib": value, "memory_per_cpu_mib": None}


def form(spec: JobSpec) -> JobInfo:
    """What clients are shown of every job that asks for this."""
    info = copy(_form_of_nothing())
    info.boards_per_node = copy(info.boards_per_node)
    _show(info, spec, compress(_SHOWN, map(is_not, _SHOWN_VALUES(spec), _SHOWN_DEFAULTS)))
    info.container__2 = info.container  # clients before 24.05 are told it twice, and keep the second
    return info


@cache
def _form_of_nothing() -> JobInfo:
    info = JobInfo(boards_per_node=MultiCoreData(flag=0xFF))
    _show(info, JobSpec(), _SHOWN)
    return info


def _show(info: JobInfo, spec: JobSpec, fields: Iterable[Field]) -> None:
    for field in fields:
        value = getattr(spec, field.name)
        if value is None or (field.zero and not value):
            value = field.none
        elif field.offset:  # the first release let `scontrol top` make any nice value
            value = max(0, min(value + field.offset, NO_VAL - 1))
        elif isinstance(value, bool | int):
            value = int(value)
        outer, _, inner = field.shown.partition(".")
        setattr(getattr(info, outer) if inner else info, inner or outer, value)


def told(info: JobInfo) -> Changes:
    """The fields that a slurmctld's clients are told a value for, by name."""
    found: Changes = {}
    for field in FIELDS:
        outer, _, inner = field.shown.partition(".")
        if not outer:
            continue
        value = getattr(getattr(info, outer), inner) if inner else getattr(info, outer)
        if value in (None, "", "(null)", NO_VAL, NO_VAL16) or value == field.none:
            continue
        if not value and (field.zero or field.offset):
            continue
        if _TYPES[field.name] is bool:
            value = bool(value)
        found[field.name] = value - field.offset if field.offset else value
    return found
