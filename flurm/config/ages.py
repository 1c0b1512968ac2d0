"""When records leave the history, as Slurm has it: a count, its unit and whether they are archived in one number."""

from __future__ import annotations

import re

from protocol.dbd_constants import PURGE_BASE, PurgeFlag

__all__ = ["KINDS", "age", "age_text", "ages"]

KINDS = {
    "event": ("PurgeEventAfter", "ArchiveEvents"),
    "job": ("PurgeJobAfter", "ArchiveJobs"),
    "resv": ("PurgeResvAfter", "ArchiveResvs"),
    "step": ("PurgeStepAfter", "ArchiveSteps"),
    "suspend": ("PurgeSuspendAfter", "ArchiveSuspend"),
    "txn": ("PurgeTXNAfter", "ArchiveTXN"),
    "usage": ("PurgeUsageAfter", "ArchiveUsage"),
}
"""With their keys in slurmdbd.conf."""
_UNITS = {"months": PurgeFlag.MONTHS, "days": PurgeFlag.DAYS, "hours": PurgeFlag.HOURS}


def age(value: object) -> int:
    """`12`, `12months`, `30 days, archive`. Raises ValueError."""
    found = re.fullmatch(r"([0-9]{1,4}) ?([a-z]*)(, ?archive)?", str(value).lower())
    unit = found and next((flag for name, flag in _UNITS.items() if name.startswith(found[2])), None)
    if not (found and unit and int(found[1])):
        raise ValueError("expected 1 to 9999 hours, days or months, such as 12months")
    return int(int(found[1]) | unit | (PurgeFlag.ARCHIVE if found[3] else 0))


def ages(value: object) -> dict[str, int]:
    """A table of them. Raises ValueError."""
    if not isinstance(value, dict) or value.keys() - KINDS.keys():
        raise ValueError(
            f'expected a table such as {{ job = "12 months, archive" }} with any of the keys {", ".join(KINDS)}'
        )
    return {kind: age(each) for kind, each in value.items()}


def age_text(number: int) -> str:
    """For people."""
    return next((f"{number & PURGE_BASE} {name}" for name, flag in _UNITS.items() if number & flag), "NONE")
