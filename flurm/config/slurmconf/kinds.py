"""How the text of a key is read, written again, and sent in Slurm's configuration record.

A kind goes both ways: `parse` turns text into the value that a setting keeps, or raises ValueError with what would have
been right; `text` writes a value as a slurm.conf has it; `wire` gives what `scontrol show config` is sent for a text.
What is taken is what slurmctld takes, seen with 22.05 and 24.11. Numbers may be octal or hexadecimal as in C; those of
32 bits and more may end in k, m or g, which stand for powers of 1024; "unlimited" is the largest number of the width.
"""

import re
from collections.abc import Callable
from typing import Any

import msgspec

import flurm.config.show_fields as f
import flurm.config.values as v
from flurm.config.numbers import whole_number
from flurm.core.policy.tres import weights_in
from flurm.core.records.case import lowered

_NOTHING = ("", "none", "(null)")


def _written(value: Any) -> str | None:
    """A value as a slurm.conf has it; None where there is nothing to say."""
    if isinstance(value, bool):
        return "YES" if value else "NO"
    text = ",".join(map(str, value)) if isinstance(value, tuple | list) else str(value)
    return None if value is None or text == "" else text


def _same(text: str) -> object:
    return text


class Kind(msgspec.Struct, frozen=True):
    """A way to read and write values; the name is for messages and tables."""

    name: str
    parse: Callable[[str], object]
    wire: Callable[[str], object] = _same
    text: Callable[[Any], str | None] = _written


def _number(bits: int) -> Kind:
    def text(value: object) -> str:
        return "UNLIMITED" if value is None else str(int(value))  # type: ignore[call-overload]

    return Kind(f"{bits}-bit integer", whole_number(bits), whole_number(bits), text)


def yes_or_no(text: str) -> bool:
    """Read Slurm's words for a truth: yes, up, true, 1 and their opposites."""
    word = text.lower()
    if word in ("yes", "up", "true", "1"):
        return True
    if word in ("no", "down", "false", "0"):
        return False
    raise ValueError("expected YES or NO")


def _exit_codes(text: str) -> tuple[int, ...]:
    """Numbers and ranges of them: `1,3-5`."""
    codes: set[int] = set()
    for part in v.strings(text):
        first, _, last = part.partition("-")
        if not (first.isdecimal() and (last or first).isdecimal()) or int(last or first) > 255:
            raise ValueError("expected exit codes from 0 to 255, such as 1,3-5")
        codes.update(range(int(first), int(last or first) + 1))
    return tuple(sorted(codes))


def _mcs_plugin(text: str) -> str | None:
    """Return the plugin's name without its prefix, or None if MCS is off."""
    name = text.lower().removeprefix("mcs/")
    if name not in ("account", "group", "user", "label", *_NOTHING):
        raise ValueError("expected mcs/account, mcs/group, mcs/user, mcs/label or mcs/none")
    return None if name in _NOTHING else name


def _word(name: str, *words: str) -> Kind:
    return Kind(name, v.one_of(*words))


def _bits(words: f.Bits) -> Callable[[str], int]:
    by_lower = {word.lower(): number for word, number in words.words.items()}

    def wire(text: str) -> int:
        found = 0
        for word in v.strings(text):
            found |= by_lower.get(word.lower(), 0)
        return found

    return wire


def _chosen(words: f.Choice) -> Callable[[str], int]:
    by_lower = {word.lower(): number for word, number in words.words.items()}
    return lambda text: int(text) if text.isdecimal() else by_lower.get(text.lower(), 0)


def _flags(name: str, words: f.Bits, *also: str) -> Kind:
    """Words of which each must be known; the value stays text."""
    known = {each.lower() for each in (*words.words, *also)}

    def parse(text: str) -> str:
        if any(word.lower() not in known for word in v.strings(text)):
            raise ValueError(f"expected one or more of {v.listing(words.words)}")
        return text

    return Kind(name, parse, _bits(words))


def lower_words(text: str) -> frozenset[str]:
    """The words of a list, in lower case."""
    return frozenset(word.strip().lower() for word in text.split(",")) - {""}


def _words(name: str, words: f.Bits) -> Kind:
    """Words of which slurmctld lets any pass."""
    return Kind(name, lower_words, _bits(words), lambda value: ",".join(sorted(value)) or None)


def _level(text: str) -> int:
    by_lower = dict(f.LEVELS.words)
    if text.isdecimal():
        return min(int(text), len(by_lower) - 1)
    if text.lower() not in by_lower:
        raise ValueError(f"expected one of {v.listing(by_lower)}, or its number")
    return by_lower[text.lower()]


def port_range(text: str) -> range:
    """The ports of `6817` or `6817-6820`. Raises ValueError."""
    low, dash, high = text.partition("-")
    if not (low.isdecimal() and (high.isdecimal() or not dash) and 0 < int(low) <= int(high or low) < 65536):
        raise ValueError("expected a port from 1 to 65535, or a range of them such as 6817-6820")
    return range(int(low), int(high or low) + 1)


def _first_port(text: str) -> int:
    return port_range(text).start


def _controller(text: str) -> str:
    if re.fullmatch(r"[^()\s]+(\([^()\s]+\))?", text) is None:
        raise ValueError("expected name or name(address)")
    return text


def _debug_flags(text: str) -> str:
    known = {each.lower() for each in f.DEBUG_FLAGS} | _OTHER_DEBUG_FLAGS
    if unknown := [word for word in v.strings(text) if word.lower() not in known]:
        raise ValueError(f"unknown debug flag {unknown[0]}")
    return text


_OTHER_DEBUG_FLAGS = {
    "auditrpcs", "auditjobs", "audittls", "conmgr", "glob_silence", "namespace", "sack", "tls", "jobaccount", "period",
    "nodefeatures", "power", "powersave", "dbd_agent", "jobcomp", "metrics", "cputopology", "select_type", "steps",
    "db_archive", "db_assoc", "db_event", "db_job", "db_qos", "db_query", "db_reservation", "db_resource", "db_step",
    "db_tres", "db_usage", "db_wckey", "thread",
}  # fmt: skip


def _program(text: str) -> str | None:
    return None if text.strip().lower() in _NOTHING else text.strip()


def _programs(text: str) -> tuple[str, ...]:
    return tuple(each for each in map(_program, text.split(",")) if each)


def _no_tls(text: str) -> str:
    if text.lower() != "tls/none":
        raise ValueError(
            "expected tls/none: FLURM does not support TLS for the Slurm protocol. Remove TLSType from every "
            "slurm.conf of the cluster, and use an encrypted tunnel on untrusted networks"
        )
    return text


def _no_power_action(_: str) -> str:
    raise ValueError(
        "FLURM does not support named power actions; set ResumeProgram, SuspendProgram and the related keys to "
        "program paths"
    )


def _weights(text: str) -> str:
    weights_in(text)
    return text


def _limit(text: str) -> int:
    """Seconds that something may take; 0: as long as it takes."""
    seconds = whole_number(16)(text)
    return seconds if seconds < f.NO_VAL16 else 0


def _span_wire(unit_s: int, unlimited: int) -> Callable[[str], int]:
    parse: Callable[[object], int | None] = v.minutes if unit_s == 60 else v.seconds

    def wire(text: str) -> int:
        found = parse(text)
        return unlimited if found is None else found * unit_s

    return wire


def _minutes_text(value: int | None) -> str:
    return "UNLIMITED" if value is None else str(value)


def _exact_text(span_s: int | None) -> str:
    if span_s is None:
        return "UNLIMITED"
    return f"{span_s // 60}:{span_s % 60:02}" if span_s % 60 else str(span_s // 60)


def _silence_ms(text: str) -> int:
    """How long a node may be silent, in milliseconds; 0 seconds stand for the longest time that there is."""
    return (v.integer(0, f.NO_VAL16)(whole_number(16)(text)) or f.NO_VAL16) * 1000  # type: ignore[operator]


def _plugin(folder: str, *names: str) -> Kind:
    """folder/name in the file, and the name alone as the value."""
    one = v.one_of(*(f"{folder}/{name}" for name in names))
    return Kind(
        f"{folder} plugin", lambda text: str(one(text)).partition("/")[2], text=lambda value: f"{folder}/{value}"
    )


_SCHEDULERS = {"sched/backfill": "flurm_sched_backfill", "sched/builtin": "flurm_sched_fifo"}
_CREDENTIALS = v.one_of("cred/munge", "cred/none", "cred/slurm", "auth/slurm")

TEXT = Kind("string", str)
NAME = Kind("name", lowered, lowered)
U16, U32, U64 = _number(16), _number(32), _number(64)
NAMES = Kind("names", v.strings)
YES_NO = Kind("yes/no", yes_or_no, lambda text: int(yes_or_no(text)))
LEVEL = Kind("log level", _level, _chosen(f.LEVELS))
MINUTES = Kind("minutes", v.minutes, _span_wire(60, 0), _minutes_text)
EXACT_MINUTES = Kind("minutes[:seconds]", v.exact_minutes, lambda text: v.exact_minutes(text) or 0, _exact_text)
SECONDS = Kind("seconds", v.seconds, _span_wire(1, f.INFINITE))
LIMIT = Kind("seconds, or unlimited", _limit, whole_number(16))
SILENCE = Kind("seconds", _silence_ms, whole_number(16), lambda ms: str(min(-(-ms // 1000), f.NO_VAL16)))
OPTIONAL = Kind("string", _program)
PROGRAM = Kind("program", _program)
PROGRAMS = Kind("programs", _programs)
CONTROLLER = Kind("name or name(address)", _controller)
PORTS = Kind("port or port range", _first_port, _first_port)
AUTH_PLUGIN = _plugin("auth", "munge", "none", "slurm")
AUTH_PLUGINS = Kind(
    "auth plugins", v.auth_alt_types, text=lambda value: ",".join(f"auth/{each}" for each in value) or None
)
CREDENTIALS = Kind("cred plugin", lambda text: str(_CREDENTIALS(text)).partition("/")[2], text=lambda value: None)
SCHEDULER = Kind(
    "sched plugin",
    lambda text: _SCHEDULERS[str(v.one_of(*_SCHEDULERS)(text))],
    text=lambda plugin: "sched/builtin" if plugin == "flurm_sched_fifo" else "sched/backfill",
)
ACCOUNTING_PLUGIN = _word("accounting plugin", "accounting_storage/none", "accounting_storage/slurmdbd")
PREEMPT_PLUGIN = _word("preempt plugin", *v.PREEMPT_TYPES)
NODE_STATE = _word("node state", "UNKNOWN", "CLOUD", "DOWN", "DRAIN", "EXTERNAL", "FAIL", "FAILING", "FUTURE", "IDLE")
PARTITION_STATE = _word("partition state", "UP", "DOWN", "DRAIN", "INACTIVE")
PART_LIMITS = Kind(
    "ALL, ANY or NO", v.enforce_part_limits, lambda text: {"NO": 0, "ALL": 1, "ANY": 2}[v.enforce_part_limits(text)]
)
WEIGHTS = Kind("TRES weights", _weights)
TLS = Kind("tls/none", _no_tls)
POWER_ACTION = Kind("string", _no_power_action)
EXIT_CODES = Kind("exit codes", _exit_codes, text=lambda codes: ",".join(map(str, codes)) or None)
SHARING = Kind("NO, YES[:n], FORCE[:n] or EXCLUSIVE", v.over_subscribe)
RESET = Kind("period", v.one_of(*f.RESET.words), _chosen(f.RESET))
LOG_FORMAT = Kind("log format", str, _chosen(f.LOG_FORMATS))
RLIMITS = Kind("resource limits", _flags("", f.Bits(dict.fromkeys(v.RLIMITS, 0))).parse)
ENFORCE = _flags("options", f.ENFORCE_BITS, "all", "0", "1", "2", "associations", "accounts", "qos")
SELECT = _flags(
    "options", f.SELECT_BITS, "LL_SHARED_GRES", "ENFORCE_BINDING_GRES", "ONE_TASK_PER_SHARING_GRES",
    "MULTIPLE_SHARING_GRES_PJ", "CR_ENFORCE_BINDING_GRES", "OTHER_CONS_TRES",
)  # fmt: skip
PREEMPT = _flags("preemption modes", f.PREEMPT_BITS, "checkpoint", "priority")
DEBUG = Kind("debug flags", _debug_flags, _bits(f.Bits(f.DEBUG_FLAGS)))
_PROLOG = _flags("", f.PROLOG_BITS)
PROLOG_FLAGS = Kind("prolog flags", lambda text: lower_words(str(_PROLOG.parse(text))), _PROLOG.wire)
WORDS = Kind("options", lower_words)
PRIVATE_DATA = _words("options", f.PRIVATE_BITS)
MCS_PLUGIN = Kind("mcs plugin", _mcs_plugin)
HEALTH_STATES = _words("node states", f.HEALTH_BITS)
RECONFIG_FLAGS = _words("options", f.RECONFIG_BITS)
TASK_OPTIONS = _words("options", f.TASK_BITS)
PRIORITY_FLAGS = Kind("options", str, lambda text: _priority_flags(text))


def _priority_flags(text: str) -> int:
    """FAIR_TREE is on unless NO_FAIR_TREE says otherwise."""
    fair = 0 if "no_fair_tree" in lower_words(text) else f.PRIORITY_BITS.words["FAIR_TREE"]
    return _bits(f.PRIORITY_BITS)(text) | fair
