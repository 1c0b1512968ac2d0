"""Retention periods of accounting records (PurgeJobAfter and related settings).

As in Slurm, one integer encodes the count, its unit and whether purged records are archived.
"""

import re

from protocol.dbd_constants import PURGE_BASE, PurgeFlag

PURGE_KINDS = {
    "event": ("PurgeEventAfter", "ArchiveEvents"),
    "job": ("PurgeJobAfter", "ArchiveJobs"),
    "resv": ("PurgeResvAfter", "ArchiveResvs"),
    "step": ("PurgeStepAfter", "ArchiveSteps"),
    "suspend": ("PurgeSuspendAfter", "ArchiveSuspend"),
    "txn": ("PurgeTXNAfter", "ArchiveTXN"),
    "usage": ("PurgeUsageAfter", "ArchiveUsage"),
}
"""The purge key and archive key in slurmdbd.conf for each kind of record."""
_UNITS = {"months": PurgeFlag.MONTHS, "days": PurgeFlag.DAYS, "hours": PurgeFlag.HOURS}


def parse_purge_age(value: object) -> int:
    """Parse a retention period such as `12`, `12months` or `30 days, archive` into Slurm's encoding.

    Raises ValueError if it is invalid.
    """
    match = re.fullmatch(r"([0-9]{1,4}) ?([a-z]*)(, ?archive)?", str(value).lower())
    unit = match and next((flag for name, flag in _UNITS.items() if name.startswith(match[2])), None)
    if not (match and unit and int(match[1])):
        raise ValueError("expected 1 to 9999 hours, days or months, such as 12months")
    return int(int(match[1]) | unit | (PurgeFlag.ARCHIVE if match[3] else 0))


def parse_purge_ages(value: object) -> dict[str, int]:
    """Parse flurm.toml's accounting retention periods by record kind. Raises ValueError if invalid."""
    if not isinstance(value, dict) or value.keys() - PURGE_KINDS.keys():
        raise ValueError(
            f'expected a table such as {{ job = "12 months, archive" }} with any of the keys {", ".join(PURGE_KINDS)}'
        )
    return {kind: parse_purge_age(period) for kind, period in value.items()}


def format_purge_age(encoded: int) -> str:
    """Format an encoded retention period, such as "12 months", or return "NONE" if it has no unit."""
    return next((f"{encoded & PURGE_BASE} {name}" for name, flag in _UNITS.items() if encoded & flag), "NONE")
