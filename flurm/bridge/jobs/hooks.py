"""A job as site hooks see it: fields by the names that Slurm documents for job_submit, to be read and written.

`JobView` is a job description on its way in; `job_fields` and `partitions_for` read records by the same kind of names.
What hooks are, when they run and what bounds them: actors.net.job_submit.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Any

import msgspec

from flurm.bridge import users
from flurm.bridge.context import Context
from flurm.bridge.jobs.admission import host_of_client
from flurm.bridge.jobs.owner import named
from flurm.bridge.rights import closed_by_group
from flurm.bridge.shown.jobs import job_info
from flurm.bridge.shown.partitions import partition_info
from flurm.core.places.asks import TEXTS
from flurm.core.policy.terms import terms_of
from flurm.core.records.case import lowered
from flurm.core.records.jobs import Job
from flurm.core.records.scheduling import Payer
from protocol import constants
from protocol.constants import (
    ALLOC_SID_ADMIN_HOLD,
    ALLOC_SID_USER_HOLD,
    INFINITE,
    MEM_PER_CPU,
    NICE_OFFSET,
    NO_VAL,
    NO_VAL64,
    PartitionFlag,
)
from protocol.errno import Errno
from protocol.messages import JobDescription
from protocol.schema import Field, If, Scalar, epoch

__all__ = ["CONSTANTS", "JobView", "Refused", "Verdict", "job_fields", "memory_fields", "partitions_for"]

SUCCESS = 0
ERROR = -1

CONSTANTS: dict[str, int] = {
    name: int(getattr(constants, name))
    for name in (
        "INFINITE", "INFINITE64", "MEM_PER_CPU", "NICE_OFFSET", "NO_VAL", "NO_VAL16", "NO_VAL64", "NO_VAL8",
        "SHARED_FORCE",
    )
    if hasattr(constants, name)
}  # fmt: skip
CONSTANTS |= {
    "SUCCESS": SUCCESS, "ERROR": ERROR, "FAILURE": ERROR,
    "ALLOC_SID_ADMIN_HOLD": int(ALLOC_SID_ADMIN_HOLD), "ALLOC_SID_USER_HOLD": int(ALLOC_SID_USER_HOLD),
    "JOB_SHARED_NONE": 0, "JOB_SHARED_OK": 1, "JOB_SHARED_USER": 2, "JOB_SHARED_MCS": 3,
}  # fmt: skip
CONSTANTS |= {
    f"{prefix}{flag.name}": int(flag)
    for kind, prefix, names in (
        (constants.JobFlag, "", ("KILL_INV_DEP", "NO_KILL_INV_DEP", "SPREAD_JOB", "USE_MIN_NODES",
                                 "GRES_DISABLE_BIND", "GRES_ENFORCE_BIND", "GRES_ALLOW_TASK_SHARING",
                                 "GRES_MULT_TASKS_PER_SHARING", "GRES_ONE_TASK_PER_SHARING", "STEPMGR_ENABLED")),
    )
    for flag in kind
    if flag.name in names
}  # fmt: skip
CONSTANTS |= {f"MAIL_{flag.name}": int(flag) for flag in constants.MailFlag}
CONSTANTS |= {code.name: int(code) for code in Errno}


class Refused(Exception):
    """Raised by a Python hook: the request is turned down with this number and this text for its user."""

    def __init__(self, code: int | str = ERROR, message: str = "") -> None:
        text = code if isinstance(code, str) else message
        super().__init__(text)
        self.code, self.message = ERROR if isinstance(code, str) else int(code), text


class Verdict(msgspec.Struct):
    """What hooks say of a request: a number that refuses it (0 lets it pass), and lines for its user."""

    code: int = 0
    message: str | None = None
    failure: str | None = None
    """What went wrong with the hooks themselves, for administrators."""


_DEFAULTS = JobDescription()
_ALIASES = {
    "gres": "tres_per_node", "min_cpus_per_node": "pn_min_cpus", "ntasks_per_gpu": "ntasks_per_tres",
    "oversubscribe": "shared",
}  # fmt: skip
_OF_ACCOUNTS = ("default_account", "default_qos", "assoc_qos", "assoc_comment")
_HAS_KIND = re.compile(r"gres[:/]|license/|cpu[:=]")
_COUNTS = {"argc": "argv", "env_size": "environment", "spank_job_env_size": "spank_job_env"}
_READ_ONLY = frozenset({"user_id", "user_name", "group_id", "alloc_sid", *_COUNTS})


class JobView:
    """A job description by Slurm's names. Reading a name that there is not gives None; writing it raises KeyError."""

    def __init__(self, record: JobDescription, context: Context, part: int | None = None) -> None:
        self._record, self._context, self._part = record, context, part

    def get(self, name: str) -> Any:
        """The value of a field; NO_VAL and its kin, or None, where the user gave none."""
        record = self._record
        match name:
            case "user_id":
                return named(record, self._context).uid
            case "group_id":
                return named(record, self._context).gid
            case "user_name":
                return self._context.user_name(self.get("user_id"))
            case "min_mem_per_cpu" | "min_mem_per_node":
                return memory_fields("min", record.pn_min_memory)[name]
            case "site_factor" if record.site_factor != NO_VAL:
                return record.site_factor - NICE_OFFSET
            case "alloc_node":
                return host_of_client(self._context) or record.alloc_node
            case "het_job_offset" | "pack_job_offset":
                return NO_VAL if self._part is None else self._part
            case "cron_job":
                return bool(record.crontab_entry.cronspec)
            case "environment":
                return {k: v for k, _, v in (each.partition("=") for each in record.environment if each)}
        if name in _OF_ACCOUNTS:
            return self._of_accounts().get(name) or None
        if name in _COUNTS:
            return len(getattr(record, _COUNTS[name]))
        found = getattr(record, _ALIASES.get(name, name), None)
        return found if isinstance(found, int | str | list) else None

    def _of_accounts(self) -> dict[str, str]:
        """What the accounts say of the job's user, and of the association that it would be charged to as it is now."""
        cluster, record, uid = self._context.cluster, self._record, self.get("user_id")
        registry, partition = cluster.registry, (record.partition or "").partition(",")[0]
        user = registry.user_with(uid) if cluster.accounting.is_named else None
        if user is None:
            return {}
        found = {"default_account": user.default_accounts.get(lowered(cluster.settings.cluster_name), "")}
        for his in terms_of(cluster, Payer(uid, user.name, record.account, None, partition), partition).lineage[:1]:
            names = {each.id: each.name for each in registry.qos.values() if not each.deleted}
            found["default_qos"] = names.get(registry.default_qos_of(his), "")
            found["assoc_qos"] = ",".join(sorted(names[each] for each in registry.qos_of(his) if each in names))
            found["assoc_comment"] = his.comment
        return found

    def set(self, name: str, value: Any) -> None:
        """Change a field. Raises KeyError for a name that there is not, or is not to be changed; ValueError, TypeError
        for a value of another kind, or one that the field has no room for."""
        record, field = self._record, _ALIASES.get(name, name)
        match name:
            case "min_mem_per_cpu" | "min_mem_per_node":
                number = _number("pn_min_memory", value)
                record.pn_min_memory = number | MEM_PER_CPU if name == "min_mem_per_cpu" else number
                return
            case "site_factor" if value not in (None, NO_VAL):
                value = float(value) + NICE_OFFSET
            case "environment":
                record.environment = [f"{key}={_text(text)}" for key, text in dict(value).items()]
                return
        if name in _READ_ONLY or field not in JobDescription.__struct_fields__:
            raise KeyError(name)
        if field in _BITS:
            setattr(record, field, _number(field, value))
        elif getattr(_DEFAULTS, field) is None:
            text = None if value is None or (field, value) == ("partition", "") else _text(value)
            setattr(record, field, _with_kinds(text) if text and field in TEXTS else text)
        else:
            raise KeyError(name)

    def set_environment(self, name: str, value: str | float | None) -> None:
        """Set one variable of the job's environment, or take it away."""
        self.set("environment", {k: v for k, v in self.get("environment").items() if k != name} | (
            {} if value is None else {name: value}
        ))  # fmt: skip

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return self.get(name)

    def __setattr__(self, name: str, value: Any) -> None:
        if name.startswith("_"):
            object.__setattr__(self, name, value)
        else:
            self.set(name, value)


def partitions_for(context: Context, user_id: int) -> dict[str, dict[str, Any]]:
    """The partitions that are open to a user, by name, each with its fields."""
    found, closed = {}, closed_by_group(context.cluster, user_id)
    for partition in context.cluster.partitions.values():
        is_closed = partition.disable_root_jobs if user_id == 0 else partition.root_only and context.uid != 0
        if not is_closed and partition.name not in closed:
            fields = _plain(partition_info(context.cluster, partition))
            fields["flag_default"] = int(bool(fields["flags"] & PartitionFlag.DEFAULT))
            found[partition.name] = fields
    return found


def job_fields(context: Context, job: Job) -> dict[str, Any]:
    """An existing job, by Slurm's names."""
    return _plain(job_info(context.cluster, job, context.version, 0, users.user_name))


def memory_fields(stem: str, value: int) -> dict[str, int | None]:
    """Memory as it travels, by the names `stem_mem_per_cpu` and `stem_mem_per_node`, of which one at most counts."""
    per = None if value == NO_VAL64 else "cpu" if value & MEM_PER_CPU else "node"
    return {f"{stem}_mem_per_{each}": value & ~MEM_PER_CPU if each == per else None for each in ("cpu", "node")}


def _number(field: str, value: Any) -> int:
    """As the field holds it: a job with any other could be shown to no client. -1 is INFINITE, as in C, and NO_VAL and
    INFINITE of a wider field are its own. Raises ValueError, TypeError."""
    if value is None:
        return int(getattr(_DEFAULTS, field))
    number, top = value if isinstance(value, int) else float(value), 1 << _BITS[field]
    if number == -1 or top <= number == INFINITE:
        return top - 1
    if number == float(NO_VAL64) or top <= number == NO_VAL:  # the nearest that Lua has
        return top - 2
    if not 0 <= number < top:
        raise ValueError(f"value {value} is out of range for job field {field}")
    return int(number)


def _text(value: Any) -> str:
    """Numbers as Lua writes them."""
    return f"{value:.14g}" if isinstance(value, float) else str(value)


def _bits_in(entries: Iterable[object]) -> Iterator[tuple[str, int]]:
    for each in entries:
        if isinstance(each, If):
            yield from _bits_in((*each.then, *each.otherwise))
        elif isinstance(each, Field) and isinstance(each.type, Scalar):
            yield each.name, each.type.width * 8 - (each.type is epoch)


_BITS = dict(sorted(_bits_in(JobDescription.WIRE), key=itemgetter(1)))
"""Of each number of a description, where it is widest."""


def _with_kinds(text: str) -> str:
    """`gres/gpu:2` for `gpu:2`, as scripts write it."""
    return ",".join(word if _HAS_KIND.match(word) else f"gres/{word}" for word in text.split(",") if word)


def _plain(record: Any) -> dict[str, Any]:
    values = ((name, getattr(record, name)) for name in record.__struct_fields__)
    return {n: int(v) if isinstance(v, bool) else v for n, v in values if isinstance(v, int | float | str)}
