"""Value types of slurm.conf keys: how each is parsed, formatted and encoded for `scontrol show config`.

The accepted syntax matches slurmctld's, as observed with 22.05 and 24.11. Numbers may be octal or hexadecimal, as in C.
Those of 32 bits or more may end in k, m or g for powers of 1024. "unlimited" is the largest number of the width.
"""

import re
from collections.abc import Callable
from typing import Any

import msgspec

import flurm.config.option_codes as f
import flurm.config.values as v
from flurm.config.numbers import uint_parser
from flurm.core.policy import tres
from flurm.core.records.name_case import ascii_lower

_UNSET_VALUES = ("", "none", "(null)")


def _format_value(value: Any) -> str | None:
    """Format a value as slurm.conf text, or return None if it is unset or empty."""
    if isinstance(value, bool):
        return "YES" if value else "NO"
    text = ",".join(map(str, value)) if isinstance(value, tuple | list) else str(value)
    return None if value is None or text == "" else text


def _identity(text: str) -> object:
    return text


class ValueType(msgspec.Struct, frozen=True):
    """The conversions for one type of configuration value.

    Attributes:
        name: The type's name in messages and reference tables.
        parse: Converts text to the setting's value, or raises ValueError with the expected format.
        to_wire: Converts text to the value in Slurm's configuration record.
        to_text: Converts the setting's value back to slurm.conf text.
    """

    name: str
    parse: Callable[[str], object]
    to_wire: Callable[[str], object] = _identity
    to_text: Callable[[Any], str | None] = _format_value


def _uint_type(bits: int) -> ValueType:
    """Return the slurm.conf value type for unsigned integers of the given bit width."""

    def to_text(value: object) -> str:
        """Format an integer, or UNLIMITED for None."""
        return "UNLIMITED" if value is None else str(int(value))  # type: ignore[call-overload]

    return ValueType(f"{bits}-bit integer", uint_parser(bits), uint_parser(bits), to_text)


def parse_yes_no(text: str) -> bool:
    """Parse a Slurm boolean: yes, up, true, 1 or their opposites. Raises ValueError otherwise."""
    spelling = text.lower()
    if spelling in ("yes", "up", "true", "1"):
        return True
    if spelling in ("no", "down", "false", "0"):
        return False
    raise ValueError("expected YES or NO")


def _parse_exit_codes(text: str) -> tuple[int, ...]:
    """Parse exit codes and ranges such as `1,3-5` into a sorted tuple."""
    codes: set[int] = set()
    for part in v.strings(text):
        first, _, last = part.partition("-")
        if not (first.isdecimal() and (last or first).isdecimal()) or int(last or first) > 255:
            raise ValueError("expected exit codes from 0 to 255, such as 1,3-5")
        codes.update(range(int(first), int(last or first) + 1))
    return tuple(sorted(codes))


def _parse_mcs_plugin(text: str) -> str | None:
    """Return the plugin's name without its prefix, or None if MCS is off."""
    name = text.lower().removeprefix("mcs/")
    if name not in ("account", "group", "user", "label", *_UNSET_VALUES):
        raise ValueError("expected mcs/account, mcs/group, mcs/user, mcs/label or mcs/none")
    return None if name in _UNSET_VALUES else name


def _choice_type(name: str, *choices: str) -> ValueType:
    """Return a slurm.conf value type that accepts exactly one of `choices`."""
    return ValueType(name, v.one_of(*choices))


def _flags_encoder(table: f.FlagCodes) -> Callable[[str], int]:
    """Return a function that encodes comma-separated flags as a bit mask."""
    by_lower = {option.lower(): number for option, number in table.codes.items()}

    def encode(text: str) -> int:
        """Encode comma-separated flags as a bit mask, ignoring unknown ones."""
        mask = 0
        for option in v.strings(text):
            mask |= by_lower.get(option.lower(), 0)
        return mask

    return encode


def _choice_encoder(table: f.ChoiceCodes) -> Callable[[str], int]:
    """Return a function that maps a slurm.conf option's name or number to its code, or 0 if unknown."""
    by_lower = {option.lower(): number for option, number in table.codes.items()}
    return lambda text: int(text) if text.isdecimal() else by_lower.get(text.lower(), 0)


def _strict_flags_type(name: str, table: f.FlagCodes, *extra_flags: str) -> ValueType:
    """Return a value type for a flag list that rejects unknown flags and is stored as text."""
    known = {item.lower() for item in (*table.codes, *extra_flags)}

    def parse(text: str) -> str:
        """Return `text` unchanged, or raise ValueError if it has an unknown flag."""
        if any(option.lower() not in known for option in v.strings(text)):
            raise ValueError(f"expected one or more of {v.format_choices(table.codes)}")
        return text

    return ValueType(name, parse, _flags_encoder(table))


def parse_option_set(text: str) -> frozenset[str]:
    """Split a comma-separated list into a set of lowercase options."""
    return frozenset(option.strip().lower() for option in text.split(",")) - {""}


def _lenient_flags_type(name: str, table: f.FlagCodes) -> ValueType:
    """Return a value type for a flag list that accepts unknown flags, as slurmctld does."""
    return ValueType(name, parse_option_set, _flags_encoder(table), lambda value: ",".join(sorted(value)) or None)


def _parse_log_level(text: str) -> int:
    """Parse a Slurm debug level, by name or number, into 0 (quiet) to 9 (debug5).

    Larger numbers give 9. Raises ValueError for an unknown name.
    """
    by_lower = dict(f.LEVELS.codes)
    if text.isdecimal():
        return min(int(text), len(by_lower) - 1)
    if text.lower() not in by_lower:
        raise ValueError(f"expected one of {v.format_choices(by_lower)}, or its number")
    return by_lower[text.lower()]


def port_range(text: str) -> range:
    """Parse `6817` or `6817-6820` into a range of ports. Raises ValueError if it is invalid."""
    low, dash, high = text.partition("-")
    if not (low.isdecimal() and (high.isdecimal() or not dash) and 0 < int(low) <= int(high or low) < 65536):
        raise ValueError("expected a port from 1 to 65535, or a range of them such as 6817-6820")
    return range(int(low), int(high or low) + 1)


def _first_port(text: str) -> int:
    """Return the first port of `6817` or `6817-6820`. Raises ValueError if the text is invalid."""
    return port_range(text).start


def _check_slurmctld_host(text: str) -> str:
    """Return `text` if it has the form `name` or `name(address)`. Otherwise raise ValueError."""
    if re.fullmatch(r"[^()\s]+(\([^()\s]+\))?", text) is None:
        raise ValueError("expected name or name(address)")
    return text


def _check_debug_flags(text: str) -> str:
    """Return a DebugFlags value unchanged, or raise ValueError if it has an unknown flag."""
    known = {item.lower() for item in f.DEBUG_FLAGS} | _OTHER_DEBUG_FLAGS
    if unknown := [option for option in v.strings(text) if option.lower() not in known]:
        raise ValueError(f"unknown debug flag {unknown[0]}")
    return text


_OTHER_DEBUG_FLAGS = {
    "auditrpcs", "auditjobs", "audittls", "conmgr", "glob_silence", "namespace", "sack", "tls", "jobaccount", "period",
    "nodefeatures", "power", "powersave", "dbd_agent", "jobcomp", "metrics", "cputopology", "select_type", "steps",
    "db_archive", "db_assoc", "db_event", "db_job", "db_qos", "db_query", "db_reservation", "db_resource", "db_step",
    "db_tres", "db_usage", "db_wckey", "thread", "elasticsearch",
}  # fmt: skip


def _parse_optional(text: str) -> str | None:
    """Return the stripped text, or None if it is empty, "none" or "(null)"."""
    return None if text.strip().lower() in _UNSET_VALUES else text.strip()


def _parse_programs(text: str) -> tuple[str, ...]:
    """Split comma-separated program paths, dropping those that are empty, "none" or "(null)"."""
    return tuple(item for item in map(_parse_optional, text.split(",")) if item)


def _require_tls_none(text: str) -> str:
    """Return a TLSType value if it is tls/none, the only one supported. Otherwise raise ValueError."""
    if text.lower() != "tls/none":
        raise ValueError(
            "expected tls/none: FLURM does not support TLS for the Slurm protocol. Remove TLSType from every "
            "slurm.conf of the cluster, and use an encrypted tunnel on untrusted networks"
        )
    return text


def _check_tres_weights(text: str) -> str:
    """Return TRES weights such as "CPU=1,Mem=0.25G" unchanged, or raise ValueError if they are invalid."""
    tres.parse_weights(text)
    return text


def _parse_timeout_s(text: str) -> int:
    """Parse a 16-bit timeout in seconds, returning 0 for unlimited."""
    seconds = uint_parser(16)(text)
    return seconds if seconds < f.NO_VAL16 else 0


def _duration_encoder(unit_s: int, unlimited: int) -> Callable[[str], int]:
    """Return a function that encodes a duration as seconds, where bare numbers count `unit_s` seconds."""
    parse: Callable[[object], int | None] = v.minutes if unit_s == 60 else v.seconds

    def encode(text: str) -> int:
        """Encode a duration as seconds, or as the sentinel for unlimited."""
        duration = parse(text)
        return unlimited if duration is None else duration * unit_s

    return encode


def _format_minutes(value: int | None) -> str:
    """Format a number of minutes for slurm.conf, with None as UNLIMITED."""
    return "UNLIMITED" if value is None else str(value)


def _format_minutes_seconds(total_s: int | None) -> str:
    """Format seconds for slurm.conf as `minutes[:seconds]`, with None as UNLIMITED."""
    if total_s is None:
        return "UNLIMITED"
    return f"{total_s // 60}:{total_s % 60:02}" if total_s % 60 else str(total_s // 60)


def _parse_node_timeout_ms(text: str) -> int:
    """Parse SlurmdTimeout from seconds into milliseconds. 0 means the longest possible timeout."""
    return (v.integer(0, f.NO_VAL16)(uint_parser(16)(text)) or f.NO_VAL16) * 1000  # type: ignore[operator]


def _plugin_type(prefix: str, *names: str) -> ValueType:
    """Return a value type for a plugin that is written as `prefix/name` and stored as its name."""
    parse_choice = v.one_of(*(f"{prefix}/{name}" for name in names))
    return ValueType(
        f"{prefix} plugin",
        lambda text: str(parse_choice(text)).partition("/")[2],
        to_text=lambda value: f"{prefix}/{value}",
    )


_SCHEDULERS = {"sched/backfill": "flurm_sched_backfill", "sched/builtin": "flurm_sched_fifo"}
_CREDENTIALS = v.one_of("cred/munge", "cred/none", "cred/slurm", "auth/slurm")

TEXT = ValueType("string", str)
NAME = ValueType("name", ascii_lower, ascii_lower)
U16, U32, U64 = _uint_type(16), _uint_type(32), _uint_type(64)
NAMES = ValueType("names", v.strings)
YES_NO = ValueType("yes/no", parse_yes_no, lambda text: int(parse_yes_no(text)))
LEVEL = ValueType("log level", _parse_log_level, _choice_encoder(f.LEVELS))
MINUTES = ValueType("minutes", v.minutes, _duration_encoder(60, 0), _format_minutes)
EXACT_MINUTES = ValueType(
    "minutes[:seconds]", v.duration_s, lambda text: v.duration_s(text) or 0, _format_minutes_seconds
)
SECONDS = ValueType("seconds", v.seconds, _duration_encoder(1, f.INFINITE))
TIMEOUT = ValueType("seconds, or unlimited", _parse_timeout_s, uint_parser(16))
NODE_TIMEOUT = ValueType(
    "seconds", _parse_node_timeout_ms, uint_parser(16), lambda ms: str(min(-(-ms // 1000), f.NO_VAL16))
)
OPTIONAL = ValueType("string", _parse_optional)
PROGRAM = ValueType("program", _parse_optional)
PROGRAMS = ValueType("programs", _parse_programs)
CONTROLLER = ValueType("name or name(address)", _check_slurmctld_host)
PORTS = ValueType("port or port range", _first_port, _first_port)
AUTH_PLUGIN = _plugin_type("auth", "munge", "none", "slurm")
AUTH_PLUGINS = ValueType(
    "auth plugins", v.auth_alt_types, to_text=lambda value: ",".join(f"auth/{item}" for item in value) or None
)
CREDENTIALS = ValueType(
    "cred plugin", lambda text: str(_CREDENTIALS(text)).partition("/")[2], to_text=lambda value: None
)
SCHEDULER = ValueType(
    "sched plugin",
    lambda text: _SCHEDULERS[str(v.one_of(*_SCHEDULERS)(text))],
    to_text=lambda plugin: "sched/builtin" if plugin == "flurm_sched_fifo" else "sched/backfill",
)
ACCOUNTING_PLUGIN = _choice_type("accounting plugin", "accounting_storage/none", "accounting_storage/slurmdbd")
PREEMPT_PLUGIN = _choice_type("preempt plugin", *v.PREEMPT_TYPES)
NODE_STATE = _choice_type(
    "node state", "UNKNOWN", "CLOUD", "DOWN", "DRAIN", "EXTERNAL", "FAIL", "FAILING", "FUTURE", "IDLE"
)
PARTITION_STATE = _choice_type("partition state", "UP", "DOWN", "DRAIN", "INACTIVE")
PART_LIMITS = ValueType(
    "ALL, ANY or NO", v.enforce_part_limits, lambda text: {"NO": 0, "ALL": 1, "ANY": 2}[v.enforce_part_limits(text)]
)
WEIGHTS = ValueType("TRES weights", _check_tres_weights)
TLS = ValueType("tls/none", _require_tls_none)
EXIT_CODES = ValueType("exit codes", _parse_exit_codes, to_text=lambda codes: ",".join(map(str, codes)) or None)
OVERSUBSCRIBE = ValueType("NO, YES[:n], FORCE[:n] or EXCLUSIVE", v.over_subscribe)
RESET = ValueType("period", v.one_of(*f.RESET.codes), _choice_encoder(f.RESET))
LOG_FORMAT = ValueType("log format", str, _choice_encoder(f.LOG_FORMATS))
RLIMITS = ValueType("resource limits", _strict_flags_type("", f.FlagCodes(dict.fromkeys(v.RLIMITS, 0))).parse)
ENFORCE = _strict_flags_type("options", f.ENFORCE_BITS, "all", "0", "1", "2", "associations", "accounts", "qos")
SELECT = _strict_flags_type(
    "options", f.SELECT_BITS, "LL_SHARED_GRES", "ENFORCE_BINDING_GRES", "ONE_TASK_PER_SHARING_GRES",
    "MULTIPLE_SHARING_GRES_PJ", "CR_ENFORCE_BINDING_GRES", "OTHER_CONS_TRES", "CR_NO_DIST_TOPO_BLOCK",
)  # fmt: skip
PREEMPT = _strict_flags_type("preemption modes", f.PREEMPT_BITS, "checkpoint", "priority")
DEBUG = ValueType("debug flags", _check_debug_flags, _flags_encoder(f.FlagCodes(f.DEBUG_FLAGS)))
_PROLOG = _strict_flags_type("", f.PROLOG_BITS)
PROLOG_FLAGS = ValueType("prolog flags", lambda text: parse_option_set(str(_PROLOG.parse(text))), _PROLOG.to_wire)
OPTIONS = ValueType("options", parse_option_set)
PRIVATE_DATA = _lenient_flags_type("options", f.PRIVATE_BITS)
MCS_PLUGIN = ValueType("mcs plugin", _parse_mcs_plugin)
HEALTH_STATES = _lenient_flags_type("node states", f.HEALTH_BITS)
RECONFIG_FLAGS = _lenient_flags_type("options", f.RECONFIG_BITS)
TASK_OPTIONS = _lenient_flags_type("options", f.TASK_BITS)
PRIORITY_FLAGS = ValueType("options", str, lambda text: _encode_priority_flags(text))


def _encode_priority_flags(text: str) -> int:
    """Encode PriorityFlags as a bit mask, with FAIR_TREE set unless NO_FAIR_TREE is given."""
    fair_tree = 0 if "no_fair_tree" in parse_option_set(text) else f.PRIORITY_BITS.codes["FAIR_TREE"]
    return _flags_encoder(f.PRIORITY_BITS)(text) | fair_tree
