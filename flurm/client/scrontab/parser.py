"""Parsing of a crontab into job descriptions.

`#SCRON` lines hold sbatch options for the next entry, and `NAME=value` sets a variable for all later entries. An entry
is five time fields, or an alias such as `@daily`, followed by a command.
"""

import re
import shlex
import time
from collections.abc import Iterator
from string import Template

from flurm.client.errors import CommandError
from flurm.client.options import UsageError, parse
from flurm.client.sbatch.options import OPTIONS, collect_options, resolve_options, select_flurm_options
from flurm.client.sbatch.request import Script, build_job_description
from protocol.field_constants import CronFlag
from protocol.messages.common import CronEntry
from protocol.messages.job_submit import JobDescription
from protocol.wire import Bits

_SCHEDULE_ALIASES = {
    "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *", "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@hourly": "0 * * * *", "@elevenses": "0 11 * * *",
    "@fika": "0 15 * * *", "@teatime": "0 16 * * *",
}  # fmt: skip
_FIELDS = (
    (0, 59, 61, ""), (0, 23, 25, ""), (1, 31, 32, ""), (1, 12, 13, "jan feb mar apr may jun jul aug sep oct nov dec"),
    (0, 7, 8, "sun mon tue wed thu fri sat"),
)  # fmt: skip
"""For each time field: its minimum, its maximum, the bitmap size that slurmctld requires, and its value names."""
_ENTRY = re.compile(r"(@\w+|(?:\S+\s+){4}\S+)\s+(\S.*)")
_VARIABLE = re.compile(r"""([A-Za-z_]\w*)\s*=\s*(["']?)(.*)\2""")
_RANGE = re.compile(r"(?:\*|(\w{1,3})(?:-(\w{1,3}))?)(?:/([1-9]\d?))?", re.ASCII)


def parse_crontab(text: str, home: str) -> Iterator[JobDescription]:
    """Yield one job description per entry. Raises CommandError with the line number."""
    options: dict[str, str | None] = {}
    variables, first_line = {"SLURM_GET_USER_ENV": "1"}, 0
    for line_number, line in enumerate(map(str.strip, text.split("\n")), 1):
        try:
            if line.startswith("#SCRON"):
                expanded = Template(line.removeprefix("#SCRON")).safe_substitute(variables)
                parsed, operands = parse("scrontab", OPTIONS, shlex.split(expanded, comments=True))
                if operands:
                    raise ValueError(f"{operands[0]} is not an sbatch option")
                if select_flurm_options(dict(parsed)):
                    raise ValueError("a scrontab job cannot have --notify")
                options, first_line = collect_options([*options.items(), *parsed]), first_line or line_number
            elif variable := _VARIABLE.fullmatch(line):
                variables[variable[1]] = variable[3]
            elif line and line[0] != "#":
                job = _parse_entry(line, {"chdir": home} | options, first_line or line_number, line_number)
                job.environment = [f"{name}={value}" for name, value in variables.items()]
                options, first_line = {}, 0
                yield job
        except (ValueError, UsageError, CommandError) as error:
            raise CommandError(f"scrontab: error: line {line_number}: {str(error).splitlines()[0]}") from error


def _parse_entry(line: str, options: dict[str, str | None], first_line: int, last_line: int) -> JobDescription:
    """Build the recurring job for a crontab line, which has a schedule and a command.

    `options` are its sbatch options. `first_line` and `last_line` span the entry and its #SCRON lines. Raises
    ValueError or CommandError.
    """
    entry = _ENTRY.fullmatch(line)
    if entry is None or len(fields := _SCHEDULE_ALIASES.get(entry[1].lower(), entry[1]).lower().split()) != len(
        _FIELDS
    ):
        raise ValueError("expected minute, hour, day, month and weekday, or a word such as @daily, and a command")
    job = build_job_description(
        resolve_options({}, options),
        Script(f"#!/bin/sh\n{entry[2]}\n", entry[2].split()[0], []),
        "scrontab",
        time.time(),
    )
    wildcards = sum(flag for flag, field in zip(CronFlag, fields, strict=True) if field in ("*", "*/1"))
    fields[-1] = fields[-1].replace("*/", "1/")  # Slurm counts weekday steps from Monday.
    minutes, hours, days, months, weekdays = (
        _parse_time_field(field, *kind) for field, kind in zip(fields, _FIELDS, strict=True)
    )
    weekdays = Bits(weekdays.size, weekdays.mask % 128 | weekdays.mask >> 7)  # Both 0 and 7 are Sunday.
    job.crontab_entry = CronEntry(1, wildcards, minutes, hours, days, months, weekdays, entry[1], first_line, last_line)
    return job


def _parse_time_field(field: str, minimum: int, maximum: int, size: int, names: str) -> Bits:
    """Parse a cron time field such as `1-5,*/10` into a bitmap of `size` bits. Raises ValueError.

    `names` lists space-separated names for the values from `minimum` up, such as `jan feb`.
    """
    numbers = {text: n for n in range(minimum, maximum + 1) for text in (str(n), f"{n:02}")}
    numbers |= {name: n for n, name in enumerate(names.split(), minimum)}
    mask = 0
    for part in field.split(","):
        match = _RANGE.fullmatch(part)
        low = numbers.get(match[1] or str(minimum)) if match else None
        high = numbers.get(match[2] or (not match[3] and match[1]) or str(maximum)) if match else None
        if match is None or low is None or high is None or low > high:
            raise ValueError(f"{part}: expected *, a number from {minimum} to {maximum}, or a range of them")
        mask |= sum(1 << value for value in range(low, high + 1, int(match[3] or 1)))
    return Bits(size, mask)
