"""The user's files of a task: its directory, input, output and error output. Opened by the task itself, as the user.

An open may wait: a named pipe for whoever reads it, a line for its carrier, a file system for its server. That is the
job's own time, as with slurmd: it runs, its script begins when the file is there, and it can be cancelled meanwhile.
Standard library only.
"""

from __future__ import annotations

import contextlib
import os
from typing import Any

from flurm.node.error_numbers import ESLURMD_IO_ERROR
from flurm.node.private_dirs import outside

__all__ = ["SetupError", "complain", "enter_directory", "make_folder_of", "make_tmpdir", "open_files", "writing"]

_FALLBACK_DIR = "/tmp"  # noqa: S108 the user's, as in Slurm


class SetupError(Exception):
    """A script cannot be run; carries what its completion must report. `wait_status` None: as the task ends."""

    def __init__(self, stage: str, message: str, wait_status: int | None = None, slurm_rc: int = 0) -> None:
        super().__init__(message)
        self.stage = stage
        self.wait_status = wait_status
        self.slurm_rc = slurm_rc


def open_files(plan: dict[str, Any], own: dict[str, Any], streams: tuple[int, int, int], speaker: str) -> None:
    """Goes to the job's directory and makes the task's own files its input and output, and `streams` where they are
    open; raises SetupError."""
    work_dir = plan["work_dir"]
    if (complaint := enter_directory(work_dir)) and "tasks" not in plan and _lies_in(work_dir, own["stdout"]):
        make_folder_of(f"{outside(plan, work_dir)}/")  # it is a folder of the script's output like any other
        complaint = enter_directory(work_dir)
    stdin, stdout, stderr = streams
    if stdin < 0:
        stdin = _open(plan, "stdin", own["stdin"], os.O_RDONLY)
    if stdout < 0:
        stdout = _open_output(plan, "stdout", own["stdout"])
    if stderr < 0:
        same = own["stderr"] in (None, own["stdout"])
        stderr = stdout if same else _open_output(plan, "stderr", own["stderr"])
    for target, source in enumerate((stdin, stdout, stderr)):
        os.dup2(source, target, inheritable=True)
    for source in {stdin, stdout, stderr}:
        os.close(source)
    if complaint:
        for _ in ("the step manager", "the task"):
            complain(2, complaint, speaker)


def writing(plan: dict[str, Any]) -> int:
    """The flags with which output is opened."""
    return os.O_WRONLY | os.O_CREAT | os.O_APPEND | (0 if plan["append"] else os.O_TRUNC)


def enter_directory(work_dir: str) -> str:
    """Goes to a job's directory, or to /tmp where this node has none such; what is to be said of that."""
    try:
        os.chdir(work_dir)
    except (OSError, ValueError) as error:
        os.chdir(_FALLBACK_DIR)
        reason = getattr(error, "strerror", None) or error
        return f"couldn't chdir to `{work_dir}': {reason}: going to {_FALLBACK_DIR} instead"
    return ""


def make_tmpdir(path: str, speaker: str) -> str:
    """The job's TMPDIR, made where it is missing; /tmp where it cannot be made, or no file in it."""
    if complaint := _made(path):
        complain(2, complaint, speaker)
        complain(2, f"Setting TMPDIR to {_FALLBACK_DIR}", speaker)
        return _FALLBACK_DIR
    return path


def make_folder_of(path: str) -> None:
    """With those above it, where that can be done: who opens the file then learns whether it could."""
    with contextlib.suppress(OSError, ValueError):
        os.makedirs(path.rpartition("/")[0], exist_ok=True)  # noqa: PTH103 (a task starts without pathlib)


def complain(stderr: int, text: str, speaker: str) -> None:
    """Says something in the job's error output, under the name that people look for."""
    with contextlib.suppress(OSError):
        os.write(stderr, f"{speaker}: error: {text}\n".encode(errors="surrogateescape"))


def _lies_in(folder: str, path: str) -> bool:
    return not path.startswith("/") or path.startswith(f"{folder}/")


def _made(tmpdir: str) -> str:
    """Makes a TMPDIR; what is wrong with it."""
    try:
        os.mkdir(tmpdir, 0o700)  # noqa: PTH102 (a task starts without pathlib)
    except FileExistsError:
        if not os.path.isdir(tmpdir):  # noqa: PTH112 (the same)
            return f"TMPDIR [{tmpdir}] is not a directory"
        if tmpdir != _FALLBACK_DIR and not os.access(tmpdir, os.W_OK | os.X_OK):
            return f"TMPDIR [{tmpdir}] is not writeable"
    except (OSError, ValueError) as error:
        return f"Unable to create TMPDIR [{tmpdir}]: {getattr(error, 'strerror', None) or error}"
    return ""


def _open_output(plan: dict[str, Any], role: str, path: str) -> int:
    """Folders that are missing are made, as by slurmd from 23.02 on."""
    try:
        return _open(plan, role, path, writing(plan))
    except SetupError as error:
        if not isinstance(error.__cause__, FileNotFoundError):
            raise
    make_folder_of(outside(plan, path))
    return _open(plan, role, path, writing(plan))


def _open(plan: dict[str, Any], role: str, path: str, flags: int) -> int:
    try:
        return os.open(outside(plan, path), flags | os.O_CLOEXEC | os.O_NOCTTY, 0o666)
    except (OSError, ValueError) as error:
        message = f"Could not open {role} file {path}: {getattr(error, 'strerror', None) or error}"
        raise SetupError("io", message, wait_status=ESLURMD_IO_ERROR) from error
