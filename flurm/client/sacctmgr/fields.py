"""The fields that sacctmgr can set and list, each with its keyword, parser and formatter."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from flurm.client.accounting.connection import TRES_IN_MIB, AccountingClient, split_commas
from flurm.client.accounting.table import format_float, match_keyword
from flurm.client.federation import STATES, format_federation_state
from flurm.config.values import memory_mib
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ADMIN_LEVELS, CPU, MEMORY, NODE, SHARES_USE_PARENT
from flurm.slurm.times import format_full_duration, parse_minutes, parse_seconds
from flurm.slurm.tres import parse_amounts
from protocol.constants import INFINITE, INFINITE64, NO_VAL, PreemptMode
from protocol.dbd_constants import ClusterClass, QosFlag
from protocol.messages.accounting import DbCluster

_LEVELS = {name: level for level, name in ADMIN_LEVELS.items()}
_QOS_FLAGS = {
    "DenyOnLimit": QosFlag.DENY_LIMIT, "EnforceUsageThreshold": QosFlag.ENFORCE_USAGE_THRES,
    "NoReserve": QosFlag.NO_RESERVE, "PartitionMaxNodes": QosFlag.PART_MAX_NODE,
    "PartitionMinNodes": QosFlag.PART_MIN_NODE, "OverPartQOS": QosFlag.OVER_PART_QOS,
    "PartitionTimeLimit": QosFlag.PART_TIME_LIMIT, "RequiresReservation": QosFlag.REQ_RESV, "NoDecay": QosFlag.NO_DECAY,
    "UsageFactorSafe": QosFlag.USAGE_FACTOR_SAFE, "Relative": QosFlag.RELATIVE,
}  # fmt: skip
_SUFFIX_ABBREVIATIONS = (
    ("PerUser", "PU"), ("PerAccount", "PA"), ("PerAccount", "PerAcct"), ("PerJob", "PJ"), ("PerNode", "PN"),
)  # fmt: skip
_CLASSIFIED = 0x100
_CLASSES = {item.name.title(): int(item) for item in ClusterClass}
_PREEMPT_MODES = {"cluster": 0} | {
    name: int(PreemptMode[name.upper()]) for name in ("gang", "within", "cancel", "requeue", "suspend")
}


class FieldType(NamedTuple):
    """The parser, which may raise ValueError, and the formatter for one type of sacctmgr value."""

    parse: Callable[[str, AccountingClient], object]
    format: Callable[[Any, AccountingClient], object]


def _parse_count(text: str, client: AccountingClient) -> int:
    """Parse a non-negative count. -1 becomes INFINITE, which clears the value."""
    if not re.fullmatch("-1|[0-9]{1,10}", text) or int(text) >= NO_VAL:
        raise ValueError(f"'{text}' is not a valid count; use a whole number, or -1 to clear the value")
    return int(text) & INFINITE


def _parse_tres(text: str, client: AccountingClient) -> str:
    """Convert a list such as `cpu=8,mem=1G` to a TRES string with numeric ids."""
    if re.search("[+-]=", text):
        raise ValueError(f"'{text}': relative TRES changes are not supported; specify the new amount, as in cpu=8")
    pairs = (item.partition("=") for item in split_commas(text))
    return ",".join(_parse_tres_amount(client.resolve_id("tres", name), n, client) for name, _, n in pairs)


def _parse_tres_amount(tres_id: int, text: str, client: AccountingClient) -> str:
    """Parse one TRES amount into `id=amount`. Memory is stored in MiB; for other TRES, `2k` is 2048."""
    # Slurm prints 1536 MiB as `1.50G`, so accept halves.
    if match := re.fullmatch(r"([0-9]{1,9})\.50?([kmgtp])", text.lower()):
        text = f"{1024 * int(match[1]) + 512}{' kmgt'['kmgtp'.index(match[2])].strip()}"
    if text == "-1" or client.tres[tres_id] in TRES_IN_MIB:
        return f"{tres_id}={INFINITE64 if text == '-1' else memory_mib(text)}"
    if not (match := re.fullmatch("([0-9]{1,18})([kmgt]?)", text.lower())):
        raise ValueError(f"{client.tres[tres_id]}={text}: expected a count such as 500 or 2k, or -1 to clear the limit")
    return f"{tres_id}={int(match[1]) * 1024 ** ' kmgt'.index(match[2] or ' ')}"


def single_tres_type(tres_id: int) -> FieldType:
    """Return the field type of a legacy limit on one TRES, such as GrpCPUs."""

    def format_amount(tres_str: str | None, _: object) -> object:
        """Return this limit's TRES amount from a numeric TRES string, or None if it is unset."""
        amount = parse_amounts(tres_str).get(tres_id, -1)
        return None if amount < 0 else amount

    return FieldType(lambda text, client: _parse_tres_amount(tres_id, text, client), format_amount)


def _parse_signed_list(text: str, client: AccountingClient) -> list[str]:
    """Split a comma-separated list, applying a leading `+` or `-` to every item."""
    sign = text[0] if text.startswith(("+", "-")) else ""
    return [f"{sign}{item}" for item in split_commas(text[len(sign) :])]


def _parse_qos_list(text: str, client: AccountingClient) -> list[str]:
    """Convert QOS names to ids. A sign on the first name applies to all names without their own."""
    if text == "-1":  # the server would remove the QOS with id 1
        raise ValueError("-1 does not clear a QOS list; use an empty value, as in qos=")
    sign = text[0] if text.startswith(("+", "-")) else ""
    signed = (
        (item[0], item[1:]) if sign and item[0] in "+-" else (sign, item) for item in split_commas(text[len(sign) :])
    )
    return [f"{prefix}{client.resolve_id('qos', name)}" for prefix, name in signed] or [""]


def _format_qos_list(ids: list[str] | None, client: AccountingClient) -> str:
    """Format QOS ids as sorted names, keeping their `+` or `-` prefixes."""
    signed = ((item.rstrip("0123456789"), item.lstrip("+-")) for item in ids or () if item)
    return ",".join(sorted(f"{sign}{client.qos.get(int(qos_id), qos_id)}" for sign, qos_id in signed))


def _parse_qos_flags(text: str, client: AccountingClient) -> int:
    """Parse QOS flag names into bits, with the ADD or REMOVE bit for a leading `+` or `-`.

    `-1` removes all flags.
    """
    if text == "-1":
        return int(QosFlag.REMOVE) | (QosFlag.NOTSET.value - 1)
    names = _parse_signed_list(text, client)
    mode = {"+": QosFlag.ADD, "-": QosFlag.REMOVE}.get(text[:1], 0)
    return sum({mode, *(match_keyword(item.lstrip("+-"), _QOS_FLAGS, "flag") for item in names)})


def _format_qos_flags(flags: int, client: AccountingClient) -> str:
    """Format QOS flag bits as comma-separated names, or return "" if they are flags to remove."""
    return "" if flags & QosFlag.REMOVE else ",".join(name for name, bit in _QOS_FLAGS.items() if flags & bit)


def _parse_seconds(text: str, client: AccountingClient) -> int:
    """Parse a duration in --time format into seconds, without rounding to minutes."""
    return INFINITE if parse_minutes(text) >= NO_VAL else parse_seconds(text)


def _parse_factor(text: str, client: AccountingClient) -> float:
    """Parse a non-negative float such as UsageFactor. -1 becomes INFINITE, which clears the value."""
    with suppress(ValueError):
        if text == "-1" or 0 <= float(text) < NO_VAL:
            return float(INFINITE if text == "-1" else text)
    raise ValueError(f"'{text}' is not a valid factor; use a number such as 0.5, or -1 to clear the value")


def _parse_preempt_mode(text: str, client: AccountingClient) -> int:
    """Parse a QOS's comma-separated PreemptMode names into flag bits. Raises ValueError."""
    modes = {match_keyword(item, _PREEMPT_MODES, "preempt mode") for item in split_commas(text)}
    if len(modes - {PreemptMode.GANG, PreemptMode.WITHIN}) > 1:
        raise ValueError(f"'{text}': only gang and within can be combined with another preempt mode")
    return sum(modes)


def _format_duration(seconds: int, client: AccountingClient) -> str | None:
    """Format seconds as `[days-]HH:MM:SS`, or return None if the value is unset or infinite."""
    return format_full_duration(seconds) if seconds < NO_VAL else None


def _format_preempt_list(bits: Any, client: AccountingClient) -> str:
    """Format the bitmap of QOS ids that a QOS may preempt as sorted, comma-separated names."""
    return ",".join(sorted(name for qos_id, name in client.qos.items() if bits and bits.mask >> qos_id & 1))


TEXT = FieldType(lambda text, _: ascii_lower(text), lambda value, _: value)
COUNT = FieldType(_parse_count, lambda value, _: value if value < NO_VAL else None)
SHARES = FieldType(
    lambda t, client: SHARES_USE_PARENT if t.lower() == "parent" else _parse_count(t, client),
    lambda n, _: "parent" if n == SHARES_USE_PARENT else n,
)
MINUTES = FieldType(
    lambda text, _: INFINITE if text == "-1" else parse_minutes(text),
    lambda value, _: format_full_duration(60 * value) if value < NO_VAL else None,
)
FACTOR = FieldType(_parse_factor, lambda n, _: format_float(n) if n < NO_VAL else None)
TRES = FieldType(_parse_tres, lambda value, client: client.format_tres(value))
QOS = FieldType(
    lambda t, client: INFINITE if t == "-1" else client.resolve_id("qos", t),
    lambda value, client: client.qos.get(value),
)
QOS_LIST = FieldType(_parse_qos_list, _format_qos_list)
LEVEL = FieldType(
    lambda text, _: match_keyword(text, _LEVELS, "admin level"), lambda value, _: ADMIN_LEVELS.get(value, "Not Set")
)
FEATURES = FieldType(_parse_signed_list, lambda names, _: ",".join(sorted(names or ())))
MEMBERS = FieldType(
    lambda text, client: [DbCluster(name=item) for item in _parse_signed_list(ascii_lower(text), client)],
    lambda *_: None,
)
FED_STATE = FieldType(
    lambda text, _: match_keyword(text, STATES, "federation state"), lambda state, _: format_federation_state(state)
)


def _format_class(number: int) -> str:
    name = ClusterClass(number % _CLASSIFIED).name.title()
    return f"*{name}" if number >= _CLASSIFIED else name


CLASS = FieldType(
    lambda text, _: match_keyword(text.strip("*"), _CLASSES, "classification") | _CLASSIFIED * ("*" in text),
    lambda number, _: _format_class(number) if number else "",
)
QOS_FLAGS = FieldType(_parse_qos_flags, _format_qos_flags)
PREEMPT_LIST = FieldType(_parse_qos_list, _format_preempt_list)
PREEMPT_MODE = FieldType(
    _parse_preempt_mode,
    lambda mode, _: ",".join(name for name, bit in _PREEMPT_MODES.items() if mode & bit) or "cluster",
)
SIGNED_TYPES = (QOS_LIST, FEATURES, MEMBERS, QOS_FLAGS, PREEMPT_LIST)
"""The list types that `+=` and `-=` can modify."""


class FieldSpec(NamedTuple):
    """A sacctmgr field: its keyword, record attribute, value type and column.

    The column title defaults to the keyword. `response_field` is set if replies use a different attribute than
    requests.
    """

    keyword: str
    field: str
    kind: FieldType = TEXT
    width: int = 10
    title: str = ""
    response_field: str = ""

    @property
    def keywords(self) -> tuple[str, ...]:
        """All names by which the field can be set."""
        short = (
            self.keyword.removesuffix(suffix) + abbreviation
            for suffix, abbreviation in _SUFFIX_ABBREVIATIONS
            if self.keyword.endswith(suffix)
        )
        return self.keyword, self.title or self.keyword, *short

    def assign(self, record: Any, value: object) -> None:
        """Set the field on a record. Raises ValueError for conflicting assignments.

        TRES amounts and lists accumulate, as in `GrpCPUs=4 GrpNodes=2` and `QOS+=high QOS-=low`.
        """
        before = getattr(record, self.field)
        if "tres" in self.field and before:
            value = f"{before},{value}"
        elif self.kind in SIGNED_TYPES and before != getattr(type(record)(), self.field):
            value = self._merge(before, value)
        setattr(record, self.field, value)

    def _merge(self, before: Any, new: Any) -> object:
        """Combine two assignments to a list or flags field, or raise ValueError if they conflict.

        One request can either replace or modify a list, and can either add or remove flags.
        """
        if self.kind is QOS_FLAGS:
            if not (before ^ new) & (QosFlag.ADD | QosFlag.REMOVE):
                return before | new
        elif len({getattr(item, "name", item).startswith(("+", "-")) for item in (*before, *new)}) <= 1:
            return [*before, *new]
        raise ValueError(f"{self.title or self.keyword} has conflicting assignments; use a separate command for each")


_GROUP_LIMITS = (
    FieldSpec("GrpJobs", "grp_jobs", COUNT, 7),
    FieldSpec("GrpTRES", "grp_tres", TRES, 13),
    FieldSpec("GrpSubmitJobs", "grp_submit_jobs", COUNT, 9, "GrpSubmit"),
    FieldSpec("GrpWall", "grp_wall", MINUTES, 11),
    FieldSpec("GrpTRESMins", "grp_tres_mins", TRES, 13),
)
_PRIORITY = FieldSpec("Priority", "priority", COUNT)
_JOB_SIZE_LIMITS = (
    FieldSpec("MaxTRESPerJob", "max_tres_pj", TRES, 13, "MaxTRES"),
    FieldSpec("MaxTRESPerNode", "max_tres_pn", TRES, 14),
)
_JOB_TIME_LIMITS = (
    FieldSpec("MaxWallDurationPerJob", "max_wall_pj", MINUTES, 11, "MaxWall"),
    FieldSpec("MaxTRESMinsPerJob", "max_tres_mins_pj", TRES, 13, "MaxTRESMins"),
)
SINGLE_TRES_FIELDS = (
    FieldSpec("GrpCPUs", "grp_tres", single_tres_type(CPU), 8),
    FieldSpec("GrpCPUMins", "grp_tres_mins", single_tres_type(CPU), 11),
    FieldSpec("GrpCPURunMins", "grp_tres_run_mins", single_tres_type(CPU), 13),
    FieldSpec("GrpMemory", "grp_tres", single_tres_type(MEMORY), 7, "GrpMem"),
    FieldSpec("GrpNodes", "grp_tres", single_tres_type(NODE), 8),
    FieldSpec("MaxCPUsPerJob", "max_tres_pj", single_tres_type(CPU), 8, "MaxCPUs"),
    FieldSpec("MaxCPUMinsPerJob", "max_tres_mins_pj", single_tres_type(CPU), 11, "MaxCPUMins"),
    FieldSpec("MaxNodesPerJob", "max_tres_pj", single_tres_type(NODE), 8, "MaxNodes"),
)
_DESCRIPTION = FieldSpec("Description", "description", TEXT, 20, "Descr")
ASSOCIATION_FIELDS = (
    FieldSpec("FairShare", "shares_raw", SHARES, 9, "Share"),
    _PRIORITY,
    *_GROUP_LIMITS,
    FieldSpec("MaxJobs", "max_jobs", COUNT, 7),
    *_JOB_SIZE_LIMITS,
    FieldSpec("MaxSubmitJobs", "max_submit_jobs", COUNT, 9, "MaxSubmit"),
    *_JOB_TIME_LIMITS,
    FieldSpec("QOSLevel", "qos_list", QOS_LIST, 20, "QOS"),
    FieldSpec("DefaultQOS", "def_qos_id", QOS, 9, "Def QOS"),
    FieldSpec("GrpTRESRunMins", "grp_tres_run_mins", TRES, 13),
    FieldSpec("ParentName", "parent_acct"),
    FieldSpec("GrpJobsAccrue", "grp_jobs_accrue", COUNT, 13),
    FieldSpec("MaxJobsAccrue", "max_jobs_accrue", COUNT, 13),
    FieldSpec("MinPrioThreshold", "min_prio_thresh", COUNT, 12, "MinPrioThres"),
    *SINGLE_TRES_FIELDS,
    FieldSpec("Comment", "comment", TEXT, 20),
)
ACCOUNT_FIELDS = _DESCRIPTION, FieldSpec("Organization", "organization", TEXT, 20, "Org")
USER_FIELDS = (
    FieldSpec("DefaultAccount", "default_acct", TEXT, 10, "Def Acct"),
    FieldSpec("AdminLevel", "admin_level", LEVEL, 9, "Admin"),
    FieldSpec("DefaultWCKey", "default_wckey", TEXT, 10, "Def WCKey"),
)
CLUSTER_FIELDS = (
    FieldSpec("Federation", "fed_name"),
    FieldSpec("Features", "fed_feature_list", FEATURES, 20),
    FieldSpec("FedState", "fed_state", FED_STATE, 12),
)
FEDERATION_FIELDS = (FieldSpec("Clusters", "cluster_list", MEMBERS),)
QOS_FIELDS = (
    _PRIORITY,
    FieldSpec("UsageFactor", "usage_factor", FACTOR, 11),
    *_GROUP_LIMITS,
    *_JOB_SIZE_LIMITS,
    *_JOB_TIME_LIMITS,
    FieldSpec("MaxTRESPerUser", "max_tres_pu", TRES, 13, "MaxTRESPU"),
    FieldSpec("MaxJobsPerUser", "max_jobs_pu", COUNT, 9, "MaxJobsPU"),
    FieldSpec("MaxSubmitJobsPerUser", "max_submit_jobs_pu", COUNT, 11, "MaxSubmitPU"),
    FieldSpec("MaxTRESPerAccount", "max_tres_pa", TRES, 13, "MaxTRESPA"),
    FieldSpec("MaxJobsPerAccount", "max_jobs_pa", COUNT, 9, "MaxJobsPA"),
    FieldSpec("MaxSubmitJobsPerAccount", "max_submit_jobs_pa", COUNT, 11, "MaxSubmitPA"),
    FieldSpec("MinTRESPerJob", "min_tres_pj", TRES, 13, "MinTRES"),
    FieldSpec("GrpTRESRunMins", "grp_tres_run_mins", TRES, 13),
    FieldSpec("MaxTRESRunMinsPerUser", "max_tres_run_mins_pu", TRES, 16, "MaxTRESRunMinsPU"),
    FieldSpec("MaxTRESRunMinsPerAccount", "max_tres_run_mins_pa", TRES, 16, "MaxTRESRunMinsPA"),
    FieldSpec("GrpJobsAccrue", "grp_jobs_accrue", COUNT, 13),
    FieldSpec("MaxJobsAccruePerUser", "max_jobs_accrue_pu", COUNT, 15, "MaxJobsAccruePU"),
    FieldSpec("MaxJobsAccruePerAccount", "max_jobs_accrue_pa", COUNT, 15, "MaxJobsAccruePA"),
    FieldSpec("MinPrioThreshold", "min_prio_thresh", COUNT, 12, "MinPrioThres"),
    FieldSpec("Flags", "flags", QOS_FLAGS, 20),
    FieldSpec("Preempt", "preempt_list", PREEMPT_LIST, response_field="preempt_bitstr"),
    FieldSpec("PreemptMode", "preempt_mode", PREEMPT_MODE, 11),
    FieldSpec("PreemptExemptTime", "preempt_exempt_time", FieldType(_parse_seconds, _format_duration), 19),
    FieldSpec("GraceTime", "grace_time", FieldType(_parse_count, _format_duration)),
    FieldSpec("UsageThreshold", "usage_thres", FACTOR, 10, "UsageThres"),
    FieldSpec("LimitFactor", "limit_factor", FACTOR, 11),
    _DESCRIPTION,
    *SINGLE_TRES_FIELDS,
    FieldSpec("MaxCPUsPerUser", "max_tres_pu", single_tres_type(CPU), 9, "MaxCPUsPU"),
    FieldSpec("MaxNodesPerUser", "max_tres_pu", single_tres_type(NODE), 10, "MaxNodesPU"),
    FieldSpec("MinCPUsPerJob", "min_tres_pj", single_tres_type(CPU), 8, "MinCPUs"),
)
