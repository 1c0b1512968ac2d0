"""REST API versions, identified by their last component: 42 means v0.0.42."""

from protocol.versions import Version

OLDEST, NEWEST = 40, 45


def format_version(version: int) -> str:
    """Format an API version as it appears in URL paths, such as "v0.0.42"."""
    return f"v0.0.{version}"


def slurm_release(version: int) -> Version:
    """Return the Slurm release for an API version.

    Requests to the controller use its protocol, and the output is tested against its slurmrestd.
    """
    return Version.V24_11 if version < 42 else Version.V26_05


BY_NAME = {format_version(version): version for version in range(OLDEST, NEWEST + 1)}
