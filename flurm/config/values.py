"""Parsers for single values, shared by flurm.toml (typed values) and slurm.conf (text).

Each parser is named after the type that it accepts. It returns the value to store, or raises ValueError with the
expected format. Numbers may be strings and lists may be comma-separated, because slurm.conf has only text.

The reference generator looks up parsers by function name, and reads `low`, `high` and `choices` from their closures.
"""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress

import msgspec

from flurm.core.policy import tres as core_tres
from flurm.core.select import licenses as core_licenses
from flurm.util.durations import parse_seconds

Parser = Callable[[object], object]

_UNLIMITED = {"unlimited", "infinite", "none", "-1"}
_TRUE, _FALSE = {"yes", "true", "up", "1"}, {"no", "false", "down", "0"}
_MEMORY = re.compile(r"(\d+)\s*([kmgt]?)b?", re.IGNORECASE)
_MIB = {"": 1, "m": 1, "g": 1024, "t": 1024 * 1024}


class WebhookConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An HTTP endpoint for job and node events. The secret is read only to sign a request."""

    name: str
    url: str
    secret_file: str
    events: tuple[str, ...] = ("*",)


def text(value: object) -> str:
    """Validate a non-empty string."""
    if isinstance(value, str) and value.strip():
        return value
    raise ValueError("expected a non-empty string")


def any_text(value: object) -> str:
    """Validate a string that may be empty."""
    if isinstance(value, str):
        return value
    raise ValueError("expected a string")


def name(value: object) -> str:
    """Validate a name made of letters, digits, '.', '_' and '-'."""
    if isinstance(value, str) and re.fullmatch(r"[A-Za-z0-9][\w.-]*", value):
        return value
    raise ValueError("expected a name of letters, digits, '.', '_' and '-'")


def flag(value: object) -> bool:
    """Parse a boolean, given as a TOML boolean or in one of Slurm's spellings."""
    if isinstance(value, bool):
        return value
    spelling = str(value).lower()
    if isinstance(value, str | int) and spelling in _TRUE | _FALSE:
        return spelling in _TRUE
    raise ValueError("expected true or false (in slurm.conf YES or NO)")


RLIMITS = ("ALL", "NONE", "AS", "CORE", "CPU", "DATA", "FSIZE", "MEMLOCK", "NOFILE", "NPROC", "RSS", "STACK")


def integer(low: int = 0, high: int = 0xFFFFFFFF) -> Parser:
    """Return a parser for integers from `low` to `high`, inclusive."""

    def parse(value: object) -> int:
        """Parse an integer, given as a number or a string, and check its bounds."""
        if isinstance(value, str) and re.fullmatch(r"[+-]?\d+", value):
            value = int(value)
        if isinstance(value, int) and not isinstance(value, bool) and low <= value <= high:
            return value
        raise ValueError(f"expected a whole number from {low} to {high}")

    return parse


def integer_or_unlimited(low: int = 0, high: int = 0xFFFFFFF0) -> Parser:
    """Return a parser for bounded integers that also accepts "unlimited" as None."""

    def parse(value: object) -> int | None:
        """Parse a bounded integer, or return None for "unlimited"."""
        if is_unlimited(value):
            return None
        try:
            return integer(low, high)(value)  # type: ignore[return-value]
        except ValueError as error:
            raise ValueError(f'{error}, or "unlimited"') from None

    return parse


def is_unlimited(value: object) -> bool:
    """Return whether a value means no limit: -1, "unlimited", "infinite" or "none"."""
    return value == -1 or (isinstance(value, str) and value.lower() in _UNLIMITED)


def port(value: object) -> int:
    """Parse a TCP port number."""
    try:
        return integer(1, 65535)(value)  # type: ignore[return-value]
    except ValueError:
        raise ValueError("expected a port from 1 to 65535") from None


def minutes(value: object) -> int | None:
    """Parse a number of minutes or a Slurm time string into minutes, rounding up. None means unlimited."""
    if is_unlimited(value):
        return None
    if isinstance(value, int) and not isinstance(value, bool) and 0 <= value < 0xFFFFFFF0:
        return value
    return -(-_parse_time_s(value, "minutes") // 60)


def duration_s(value: object) -> int | None:
    """Parse a Slurm time string, in which a bare number is minutes, into seconds. None means unlimited."""
    return None if is_unlimited(value) else _parse_time_s(value, "minutes")


def _parse_time_s(value: object, unit: str) -> int:
    """Parse a Slurm time string into seconds, reading a bare number in `unit`, "minutes" or "seconds"."""
    if isinstance(value, str):
        with suppress(ValueError):
            # Release 0.2.0 accepted the digits of any script, and a configuration that it stored must still load.
            text = re.sub(r"\d", lambda digit: str(int(digit[0])), value)
            return parse_seconds(text, bare_unit_s=60 if unit == "minutes" else 1)
    raise ValueError(f'expected {unit}, "[days-]hours:minutes:seconds" or "unlimited"')


def time_span(value: object) -> str:
    """Check a duration with units or a Slurm time string, and return it as text for `time_span_s`."""
    time_span_s(str(value))
    return str(value)


def time_span_s(value: str) -> int:
    """Convert a duration such as 90s, 30m or 1:30:00 to seconds. A bare number is minutes, and unlimited is 0."""
    from protocol.job_options import parse_minutes_s  # Most commands never need this module.

    return 0 if is_unlimited(value) or value == "off" else parse_minutes_s(value)


def retention(value: object) -> str:
    """Check a duration for `time_span_s` that cannot be unlimited."""
    if is_unlimited(value):
        raise ValueError("expected a time of at most 365d, or 0")
    return time_span(value)


def over_time_limit(value: object) -> int:
    """Parse OverTimeLimit in minutes. Unlimited becomes 65535, to distinguish it from unset (None)."""
    limit = minutes(value)
    return 65535 if limit is None else limit


def seconds_or_never(value: object) -> int:
    """Parse a duration in seconds. As in Slurm, unlimited becomes 2**32 - 1, so that None can mean unset."""
    duration = seconds(value)
    return 0xFFFFFFFF if duration is None else min(duration, 0xFFFFFFFF)


def seconds(value: object) -> int | None:
    """Parse a number of seconds or a Slurm time string into seconds. None means unlimited."""
    if is_unlimited(value):
        return None
    if isinstance(value, int) and not isinstance(value, bool) and value >= 0:
        return value
    return _parse_time_s(value, "seconds")


def memory_mib(value: object) -> int:
    """Parse a memory or disk size into MiB, from a number of MiB or a string with a K, M, G or T suffix."""
    if isinstance(value, int) and not isinstance(value, bool) and value >= 0:
        return value
    match = _MEMORY.fullmatch(value.strip()) if isinstance(value, str) else None
    if match is None:
        raise ValueError('expected MiB as a number, or a string like "64G"')
    count, unit = int(match[1]), match[2].lower()
    return -(-count // 1024) if unit == "k" else count * _MIB[unit]


def memory_or_unlimited(value: object) -> int | None:
    """Parse a memory size into MiB, or None if unlimited. As in Slurm, 0 means unlimited."""
    return None if is_unlimited(value) else (memory_mib(value) or None)


def strings(value: object) -> tuple[str, ...]:
    """Parse names from a list or a comma-separated string. Commas inside brackets do not separate."""
    if isinstance(value, str):
        return tuple(item for item in split_outside_brackets(value) if item)
    if isinstance(value, list | tuple) and all(isinstance(item, str) and item for item in value):
        return tuple(value)
    raise ValueError("expected a list of names")


def absolute_paths(value: object) -> tuple[str, ...]:
    """Parse a list of at most 64 absolute paths."""
    paths = strings(value)
    if len(paths) > 64 or not all(path.startswith("/") and path.isprintable() for path in paths):
        raise ValueError('expected at most 64 absolute paths, such as ["/home", "/scratch"]')
    return paths


def host_patterns(value: object) -> tuple[str, ...]:
    """Parse a list of host names, in which `*.example.org` matches all subdomains and `*` matches any name."""
    patterns = strings(value)
    if not all(re.fullmatch(r"\*|(\*\.)?[\w-]+(\.[\w-]+)*", item, re.ASCII) for item in patterns):
        raise ValueError('expected host names without a scheme or port, such as "hpc.example.org" or "*.example.org"')
    return patterns


def names_or_all(value: object) -> tuple[str, ...] | None:
    """Parse a list of names, or return None for "ALL"."""
    names = strings(value)
    return None if len(names) == 1 and names[0].upper() == "ALL" else names


def split_outside_brackets(value: str) -> list[str]:
    """Split a string at the commas that are outside square brackets."""
    return [item.strip() for item in re.split(r",(?![^\[]*\])", value)]


def one_of(*choices: str) -> Parser:
    """Return a parser that accepts one of `choices` in any case and returns its canonical spelling."""
    by_lower = {choice.lower(): choice for choice in choices}

    def parse(value: object) -> str:
        """Return the canonical spelling of an allowed choice, or raise ValueError."""
        if isinstance(value, str) and value.lower() in by_lower:
            return by_lower[value.lower()]
        raise ValueError(f"expected one of {format_choices(choices)}")

    return parse


JOB_SUBMIT_PLUGINS = ("all_partitions", "logging", "lua", "python", "require_timelimit")


def job_submit_plugins(value: object) -> tuple[str, ...]:
    """Parse an ordered list of job submit plugins, with or without the "job_submit/" prefix."""
    plugins = tuple(item.strip().removeprefix("job_submit/") for item in strings(value))
    if unknown := [item for item in plugins if item not in JOB_SUBMIT_PLUGINS]:
        raise ValueError(
            f"expected one or more of {', '.join(JOB_SUBMIT_PLUGINS)}; FLURM does not support {', '.join(unknown)}, "
            "because it loads no C plugins other than SPANK; port the rules to job_submit.lua"
        )
    return plugins


def auth_alt_types(value: object) -> tuple[str, ...]:
    """Parse the list of alternative authentication plugins. Only jwt (auth/jwt) is supported."""
    try:
        plugins = tuple(dict.fromkeys(item.lower().removeprefix("auth/") for item in strings(value)))
    except ValueError:
        plugins = ("",)
    if set(plugins) <= {"jwt"}:
        return plugins
    raise ValueError("expected jwt, the only supported alternative authentication type")


def list_of(*choices: str) -> Parser:
    """Return a parser for a list of `choices` that returns their canonical spellings joined by commas."""
    parse_choice = one_of(*choices)

    def parse(value: object) -> str:
        """Return a list of allowed choices as canonical comma-separated text, or raise ValueError."""
        try:
            return ",".join(str(parse_choice(item)) for item in strings(value))
        except ValueError:
            raise ValueError(f"expected one or more of {format_choices(choices)}") from None

    return parse


def format_choices(choices: Iterable[str]) -> str:
    """Join choices with commas for an error message."""
    return ", ".join(choices)


def fraction(value: object) -> float:
    """Validate a number that is at least 0 and less than 1."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < 1:
        raise ValueError("expected a number from 0 to less than 1, such as 0.01")
    return float(value)


def share(value: object) -> float:
    """Validate a number that is more than 0 and at most 1."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value <= 1:
        raise ValueError("expected a number above 0 and up to 1, such as 0.5")
    return float(value)


def range_ms(value: object) -> tuple[int, int]:
    """Parse a [low, high] range of milliseconds with 0 < low <= high."""
    if isinstance(value, list | tuple) and len(value) == 2:
        low, high = value
        if type(low) is int and type(high) is int and 0 < low <= high:
            return low, high
    raise ValueError("expected [lowest, highest] in milliseconds, lowest first")


def licenses(value: object) -> str:
    """Validate a license list in Slurm's syntax, such as "matlab:4,ansys". It may be empty."""
    try:
        text = any_text(value)
        core_licenses.parse(text)
    except ValueError:
        raise ValueError('expected license names with counts, like "matlab:4,ansys:2"') from None
    return text


def weights(value: object) -> str:
    """Validate TRES weights in Slurm's syntax, such as "CPU=1,Mem=0.25G"."""
    core_tres.parse_weights(spec := text(value))
    return spec


PREEMPT_TYPES = ("preempt/none", "preempt/partition_prio", "preempt/qos")


def preempt_type(value: object) -> object:
    """Parse a preemption plugin name, with or without the "preempt/" prefix."""
    return one_of(*PREEMPT_TYPES)(value if "/" in str(value) else f"preempt/{value}")


def gres(value: object) -> str:
    """Convert a GRES string, list or table ({ gpu = { type, count } }) to Slurm's syntax ("gpu:a100:4")."""
    if isinstance(value, str):
        return value
    if isinstance(value, list | tuple):
        return ",".join(gres(item) for item in value)
    if isinstance(value, dict):
        return ",".join(_format_gres_entry(str(key), item) for key, item in value.items())
    raise ValueError(
        'expected a string like "gpu:a100:4", a list of such strings, or { gpu = { type = "a100", count = 4 } }'
    )


def _format_gres_entry(kind: str, value: object) -> str:
    """Format one entry of a GRES table, which is a count, a { type, count } table or a list of those."""
    if isinstance(value, int) and not isinstance(value, bool) and value > 0:
        return f"{kind}:{value}"
    if isinstance(value, list):
        return ",".join(_format_gres_entry(kind, item) for item in value)
    if isinstance(value, dict) and set(value) <= {"type", "count"} and isinstance(value.get("count", 1), int):
        return ":".join(str(part) for part in (kind, value.get("type"), value.get("count", 1)) if part is not None)
    raise ValueError('expected a count or { type = "a100", count = 4 }')


def over_subscribe(value: object) -> str:
    """Parse OverSubscribe into uppercase NO, YES[:n], FORCE[:n] or EXCLUSIVE."""
    if isinstance(value, bool):
        return "YES" if value else "NO"
    match = re.fullmatch(r"(NO|EXCLUSIVE|(?:YES|FORCE)(?::[1-9]\d{0,3})?)", str(value).upper())
    if match is None:
        raise ValueError("expected NO, YES[:count], FORCE[:count] or EXCLUSIVE")
    return match[1]


def enforce_part_limits(value: object) -> str:
    """Parse EnforcePartLimits into ALL, ANY or NO. True means ALL and false means NO."""
    if isinstance(value, bool):
        return "ALL" if value else "NO"
    mode = str(value).upper()
    if mode not in ("ALL", "ANY", "NO", "YES"):
        raise ValueError("expected ALL, ANY or NO")
    return "ALL" if mode == "YES" else mode


def http_url(value: object) -> str:
    """Validate an HTTP or HTTPS URL. Credentials are rejected because users may read the file."""
    match = re.fullmatch(r"https?://([\w.-]+|\[[0-9a-f:]+\])(?::(\d+))?(/[\w./~%-]*)?", text(value), re.A | re.I)
    if match is None or not 0 < int(match[2] or 80) < 65536:
        raise ValueError("expected http://HOST:PORT or https://HOST:PORT, without user and password")
    return str(value)


def database_url(value: object) -> str:
    """Validate the URL of the accounting database."""
    if not text(value).startswith(("sqlite:////", "postgresql://", "mariadb://", "mysql://")):
        raise ValueError("expected postgresql://USER@HOST/NAME, mariadb://USER@HOST/NAME or sqlite:////PATH")
    return str(value)
