"""The conventions for a job's Python environment, which its nodes build with uv (`flurm.node.venvs`)."""

from collections.abc import Iterable

SPANK_PREFIX = "_FLURM_VENV="
"""The start of the `spank_job_env` entry with the path of a lock or requirements file in the job's snapshot.

An empty path records --no-venv.
"""
LOCK_NAME = "uv.lock"
"""A file with any other name holds requirements."""
VERSION_VARIABLE = "FLURM_GIT_VERSION"
"""The package version that setuptools-scm would derive from the repository, which a snapshot lacks."""
BUILD_FAILED = 121
"""The exit code of a task whose environment could not be built."""
BUILD_FAILED_TEXT = "cannot build the Python environment"
READY_NOTICE = "flurm: the Python environment is ready"


def requested_venv(spank_job_env: Iterable[str | None]) -> str | None:
    """Return the path of the file that describes a job's environment, "" for --no-venv, or None."""
    entries = (entry for entry in spank_job_env if entry and entry.startswith(SPANK_PREFIX))
    return next((entry.removeprefix(SPANK_PREFIX) for entry in entries), None)
