"""The conventions for a job's Python environment, which its nodes build with uv (`flurm.node.venvs`)."""

from collections.abc import Iterable

import msgspec

SPANK_PREFIX = "_FLURM_VENV="
"""The start of the `spank_job_env` entry with the path of a lock or requirements file in the job's snapshot.

An empty path records --no-venv.
"""
RESOLUTION_PREFIX = "_FLURM_RESOLUTION="
"""The start of the `spank_job_env` entry with a `Resolution` in JSON."""
MAX_RESOLUTION_CHARS = 48 << 10
LOCK_NAME = "uv.lock"
"""A file with any other name holds requirements."""
LINK_NAME = ".venv"
"""The link to a job's environment, beside its lock or else in its working directory."""
VERSION_VARIABLE = "FLURM_GIT_VERSION"
"""The package version that setuptools-scm would derive from the repository, which a snapshot lacks."""
SELECTION_GUARD = {"UV_NO_SYNC": "on", "UV_ONLY_INSTALL_LOCAL": "on"}
"""The variables that keep a uv which bypasses the job's wrapper from undoing --extra.

The unusual value tells them from the user's own.
"""
BUILD_FAILED = 121
"""The exit code of a task whose environment could not be built."""
BUILD_FAILED_TEXT = "cannot build the Python environment"
UNREACHABLE_TEXT = "cannot fetch"
"""The words between the name of a node and an address that uv could not download from."""
READY_NOTICE = "flurm: the Python environment is ready"


class Resolution(msgspec.Struct, frozen=True, omit_defaults=True):
    """The submitter's choices for all nodes and runs of a job. A lock that comes with them has been checked."""

    variables: dict[str, str] = {}
    """The submitter's variables that choose packages, for a job that does not set them."""
    pins: list[str] = []
    """For a requirements file, the version or commit of every package."""
    pythons: list[str] = []
    """The requests for an interpreter for which `pins` hold, in order of preference."""


def requested_venv(spank_job_env: Iterable[str | None]) -> str | None:
    """Return the path of the file that describes a job's environment, "" for --no-venv, or None."""
    return _find_entry(spank_job_env, SPANK_PREFIX)


def requested_resolution(spank_job_env: Iterable[str | None]) -> str | None:
    """Return the text of a job's `Resolution`, if it has one. Raises ValueError."""
    if (text := _find_entry(spank_job_env, RESOLUTION_PREFIX)) is None:
        return None
    if len(text) > MAX_RESOLUTION_CHARS or not text.isascii():
        raise ValueError(f"it is not ASCII text of at most {MAX_RESOLUTION_CHARS} characters")
    parse_resolution(text)
    return text


def parse_resolution(text: str) -> Resolution:
    """Decode the JSON of a `Resolution`. Raises ValueError."""
    try:
        return msgspec.json.decode(text, type=Resolution)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from None


def resolved_variables(text: str | None) -> dict[str, str]:
    """Return the variables of a job's `Resolution`, if it has one. Raises ValueError."""
    return parse_resolution(text).variables if text else {}


def _find_entry(spank_job_env: Iterable[str | None], prefix: str) -> str | None:
    return next((entry.removeprefix(prefix) for entry in spank_job_env if entry and entry.startswith(prefix)), None)
