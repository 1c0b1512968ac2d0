"""Jobs as job submit plugins see them, with the field names that Slurm documents for job_submit.

`JobView` reads and writes an incoming job description. `job_fields` and `partitions_for` expose existing records under
Slurm's names. See `flurm.controller.job_submit` for when plugins run and how they are limited.
"""

import re
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Any

import msgspec

from flurm.bridge.authorization import partitions_denied_to_user
from flurm.bridge.context import Context
from flurm.bridge.info.jobs import job_info
from flurm.bridge.info.partitions import partition_info
from flurm.bridge.jobs.owner import requested_owner
from flurm.bridge.jobs.partition_access import client_host
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.records.jobs import Job
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.scheduling import LimitKey
from flurm.core.select.gres_request import TRES_FIELDS
from flurm.slurm import name_service
from flurm.slurm.gres_spelling import GresSpelling, respell
from flurm.slurm.lua.script_constants import CONSTANTS, ERROR, SUCCESS
from protocol.constants import (
    INFINITE,
    MEM_PER_CPU,
    NICE_OFFSET,
    NO_VAL,
    NO_VAL16,
    NO_VAL64,
    PartitionFlag,
)
from protocol.messages import JobDescription
from protocol.schema import Field, If, Scalar, epoch

__all__ = [
    "CONSTANTS",
    "ERROR",
    "SUCCESS",
    "JobView",
    "PluginResult",
    "Refused",
    "job_fields",
    "memory_fields",
    "partitions_for",
]


class Refused(Exception):
    """Raised by a Python job submit plugin to reject a request with an error code and a user message."""

    def __init__(self, code: int | str = ERROR, message: str = "") -> None:
        """Store the Slurm error code and the user's message with which a job submit plugin rejects a job.

        If `code` is a string, it is the message, and the code is the generic ERROR.
        """
        text = code if isinstance(code, str) else message
        super().__init__(text)
        self.code, self.message = ERROR if isinstance(code, str) else int(code), text


class PluginResult(msgspec.Struct):
    """The result of the job submit plugins: an error code (0 accepts) and a message for the user."""

    code: int = 0
    message: str | None = None
    failure: str | None = None
    """An error in the plugins themselves, for administrators."""


_DEFAULTS = JobDescription()
_ALIASES = {
    "gres": "tres_per_node", "min_cpus_per_node": "pn_min_cpus", "ntasks_per_gpu": "ntasks_per_tres",
    "oversubscribe": "shared",
}  # fmt: skip
_ACCOUNTING_FIELDS = ("default_account", "default_qos", "assoc_qos", "assoc_comment")
_TRES_PREFIX = re.compile(r"gres[:/]|license/|cpu[:=]")
_COUNTS = {"argc": "argv", "env_size": "environment", "spank_job_env_size": "spank_job_env"}
_READ_ONLY = frozenset({"user_id", "user_name", "group_id", "alloc_sid", *_COUNTS})


class JobView:
    """A job description as job submit plugins read and write it, with Slurm's field names.

    Reading an unknown field returns None. Writing one raises KeyError.
    """

    def __init__(self, record: JobDescription, context: Context, part: int | None = None) -> None:
        """Wrap a job description for a job submit plugin, whose writes change `record` in place.

        `part` is the component's offset in a heterogeneous job, or None for an ordinary job.
        """
        self._record, self._context, self._het_offset = record, context, part
        self._spelling = GresSpelling.EQUALS

    def with_spelling(self, spelling: GresSpelling) -> JobView:
        """Return a view of the same job description that shows GRES requests in the given spelling."""
        view = JobView(self._record, self._context, self._het_offset)
        view._spelling = spelling
        return view

    def get(self, name: str) -> Any:
        """Return a job description field by its job_submit name. If unset, it is None or a NO_VAL value."""
        record = self._record
        match name:
            case "user_id":
                return requested_owner(record, self._context).uid
            case "group_id":
                return requested_owner(record, self._context).gid
            case "user_name":
                return self._context.user_name(self.get("user_id"))
            case "min_mem_per_cpu" | "min_mem_per_node":
                return memory_fields("min", record.pn_min_memory)[name]
            case "site_factor" if record.site_factor != NO_VAL:
                return record.site_factor - NICE_OFFSET
            case "alloc_node":
                return client_host(self._context) or record.alloc_node
            case "het_job_offset" | "pack_job_offset":
                return NO_VAL if self._het_offset is None else self._het_offset
            case "cron_job":
                return bool(record.crontab_entry.cronspec)
            case "environment":
                return {k: v for k, _, v in (entry.partition("=") for entry in record.environment if entry)}
        if name in _ACCOUNTING_FIELDS:
            return self._accounting_fields().get(name) or None
        if name in _COUNTS:
            return len(getattr(record, _COUNTS[name]))
        value = getattr(record, _ALIASES.get(name, name), None)
        if isinstance(value, str):
            return respell(name, value, self._spelling, 0 if record.cpus_per_task == NO_VAL16 else record.cpus_per_task)
        return value if isinstance(value, int | list) else None

    def _accounting_fields(self) -> dict[str, str]:
        """Return the user's default account and details of the association that the job would now use."""
        cluster, record, uid = self._context.cluster, self._record, self.get("user_id")
        registry, partition = cluster.registry, (record.partition or "").partition(",")[0]
        user = registry.user_by_uid(uid) if cluster.accounting.is_configured else None
        if user is None:
            return {}
        fields = {"default_account": user.default_accounts.get(ascii_lower(cluster.settings.cluster_name), "")}
        for assoc in effective_limits_of(
            cluster, LimitKey(uid, user.name, record.account, None, partition), partition
        ).lineage[:1]:
            names = {qos.id: qos.name for qos in registry.qos.values() if not qos.deleted}
            fields["default_qos"] = names.get(registry.default_qos_of(assoc), "")
            fields["assoc_qos"] = ",".join(
                sorted(names[qos] for qos in registry.allowed_qos_ids(assoc) if qos in names)
            )
            fields["assoc_comment"] = assoc.comment
        return fields

    def set(self, name: str, value: Any) -> None:
        """Set a job description field by its job_submit name.

        Raises KeyError for an unknown or read-only field, and ValueError or TypeError for a value that has the wrong
        type or is out of range.
        """
        record, field = self._record, _ALIASES.get(name, name)
        match name:
            case "min_mem_per_cpu" | "min_mem_per_node":
                number = _coerce_integer("pn_min_memory", value)
                record.pn_min_memory = number | MEM_PER_CPU if name == "min_mem_per_cpu" else number
                return
            case "site_factor" if value not in (None, NO_VAL):
                value = float(value) + NICE_OFFSET
            case "environment":
                record.environment = [f"{key}={_to_string(text)}" for key, text in dict(value).items()]
                return
        if name in _READ_ONLY or field not in JobDescription.__struct_fields__:
            raise KeyError(name)
        if field in _FIELD_BITS:
            setattr(record, field, _coerce_integer(field, value))
        elif getattr(_DEFAULTS, field) is None:
            text = None if value is None or (field, value) == ("partition", "") else _to_string(value)
            setattr(record, field, _add_gres_prefix(text) if text and field in TRES_FIELDS else text)
        else:
            raise KeyError(name)

    def set_environment(self, name: str, value: str | float | None) -> None:
        """Set one variable of the job's environment, or remove it if `value` is None."""
        self.set("environment", {k: v for k, v in self.get("environment").items() if k != name} | (
            {} if value is None else {name: value}
        ))  # fmt: skip

    def __getattr__(self, name: str) -> Any:
        """Read a job description field as an attribute. An unknown public name gives None."""
        if name.startswith("_"):
            raise AttributeError(name)
        return self.get(name)

    def __setattr__(self, name: str, value: Any) -> None:
        """Write a job description field as an attribute. Names starting with `_` are ordinary attributes."""
        if name.startswith("_"):
            object.__setattr__(self, name, value)
        else:
            self.set(name, value)


def partitions_for(context: Context, user_id: int) -> dict[str, dict[str, Any]]:
    """Return, for job submit plugins, the fields of each partition that a user may use, by name."""
    partitions, denied = {}, partitions_denied_to_user(context.cluster, user_id)
    for partition in context.cluster.partitions.values():
        is_denied = partition.disable_root_jobs if user_id == 0 else partition.root_only and context.uid != 0
        if not is_denied and partition.name not in denied:
            fields = _scalar_fields(partition_info(context.cluster, partition))
            fields["flag_default"] = int(bool(fields["flags"] & PartitionFlag.DEFAULT))
            partitions[partition.name] = fields
    return partitions


def job_fields(context: Context, job: Job) -> dict[str, Any]:
    """Return an existing job's fields under their Slurm names, for job submit plugins."""
    return _scalar_fields(job_info(context.cluster, job, context.version, 0, name_service.user_name))


def memory_fields(prefix: str, value: int) -> dict[str, int | None]:
    """Split a wire memory value into `PREFIX_mem_per_cpu` and `PREFIX_mem_per_node`. At most one is set."""
    per = None if value == NO_VAL64 else "cpu" if value & MEM_PER_CPU else "node"
    return {f"{prefix}_mem_per_{unit}": value & ~MEM_PER_CPU if unit == per else None for unit in ("cpu", "node")}


def _coerce_integer(field: str, value: Any) -> int:
    """Convert a job submit plugin's value to an integer that fits the job description's `field`.

    Raises ValueError or TypeError, because a job with an out-of-range value could not be sent to any client. None
    unsets the field, and -1 means INFINITE, as in C. The NO_VAL and INFINITE of a wider type map to the field's own.
    """
    if value is None:
        return int(getattr(_DEFAULTS, field))
    number, limit = value if isinstance(value, int) else float(value), 1 << _FIELD_BITS[field]
    if number == -1 or limit <= number == INFINITE:
        return limit - 1
    if number == float(NO_VAL64) or limit <= number == NO_VAL:  # Lua can only approximate NO_VAL64.
        return limit - 2
    if not 0 <= number < limit:
        raise ValueError(f"value {value} is out of range for job field {field}")
    return int(number)


def _to_string(value: Any) -> str:
    """Convert a value to a string, formatting numbers as Lua does."""
    return f"{value:.14g}" if isinstance(value, float) else str(value)


def _iter_field_bits(entries: Iterable[object]) -> Iterator[tuple[str, int]]:
    """Yield (name, usable bits) for each scalar field of a wire schema."""
    for entry in entries:
        if isinstance(entry, If):
            yield from _iter_field_bits((*entry.then, *entry.otherwise))
        elif isinstance(entry, Field) and isinstance(entry.type, Scalar):
            yield entry.name, entry.type.width * 8 - (entry.type is epoch)


_FIELD_BITS = dict(sorted(_iter_field_bits(JobDescription.WIRE), key=itemgetter(1)))
"""The largest width of each numeric description field in any protocol version."""


def _add_gres_prefix(text: str) -> str:
    """Convert GRES entries such as `gpu:2`, as job submit scripts write them, to `gres/gpu:2`."""
    return ",".join(item if _TRES_PREFIX.match(item) else f"gres/{item}" for item in text.split(",") if item)


def _scalar_fields(record: Any) -> dict[str, Any]:
    """Return a record's numeric and string fields as a dictionary, with booleans as integers."""
    values = ((name, getattr(record, name)) for name in record.__struct_fields__)
    return {n: int(v) if isinstance(v, bool) else v for n, v in values if isinstance(v, int | float | str)}
