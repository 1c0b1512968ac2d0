"""The choice of the file in a snapshot from which a job's nodes build its Python environment (`protocol.venvs`)."""

import os
import posixpath
from pathlib import Path, PurePosixPath

from flurm.client.errors import CommandError
from flurm.client.fault_tolerance import has_image
from flurm.client.options import ParsedOptions
from flurm.client.sync.scan import Tree
from protocol.code_snapshots import requested_snapshot
from protocol.messages.job_submit import JobDescription
from protocol.venvs import LOCK_NAME, SPANK_PREFIX

_OPTION_NAMES = ("requirements", "venv", "no_venv")


def last_option(given: ParsedOptions) -> tuple[str, str | None]:
    """Return the option that decides on a job's environment, or an empty name."""
    return next((option for option in reversed(given) if option[0] in _OPTION_NAMES), ("", None))


def attach_venv(job: JobDescription, tree: Tree, given: ParsedOptions) -> None:
    """Make a job with this snapshot ask for the environment of its last option, or of a lock. Raises CommandError."""
    name, value = last_option(given)
    is_in_container = bool(job.container) or has_image(job)
    if name == "no_venv":
        set_venv(job, "")
    elif name == "requirements" and is_in_container:
        raise CommandError(
            "--requirements cannot be combined with a container, in which a job keeps the image's Python"
        )
    elif name == "requirements":
        set_venv(job, _find_requirements(tree, value or ""))
    elif not is_in_container and (path := _find_lock(job, tree)):
        set_venv(job, path)


def set_venv(job: JobDescription, path: str) -> None:
    """Replace the path of the file that describes a job's environment."""
    others = (entry for entry in job.spank_job_env if entry and not entry.startswith(SPANK_PREFIX))
    job.spank_job_env = [*others, SPANK_PREFIX + path]


def _find_requirements(tree: Tree, text: str) -> str:
    file = Path(os.path.realpath(os.path.expanduser(text)))  # noqa: PTH111
    if not text or not file.is_file():
        raise CommandError(f"--requirements: {text!r} is not a file")
    if (path := os.path.relpath(file, tree.root)) not in tree.sizes:
        raise CommandError(f"--requirements: {text} is ignored or outside {tree.root}, so the job's snapshot lacks it")
    return path


def _find_lock(job: JobDescription, tree: Tree) -> str | None:
    """Return the lock in the job's working directory, or in the nearest parent that has one."""
    _, work_dir = requested_snapshot(job.spank_job_env) or ("", "")
    directories = PurePosixPath(work_dir, LOCK_NAME).parents
    paths = (posixpath.normpath(directory / LOCK_NAME) for directory in directories)
    return next((path for path in paths if path in tree.sizes or path in tree.links), None)
