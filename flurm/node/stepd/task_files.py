"""A task's working directory and standard streams, opened by the task itself as the user.

An open can block, for example on a named pipe, a serial line or a file server. As in slurmd, that time counts for the
job: it is running and can be cancelled, and its script starts when the file opens.
"""

import contextlib
import os
from typing import TYPE_CHECKING

from flurm.node.error_numbers import ESLURMD_IO_ERROR
from flurm.node.private_dirs import host_path
from flurm.portable.files import make_parent_dirs

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan, TaskPlan


_FALLBACK_DIR = "/tmp"  # noqa: S108  # Same fallback as in Slurm.


class SetupError(Exception):
    """Task setup failed. Carries the values for the completion report.

    A `wait_status` of None means that the task's own exit status is reported.
    """

    def __init__(self, stage: str, message: str, wait_status: int | None = None, slurm_rc: int = 0) -> None:
        """Describe a failure in one `stage` of a task's setup, such as "io" or "cgroup".

        `wait_status` replaces the task's own exit status unless it is None. `slurm_rc` is 0 or the Slurm error code to
        report.
        """
        super().__init__(message)
        self.stage = stage
        self.wait_status = wait_status
        self.slurm_rc = slurm_rc


def open_files(plan: StepPlan, task_plan: TaskPlan, streams: tuple[int, int, int], prefix: str) -> None:
    """Enter the job's working directory and set up stdin, stdout and stderr. Raises SetupError.

    Descriptors in `streams` take precedence over the files in the task's plan.
    """
    work_dir = plan["work_dir"]
    warning = enter_directory(work_dir)
    if warning and "tasks" not in plan and is_within(work_dir, plan["stdout"]):
        make_parent_dirs(f"{host_path(plan, work_dir)}/")  # Create it like any other missing output directory.
        warning = enter_directory(work_dir)
    stdin, stdout, stderr = streams
    if stdin < 0:
        assert task_plan["stdin"] is not None
        stdin = _open(plan, "stdin", task_plan["stdin"], os.O_RDONLY)
    if stdout < 0:
        assert task_plan["stdout"] is not None
        stdout = _open_output(plan, "stdout", task_plan["stdout"])
    if stderr < 0:
        path = task_plan["stderr"]
        stderr = stdout if path is None or path == task_plan["stdout"] else _open_output(plan, "stderr", path)
    for target, source in enumerate((stdin, stdout, stderr)):
        os.dup2(source, target, inheritable=True)
    for source in {stdin, stdout, stderr}:
        os.close(source)
    if warning:
        for _ in ("the step manager", "the task"):
            write_task_error(2, warning, prefix)


def output_open_flags(*, append: bool) -> int:
    """Return the open(2) flags for the job's output files."""
    return os.O_WRONLY | os.O_CREAT | os.O_APPEND | (0 if append else os.O_TRUNC)


def enter_directory(work_dir: str) -> str:
    """Change to the job's working directory, or to /tmp if that fails. Return a warning, or "" on success."""
    try:
        os.chdir(work_dir)
    except (OSError, ValueError) as error:
        os.chdir(_FALLBACK_DIR)
        reason = getattr(error, "strerror", None) or error
        return f"couldn't chdir to `{work_dir}': {reason}: going to {_FALLBACK_DIR} instead"
    return ""


def make_tmpdir(path: str, prefix: str) -> str:
    """Create the job's TMPDIR if needed and return it. Warn and return /tmp if it is unusable."""
    if warning := _try_create_tmpdir(path):
        write_task_error(2, warning, prefix)
        write_task_error(2, f"Setting TMPDIR to {_FALLBACK_DIR}", prefix)
        return _FALLBACK_DIR
    return path


def write_task_error(stderr: int, text: str, prefix: str) -> None:
    """Write "prefix: error: text" to the job's stderr, ignoring failures."""
    with contextlib.suppress(OSError):
        os.write(stderr, f"{prefix}: error: {text}\n".encode(errors="surrogateescape"))


def is_within(directory: str, path: str) -> bool:
    """Return whether `path` is relative or lies under `directory`."""
    return not path.startswith("/") or path.startswith(f"{directory}/")


def _try_create_tmpdir(tmpdir: str) -> str:
    """Create a TMPDIR and return an error message, or "" if it is usable."""
    try:
        os.mkdir(tmpdir, 0o700)  # noqa: PTH102  # Task startup avoids pathlib.
    except FileExistsError:
        if not os.path.isdir(tmpdir):  # noqa: PTH112  # Task startup avoids pathlib.
            return f"TMPDIR [{tmpdir}] is not a directory"
        if tmpdir != _FALLBACK_DIR and not os.access(tmpdir, os.W_OK | os.X_OK):
            return f"TMPDIR [{tmpdir}] is not writeable"
    except (OSError, ValueError) as error:
        return f"Unable to create TMPDIR [{tmpdir}]: {getattr(error, 'strerror', None) or error}"
    return ""


def _open_output(plan: StepPlan, stream: str, path: str) -> int:
    """Open an output file, creating missing directories as slurmd does since 23.02."""
    try:
        return _open(plan, stream, path, output_open_flags(append=plan["append"]))
    except SetupError as error:
        if not isinstance(error.__cause__, FileNotFoundError):
            raise
    make_parent_dirs(host_path(plan, path))
    return _open(plan, stream, path, output_open_flags(append=plan["append"]))


def _open(plan: StepPlan, stream: str, path: str, flags: int) -> int:
    """Open the file for a task's standard stream and return its descriptor. Raises SetupError.

    `path` refers to the host's files, even if the job has a private /tmp. `stream` names the stream in the error
    message.
    """
    try:
        return os.open(host_path(plan, path), flags | os.O_CLOEXEC | os.O_NOCTTY, 0o666)
    except (OSError, ValueError) as error:
        message = f"Could not open {stream} file {path}: {getattr(error, 'strerror', None) or error}"
        raise SetupError("io", message, wait_status=ESLURMD_IO_ERROR) from error
