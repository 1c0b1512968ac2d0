"""The text of a crontab as jobs: `#SCRON` lines have sbatch's options for the next entry, `NAME=value` sets a variable
for all that follow, and an entry is five fields or a word such as `@daily`, then a command."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Iterator
from string import Template

from flurm.client.errors import CommandError
from flurm.client.options import UsageError, parse
from flurm.client.sbatch.options import OPTIONS, gathered, settled
from flurm.client.sbatch.request import Script, describe
from protocol.field_constants import CronFlag
from protocol.messages import CronEntry, JobDescription
from protocol.wire import Bits

__all__ = ["jobs_of"]

_WORDS = {
    "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *", "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@hourly": "0 * * * *", "@elevenses": "0 11 * * *",
    "@fika": "0 15 * * *", "@teatime": "0 16 * * *",
}  # fmt: skip
_FIELDS = (
    (0, 59, 61, ""), (0, 23, 25, ""), (1, 31, 32, ""), (1, 12, 13, "jan feb mar apr may jun jul aug sep oct nov dec"),
    (0, 7, 8, "sun mon tue wed thu fri sat"),
)  # fmt: skip
"""The least and the most of each, how many bits slurmctld insists on, and the names of its numbers."""
_ENTRY = re.compile(r"(@\w+|(?:\S+\s+){4}\S+)\s+(\S.*)")
_VARIABLE = re.compile(r"""([A-Za-z_]\w*)\s*=\s*(["']?)(.*)\2""")
_RANGE = re.compile(r"(?:\*|(\w{1,3})(?:-(\w{1,3}))?)(?:/([1-9]\d?))?", re.ASCII)


def jobs_of(text: str, home: str) -> Iterator[JobDescription]:
    """One for each entry. Raises CommandError, which names the line."""
    options: dict[str, str | None] = {}
    variables, first = {"SLURM_GET_USER_ENV": "1"}, 0
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        try:
            if line.startswith("#SCRON"):
                known = Template(line.removeprefix("#SCRON")).safe_substitute(variables)
                given, strays = parse("scrontab", OPTIONS, shlex.split(known, comments=True))
                if strays:
                    raise ValueError(f"{strays[0]} is not an sbatch option")
                options, first = gathered([*options.items(), *given]), first or number
            elif variable := _VARIABLE.fullmatch(line):
                variables[variable[1]] = variable[3]
            elif line and line[0] != "#":
                job = _job(line, {"chdir": home} | options, first or number, number)
                job.environment = [f"{name}={value}" for name, value in variables.items()]
                options, first = {}, 0
                yield job
        except (ValueError, UsageError, CommandError) as error:
            raise CommandError(f"scrontab: error: line {number}: {str(error).splitlines()[0]}") from error


def _job(line: str, options: dict[str, str | None], first: int, last: int) -> JobDescription:
    entry = _ENTRY.fullmatch(line)
    if entry is None or len(fields := _WORDS.get(entry[1].lower(), entry[1]).lower().split()) != len(_FIELDS):
        raise ValueError("expected minute, hour, day, month and weekday, or a word such as @daily, and a command")
    job = describe(
        settled({}, options), Script(f"#!/bin/sh\n{entry[2]}\n", entry[2].split()[0], []), "scrontab", time.time()
    )
    wild = sum(flag for flag, field in zip(CronFlag, fields, strict=True) if field in ("*", "*/1"))
    fields[-1] = fields[-1].replace("*/", "1/")  # Slurm takes every other day of the week from Monday on
    minutes, hours, days, months, weekdays = (_bits(field, *kind) for field, kind in zip(fields, _FIELDS, strict=True))
    weekdays = Bits(weekdays.size, weekdays.mask % 128 | weekdays.mask >> 7)  # both 0 and 7 are Sunday
    job.crontab_entry = CronEntry(1, wild, minutes, hours, days, months, weekdays, entry[1], first, last)
    return job


def _bits(field: str, least: int, most: int, size: int, names: str) -> Bits:
    numbers = {text: n for n in range(least, most + 1) for text in (str(n), f"{n:02}")}
    numbers |= {name: n for n, name in enumerate(names.split(), least)}
    mask = 0
    for part in field.split(","):
        found = _RANGE.fullmatch(part)
        low = numbers.get(found[1] or str(least)) if found else None
        high = numbers.get(found[2] or (not found[3] and found[1]) or str(most)) if found else None
        if found is None or low is None or high is None or low > high:
            raise ValueError(f"{part}: expected *, a number from {least} to {most}, or a range of them")
        mask |= sum(1 << each for each in range(low, high + 1, int(found[3] or 1)))
    return Bits(size, mask)
