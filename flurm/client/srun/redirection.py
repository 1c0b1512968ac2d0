"""Handling of --input, --output and --error: which files srun opens and which the nodes open.

unset, all        srun's own stream, for all tasks
3                 srun's own stream, for that task only
none              /dev/null
out.%t            a file on each node (also with %n and %N)
any other name    one local file for all tasks
"""

import os
import re
from typing import NamedTuple

from flurm.client.sbatch.request import Options
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.streams import Endpoint
from flurm.portable.files import make_parent_dirs
from flurm.slurm.launch import filenames
from flurm.slurm.launch.spec import LaunchSpec
from protocol.stdio import ALL_TASKS


class TaskRange(NamedTuple):
    """The global task IDs of one step component, and the task count of the whole step."""

    task_ids: range
    total: int


class Redirection(NamedTuple):
    """Where srun's --input, --output or --error sends one standard stream of the tasks.

    `endpoint` is srun's local end. `remote_spec` is the file name, task ID or None that is sent to the nodes.
    """

    endpoint: Endpoint
    remote_spec: str | None = None

    @property
    def is_local(self) -> bool:
        """Whether the stream passes through srun."""
        return self.remote_spec is None or self.remote_spec == str(self.endpoint.task)


def open_redirections(
    options: Options, spec: LaunchSpec, task_range: TaskRange, appends: bool, log: CommandLog
) -> tuple[Redirection, Redirection, Redirection]:
    """Open srun's (stdin, stdout, stderr) redirections. stderr defaults to stdout's.

    `spec` supplies the values for filename patterns. Raises CommandError.
    """
    write_flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | (0 if appends else os.O_TRUNC)

    def open_stream(fd: int, role: str, target: str | None) -> Redirection:
        """Resolve the --input, --output or --error value `target` for srun's descriptor `fd`.

        A file shared by all tasks is opened here, whereas the nodes open per-task and per-node files. `role` names the
        stream in errors.
        """
        target = "0" if "pty" in options else target or "all"
        if target.lower() in ("all", "-"):
            return Redirection(Endpoint(fd))
        if target.isdecimal() and int(target) < task_range.total:
            return _single_task_redirection(fd, int(target), task_range.task_ids)
        if target.lower() == "none":
            return Redirection(Endpoint(fd), os.devnull)
        if "\\" not in target and {*re.findall(r"%\d*(.)", target)} & {*"tnN"}:
            return Redirection(Endpoint(fd), filenames.expand_filename(target, spec, "", skip_letters="tnN%"))
        path = filenames.expand_filename(target, spec, "")
        if fd:
            make_parent_dirs(path)
        try:
            return Redirection(Endpoint(os.open(path, write_flags if fd else os.O_RDONLY, 0o666)))
        except OSError as error:
            raise log.make_error(f"Could not open {role} file: {error.strerror}") from error

    output = options.get("output")
    return (
        open_stream(0, "stdin", options.get("input")),
        open_stream(1, "stdout", output),
        open_stream(2, "stderr", options.get("error") or output),
    )


def stdin_sources(source: Redirection, task_range: TaskRange) -> list[Endpoint]:
    """Return the local endpoints from which task input is read.

    If the input is for one task and the nodes do not know which, the other tasks get EOF from /dev/null.
    """
    if source.remote_spec is not None or source.endpoint.task == ALL_TASKS:
        return [source.endpoint] if source.is_local else []
    null_fd = os.open(os.devnull, os.O_RDONLY)
    return [
        source.endpoint if task == source.endpoint.task else Endpoint(null_fd, task)
        for task in range(len(task_range.task_ids))
    ]


def _single_task_redirection(fd: int, task: int, task_ids: range) -> Redirection:
    """Return the redirection of a stream that is connected to only one task."""
    if task not in task_ids:
        return Redirection(Endpoint(fd), os.devnull)
    # Later components get no task ID, because slurmd counts across components and flurmd within one.
    return Redirection(Endpoint(fd, task - task_ids.start), None if task_ids.start else str(task))
