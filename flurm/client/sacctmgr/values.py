"""What can be set and shown of associations, accounts, users, QOS and clusters: a row for each word."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from flurm.accounting.tres import amounts
from flurm.bridge.times import full_span, parse_minutes
from flurm.client.accounting.asking import IN_MIB, Accounts, parts
from flurm.client.accounting.table import fraction, named
from flurm.client.federation import STATES, state_text
from flurm.config.values import memory_mib
from flurm.core.records.case import lowered
from flurm.core.records.registry import AS_PARENT, CPU, LEVELS, MEMORY, NODE
from protocol.constants import INFINITE, INFINITE64, NO_VAL, PreemptMode
from protocol.dbd_constants import ClusterClass, QosFlag
from protocol.messages import DbCluster

__all__ = [
    "CLASS",
    "FEATURES",
    "FED_STATE",
    "OF_ACCOUNTS",
    "OF_ASSOCIATIONS",
    "OF_CLUSTERS",
    "OF_FEDERATIONS",
    "OF_ONE_TRES",
    "OF_QOS",
    "OF_USERS",
    "SIGNED",
    "Value",
    "one_of",
]

_LEVELS = {name: level for level, name in LEVELS.items()}
_QOS_FLAGS = {
    "DenyOnLimit": QosFlag.DENY_LIMIT, "EnforceUsageThreshold": QosFlag.ENFORCE_USAGE_THRES,
    "NoReserve": QosFlag.NO_RESERVE, "PartitionMaxNodes": QosFlag.PART_MAX_NODE,
    "PartitionMinNodes": QosFlag.PART_MIN_NODE, "OverPartQOS": QosFlag.OVER_PART_QOS,
    "PartitionTimeLimit": QosFlag.PART_TIME_LIMIT, "RequiresReservation": QosFlag.REQ_RESV, "NoDecay": QosFlag.NO_DECAY,
    "UsageFactorSafe": QosFlag.USAGE_FACTOR_SAFE, "Relative": QosFlag.RELATIVE,
}  # fmt: skip
_ENDINGS = (
    ("PerUser", "PU"), ("PerAccount", "PA"), ("PerAccount", "PerAcct"), ("PerJob", "PJ"), ("PerNode", "PN"),
)  # fmt: skip
_CLASSIFIED = 0x100
_CLASSES = {each.name.title(): int(each) for each in ClusterClass}
_PREEMPT_MODES = {"cluster": 0} | {
    name: int(PreemptMode[name.upper()]) for name in ("gang", "within", "cancel", "requeue", "suspend")
}


class Kind(NamedTuple):
    """How a value is read, which raises ValueError, and how it is shown."""

    read: Callable[[str, Accounts], object]
    shown: Callable[[Any, Accounts], object]


def _count(text: str, asked: Accounts) -> int:
    if not re.fullmatch("-1|[0-9]{1,10}", text) or int(text) >= NO_VAL:
        raise ValueError(f"'{text}' is not a valid count; use a whole number, or -1 to clear the value")
    return int(text) & INFINITE


def _tres(text: str, asked: Accounts) -> str:
    if re.search("[+-]=", text):
        raise ValueError(f"'{text}': relative TRES changes are not supported; specify the new amount, as in cpu=8")
    pairs = (each.partition("=") for each in parts(text))
    return ",".join(_amount(asked.id_of("tres", name), n, asked) for name, _, n in pairs)


def _amount(kind: int, text: str, asked: Accounts) -> str:
    """Memory is kept in MiB; of all else `2k` is 2048. Slurm shows 1536 MiB as `1.50G`."""
    if found := re.fullmatch(r"([0-9]{1,9})\.50?([kmgtp])", text.lower()):
        text = f"{1024 * int(found[1]) + 512}{' kmgt'['kmgtp'.index(found[2])].strip()}"
    if text == "-1" or asked.tres[kind] in IN_MIB:
        return f"{kind}={INFINITE64 if text == '-1' else memory_mib(text)}"
    if not (found := re.fullmatch("([0-9]{1,18})([kmgt]?)", text.lower())):
        raise ValueError(f"{asked.tres[kind]}={text}: expected a count such as 500 or 2k, or -1 to clear the limit")
    return f"{kind}={int(found[1]) * 1024 ** ' kmgt'.index(found[2] or ' ')}"


def one_of(kind: int) -> Kind:
    """A limit on one TRES under a word of its own, as they all had before there were TRES."""

    def shown(written: str | None, _: object) -> object:
        amount = amounts(written).get(kind, -1)
        return None if amount < 0 else amount

    return Kind(lambda text, asked: _amount(kind, text, asked), shown)


def _signed(text: str, asked: Accounts) -> list[str]:
    sign = text[0] if text.startswith(("+", "-")) else ""
    return [f"{sign}{each}" for each in parts(text[len(sign) :])]


def _qos(text: str, asked: Accounts) -> list[str]:
    """The sign of the first counts for all that have none."""
    if text == "-1":  # it would take away the QOS that has this number
        raise ValueError("-1 does not clear a QOS list; use an empty value, as in qos=")
    sign = text[0] if text.startswith(("+", "-")) else ""
    signed = ((each[0], each[1:]) if sign and each[0] in "+-" else (sign, each) for each in parts(text[len(sign) :]))
    return [f"{its}{asked.id_of('qos', name)}" for its, name in signed] or [""]


def _qos_names(ids: list[str] | None, asked: Accounts) -> str:
    """As they were set, ids have a sign."""
    signed = ((each.rstrip("0123456789"), each.lstrip("+-")) for each in ids or () if each)
    return ",".join(sorted(f"{sign}{asked.qos.get(int(number), number)}" for sign, number in signed))


def _qos_flags(text: str, asked: Accounts) -> int:
    if text == "-1":
        return int(QosFlag.REMOVE) | (QosFlag.NOTSET.value - 1)
    words = _signed(text, asked)
    how = {"+": QosFlag.ADD, "-": QosFlag.REMOVE}.get(text[:1], 0)
    return sum({how, *(named(each.lstrip("+-"), _QOS_FLAGS, "flag") for each in words)})


def _flag_names(flags: int, asked: Accounts) -> str:
    return "" if flags & QosFlag.REMOVE else ",".join(name for name, its in _QOS_FLAGS.items() if flags & its)


def _seconds(text: str, asked: Accounts) -> int:
    """Of a time as for --time, whose seconds count."""
    if text == "-1" or (minutes := parse_minutes(text)) >= NO_VAL:
        return INFINITE
    has_seconds = text.count(":") == 2 or (":" in text and "-" not in text)
    return 60 * minutes - (-int(text.rpartition(":")[2]) % 60 if has_seconds else 0)


def _factor(text: str, asked: Accounts) -> float:
    with suppress(ValueError):
        if text == "-1" or 0 <= float(text) < NO_VAL:
            return float(INFINITE if text == "-1" else text)
    raise ValueError(f"'{text}' is not a valid factor; use a number such as 0.5, or -1 to clear the value")


def _preempt_mode(text: str, asked: Accounts) -> int:
    modes = {named(each, _PREEMPT_MODES, "preempt mode") for each in parts(text)}
    if len(modes - {PreemptMode.GANG, PreemptMode.WITHIN}) > 1:
        raise ValueError(f"'{text}': only gang and within can be combined with another preempt mode")
    return sum(modes)


def _span(seconds: int, asked: Accounts) -> str | None:
    return full_span(seconds) if seconds < NO_VAL else None


def _preempted(bits: Any, asked: Accounts) -> str:
    return ",".join(sorted(name for number, name in asked.qos.items() if bits and bits.mask >> number & 1))


TEXT = Kind(lambda text, _: lowered(text), lambda value, _: value)
COUNT = Kind(_count, lambda value, _: value if value < NO_VAL else None)
SHARES = Kind(
    lambda t, asked: AS_PARENT if t.lower() == "parent" else _count(t, asked),
    lambda n, _: "parent" if n == AS_PARENT else n,
)
MINUTES = Kind(
    lambda text, _: INFINITE if text == "-1" else parse_minutes(text),
    lambda value, _: full_span(60 * value) if value < NO_VAL else None,
)
FACTOR = Kind(_factor, lambda n, _: fraction(n) if n < NO_VAL else None)
TRES = Kind(_tres, lambda value, asked: asked.tres_text(value))
QOS = Kind(lambda t, asked: INFINITE if t == "-1" else asked.id_of("qos", t), lambda value, asked: asked.qos.get(value))
SOME_QOS = Kind(_qos, _qos_names)
LEVEL = Kind(lambda text, _: named(text, _LEVELS, "admin level"), lambda value, _: LEVELS.get(value, "Not Set"))
FEATURES = Kind(_signed, lambda names, _: ",".join(sorted(names or ())))
MEMBERS = Kind(lambda text, asked: [DbCluster(name=each) for each in _signed(lowered(text), asked)], lambda *_: None)
FED_STATE = Kind(lambda text, _: named(text, STATES, "federation state"), lambda state, _: state_text(state))
CLASS = Kind(
    lambda text, _: named(text.strip("*"), _CLASSES, "classification") | _CLASSIFIED * ("*" in text),
    lambda number, _: "*" * (number >= _CLASSIFIED) + ClusterClass(number % _CLASSIFIED).name.title() if number else "",
)
QOS_FLAGS = Kind(_qos_flags, _flag_names)
PREEMPTED = Kind(_qos, _preempted)
PREEMPT_MODE = Kind(
    _preempt_mode,
    lambda mode, _: ",".join(name for name, its in _PREEMPT_MODES.items() if mode & its) or "cluster",
)
SIGNED = (SOME_QOS, FEATURES, MEMBERS, QOS_FLAGS, PREEMPTED)
"""Lists that `+=` and `-=` change."""


class Value(NamedTuple):
    """Its word, the field of its record, and its column, whose title is the word unless it has one. A few are told in
    another field than they are set in."""

    word: str
    field: str
    kind: Kind = TEXT
    width: int = 10
    title: str = ""
    told_in: str = ""

    @property
    def words(self) -> tuple[str, ...]:
        """Those by which it is set."""
        short = (self.word.removesuffix(end) + its for end, its in _ENDINGS if self.word.endswith(end))
        return self.word, self.title or self.word, *short

    def put(self, record: Any, value: object) -> None:
        """Set it; amounts and lists add up, as in GrpCPUs=4 GrpNodes=2 and QOS+=high QOS-=low. Raises ValueError."""
        before = getattr(record, self.field)
        if "tres" in self.field and before:
            value = f"{before},{value}"
        elif self.kind in SIGNED and before != getattr(type(record)(), self.field):
            value = self._both(before, value)
        setattr(record, self.field, value)

    def _both(self, before: Any, more: Any) -> object:
        """One request either replaces a list or changes it, and of flags it either adds or takes away."""
        if self.kind is QOS_FLAGS:
            if not (before ^ more) & (QosFlag.ADD | QosFlag.REMOVE):
                return before | more
        elif len({getattr(each, "name", each).startswith(("+", "-")) for each in (*before, *more)}) <= 1:
            return [*before, *more]
        raise ValueError(f"{self.title or self.word} has conflicting assignments; use a separate command for each")


_GROUP = (
    Value("GrpJobs", "grp_jobs", COUNT, 7),
    Value("GrpTRES", "grp_tres", TRES, 13),
    Value("GrpSubmitJobs", "grp_submit_jobs", COUNT, 9, "GrpSubmit"),
    Value("GrpWall", "grp_wall", MINUTES, 11),
    Value("GrpTRESMins", "grp_tres_mins", TRES, 13),
)
_PRIORITY = Value("Priority", "priority", COUNT)
_SIZE = Value("MaxTRESPerJob", "max_tres_pj", TRES, 13, "MaxTRES"), Value("MaxTRESPerNode", "max_tres_pn", TRES, 14)
_LENGTH = (
    Value("MaxWallDurationPerJob", "max_wall_pj", MINUTES, 11, "MaxWall"),
    Value("MaxTRESMinsPerJob", "max_tres_mins_pj", TRES, 13, "MaxTRESMins"),
)
OF_ONE_TRES = (
    Value("GrpCPUs", "grp_tres", one_of(CPU), 8),
    Value("GrpCPUMins", "grp_tres_mins", one_of(CPU), 11),
    Value("GrpCPURunMins", "grp_tres_run_mins", one_of(CPU), 13),
    Value("GrpMemory", "grp_tres", one_of(MEMORY), 7, "GrpMem"),
    Value("GrpNodes", "grp_tres", one_of(NODE), 8),
    Value("MaxCPUsPerJob", "max_tres_pj", one_of(CPU), 8, "MaxCPUs"),
    Value("MaxCPUMinsPerJob", "max_tres_mins_pj", one_of(CPU), 11, "MaxCPUMins"),
    Value("MaxNodesPerJob", "max_tres_pj", one_of(NODE), 8, "MaxNodes"),
)
_DESCRIPTION = Value("Description", "description", TEXT, 20, "Descr")
OF_ASSOCIATIONS = (
    Value("FairShare", "shares_raw", SHARES, 9, "Share"),
    _PRIORITY,
    *_GROUP,
    Value("MaxJobs", "max_jobs", COUNT, 7),
    *_SIZE,
    Value("MaxSubmitJobs", "max_submit_jobs", COUNT, 9, "MaxSubmit"),
    *_LENGTH,
    Value("QOSLevel", "qos_list", SOME_QOS, 20, "QOS"),
    Value("DefaultQOS", "def_qos_id", QOS, 9, "Def QOS"),
    Value("GrpTRESRunMins", "grp_tres_run_mins", TRES, 13),
    Value("ParentName", "parent_acct"),
    Value("GrpJobsAccrue", "grp_jobs_accrue", COUNT, 13),
    Value("MaxJobsAccrue", "max_jobs_accrue", COUNT, 13),
    Value("MinPrioThreshold", "min_prio_thresh", COUNT, 12, "MinPrioThres"),
    *OF_ONE_TRES,
    Value("Comment", "comment", TEXT, 20),
)
OF_ACCOUNTS = _DESCRIPTION, Value("Organization", "organization", TEXT, 20, "Org")
OF_USERS = (
    Value("DefaultAccount", "default_acct", TEXT, 10, "Def Acct"),
    Value("AdminLevel", "admin_level", LEVEL, 9, "Admin"),
    Value("DefaultWCKey", "default_wckey", TEXT, 10, "Def WCKey"),
)
OF_CLUSTERS = (
    Value("Federation", "fed_name"),
    Value("Features", "fed_feature_list", FEATURES, 20),
    Value("FedState", "fed_state", FED_STATE, 12),
)
OF_FEDERATIONS = (Value("Clusters", "cluster_list", MEMBERS),)
OF_QOS = (
    _PRIORITY,
    Value("UsageFactor", "usage_factor", FACTOR, 11),
    *_GROUP,
    *_SIZE,
    *_LENGTH,
    Value("MaxTRESPerUser", "max_tres_pu", TRES, 13, "MaxTRESPU"),
    Value("MaxJobsPerUser", "max_jobs_pu", COUNT, 9, "MaxJobsPU"),
    Value("MaxSubmitJobsPerUser", "max_submit_jobs_pu", COUNT, 11, "MaxSubmitPU"),
    Value("MaxTRESPerAccount", "max_tres_pa", TRES, 13, "MaxTRESPA"),
    Value("MaxJobsPerAccount", "max_jobs_pa", COUNT, 9, "MaxJobsPA"),
    Value("MaxSubmitJobsPerAccount", "max_submit_jobs_pa", COUNT, 11, "MaxSubmitPA"),
    Value("MinTRESPerJob", "min_tres_pj", TRES, 13, "MinTRES"),
    Value("GrpTRESRunMins", "grp_tres_run_mins", TRES, 13),
    Value("MaxTRESRunMinsPerUser", "max_tres_run_mins_pu", TRES, 16, "MaxTRESRunMinsPU"),
    Value("MaxTRESRunMinsPerAccount", "max_tres_run_mins_pa", TRES, 16, "MaxTRESRunMinsPA"),
    Value("GrpJobsAccrue", "grp_jobs_accrue", COUNT, 13),
    Value("MaxJobsAccruePerUser", "max_jobs_accrue_pu", COUNT, 15, "MaxJobsAccruePU"),
    Value("MaxJobsAccruePerAccount", "max_jobs_accrue_pa", COUNT, 15, "MaxJobsAccruePA"),
    Value("MinPrioThreshold", "min_prio_thresh", COUNT, 12, "MinPrioThres"),
    Value("Flags", "flags", QOS_FLAGS, 20),
    Value("Preempt", "preempt_list", PREEMPTED, told_in="preempt_bitstr"),
    Value("PreemptMode", "preempt_mode", PREEMPT_MODE, 11),
    Value("PreemptExemptTime", "preempt_exempt_time", Kind(_seconds, _span), 19),
    Value("GraceTime", "grace_time", Kind(_count, _span)),
    Value("UsageThreshold", "usage_thres", FACTOR, 10, "UsageThres"),
    Value("LimitFactor", "limit_factor", FACTOR, 11),
    _DESCRIPTION,
    *OF_ONE_TRES,
    Value("MaxCPUsPerUser", "max_tres_pu", one_of(CPU), 9, "MaxCPUsPU"),
    Value("MaxNodesPerUser", "max_tres_pu", one_of(NODE), 10, "MaxNodesPU"),
    Value("MinCPUsPerJob", "min_tres_pj", one_of(CPU), 8, "MinCPUs"),
)
