"""Friendlier durations and sizes, and format hints for sbatch options, used by the job commands and Python API."""

import re
from collections.abc import Iterable

from protocol.job_options import parse_duration_s

_DURATION_OPTIONS, _SIZE_OPTIONS = ("time", "time_min"), ("mem", "mem_per_cpu", "mem_per_gpu", "gpu_mem", "tmp")

_FORMAT_HINTS = (
    ("time|time-min", "minutes, or a form such as 2h, 1h30m, 2:00:00 (two hours) or 1-12 (a day and a half)"),
    ("mem|mem-per-cpu|mem-per-gpu|tmp", "a number with K, M, G or T, such as 1500M or 1.5G"),
    ("begin|deadline", "a form such as 16:00, now+2hours, tomorrow or 2030-01-31T16:00"),
)


def to_slurm_value(option: str, text: str) -> str:
    """Convert a duration such as 2h or a size such as 1.5G to the form that the sbatch option accepts."""
    if option in _DURATION_OPTIONS:
        return slurm_duration(text)
    return _slurm_size(text) if option in _SIZE_OPTIONS else text


def to_slurm_values(options: Iterable[tuple[str, str | None]]) -> list[tuple[str, str | None]]:
    """Apply `to_slurm_value` to parsed options."""
    return [(name, value and to_slurm_value(name, value)) for name, value in options]


def _slurm_size(text: str) -> str:
    """Convert a size with a fraction or a unit such as GiB to MiB, rounding up. Return other text unchanged."""
    match = re.fullmatch(r"(?ai)(\d{0,12})(?:\.(\d{1,12}))?([KMGT])(i?B)?", text)
    if match is None or not (match[2] or (match[1] and (match[4] or "").lower() == "ib")):
        return text
    whole, fraction = match[1], match[2] or ""
    scaled_kib = int(whole + fraction) << 10 * "KMGT".index(match[3].upper())
    return f"{-(-scaled_kib // (1024 * 10 ** len(fraction)))}M"


def slurm_duration(text: str) -> str:
    """Convert a duration with units, such as 2h or 1h30m, to minutes, rounding up. Return other text unchanged."""
    return text if (seconds := parse_duration_s(text)) is None else str((seconds + 59) // 60)


def add_format_hint(message: str) -> str:
    """Append the expected format, if known, to sbatch's error message for an invalid value."""
    hints = (hint for options, hint in _FORMAT_HINTS if re.fullmatch(f"Invalid --(?:{options}) specification", message))
    return ": expected ".join([message, *hints])
