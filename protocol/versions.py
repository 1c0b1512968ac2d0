"""Slurm protocol versions.

Every frame starts with a version number, which is the Slurm release's API version times 256. There is no negotiation: a
client uses its own release, and the server replies in that release. FLURM supports the eight releases from 22.05 to
26.05. The 20.11 format, which 22.05 daemons use until they know each other's version, is recognized only to reject it
with a clear error.
"""

from enum import IntEnum


class Version(IntEnum):
    """The protocol version of one Slurm release. Newer releases compare greater."""

    V22_05 = 0x2600
    V23_02 = 0x2700
    V23_11 = 0x2800
    V24_05 = 0x2900
    V24_11 = 0x2A00
    V25_05 = 0x2B00
    V25_11 = 0x2C00
    V26_05 = 0x2D00


OLDEST = Version.V22_05
NEWEST = Version.V26_05

_NAMES = {int(version): version.name[1:].replace("_", ".") for version in Version}
_VERSIONS_BY_NAME = {text: Version(number) for number, text in _NAMES.items()}


def name(version: int) -> str:
    """Return a version's release name, such as "22.05", or its number in hexadecimal if unsupported."""
    return _NAMES.get(version) or f"0x{version:04x}"


SUPPORTED_RANGE = f"FLURM supports Slurm {name(OLDEST)} to {name(NEWEST)}"


def unsupported_release(version: int) -> str | None:
    """Name the release of an unsupported version, assuming two new releases a year. Return None if none fits."""
    later, remainder = divmod(version - Version.V26_05, 256)
    if 0 < later <= 20 and not remainder:
        return f"probably Slurm {26 + later // 2}.{'11' if later % 2 else '05'}"
    return {0x2200: "Slurm 19.05", 0x2300: "Slurm 20.02", 0x2400: "Slurm 20.11", 0x2500: "Slurm 21.08"}.get(version)


def describe_unsupported(version: int) -> str:
    """Name the release of an unsupported version and the supported range."""
    return f"{unsupported_release(version) or 'no known Slurm release'}; {SUPPORTED_RANGE}"


def by_name(text: str) -> Version:
    """Return the version for a release name such as "24.11". Raises KeyError if it is unknown."""
    return _VERSIONS_BY_NAME[text]


def is_supported(version: int) -> bool:
    """Return whether messages in this protocol version can be encoded and decoded."""
    return version in _NAMES


def spoken_by(program: int, wanted: int) -> int:
    """Return `wanted` if a Slurm program of version `program` supports it, and `program` otherwise.

    Slurm supports its two previous releases, or three since 24.11.
    """
    releases_back = 3 if program >= Version.V24_11 else 2
    return wanted if program - (releases_back << 8) <= wanted <= program else program
