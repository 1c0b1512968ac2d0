"""The client's side of the rule that a job without a snapshot runs only where its working directory is.

A command notes whether its job needs the directory (`protocol.work_directories`). If the controller refuses the job for
it, the commands that can do so take a snapshot and submit the job again.
"""

import os
import re
from collections.abc import Callable, Sequence
from pathlib import Path

from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.options import ParsedOptions
from flurm.config.discovery import has_lab_defaults
from flurm.portable import directory_views
from protocol import work_directories as wire
from protocol.messages.job_submit import JobDescription


def add_note(
    job: JobDescription, controller: ControllerClient, *, is_chosen: bool, command: Sequence[str] | None = None
) -> None:
    """Say whether a job needs its working directory. `command` is that of a job without a batch script."""
    if controller.session is not None or not job.work_dir or not has_lab_defaults(controller.config):
        return
    if is_chosen or not _is_needed(job, command):
        allow_anywhere(job, controller)
    else:
        view = directory_views.view_of(job.work_dir)
        job.spank_job_env = wire.with_note(job.spank_job_env, wire.Note(True, view.encode() if view else ""))


def allow_anywhere(job: JobDescription, controller: ControllerClient) -> None:
    """Let a job run on any node."""
    if has_lab_defaults(controller.config):
        job.spank_job_env = wire.with_note(job.spank_job_env, wire.ANYWHERE)


def _is_needed(job: JobDescription, command: Sequence[str] | None) -> bool:
    if not directory_views.is_home(job.work_dir or "", home := os.path.expanduser("~")):  # noqa: PTH111
        return True
    if command is None:
        return directory_views.names_file_in(home, wire.words_of_batch_job(job.script or "", job.argv, job.std_in))
    return directory_views.names_file_in(home, wire.words_of_command(command))


def is_refusal(error: RpcError) -> bool:
    """Return whether a job was refused because the nodes with its working directory cannot run it."""
    return wire.REFUSAL_TEXT in (error.message or "")


def submit_or_snapshot[T](
    build: Callable[[ParsedOptions], JobDescription], send: Callable[[JobDescription], T], log: Callable[[str], object]
) -> tuple[T, JobDescription]:
    """Submit a job, with a snapshot if it needs one to run, and return the result of `send` and the job.

    `build` makes the description, with the given options in addition to the user's.
    """
    job = build([])
    note = wire.read_note(job.spank_job_env)
    if note is None or not note.is_needed or contains_home(Path.cwd()):
        return send(job), job
    if (directory := _enclosing_job_directory(Path.cwd())) is not None:
        log("taking a snapshot, because this directory belongs to another job")
    else:
        job.spank_job_env = wire.with_note(job.spank_job_env, note._replace(can_snapshot=True))
        try:
            return send(job), job
        except RpcError as error:
            if not is_refusal(error):
                raise
        log("taking a snapshot, because the job needs nodes that do not have this directory")
    job = build([("sync", str(directory) if directory else None)])
    return send(job), job


def _enclosing_job_directory(path: Path) -> Path | None:
    from protocol.job_directory import MARKER_NAME, job_directory_name  # Slurm's commands need neither.

    pattern = job_directory_name("[0-9_]+", "[0-9a-f]{6}")
    candidates = (each for each in (path, *path.parents) if re.fullmatch(pattern, each.name))
    return next((each for each in candidates if os.path.lexists(each / MARKER_NAME)), None)


def contains_home(directory: Path) -> bool:
    """Return whether a directory is the home directory or a parent of it, under any name."""
    home = Path(os.path.expanduser("~"))  # noqa: PTH111
    resolved = Path(os.path.realpath(home))
    return home.is_absolute() and any(
        os.path.exists(path) and path.samefile(directory)  # noqa: PTH110
        for path in (resolved, *resolved.parents, *home.parents)
    )
