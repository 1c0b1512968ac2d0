"""Support for `srun --label` when a task writes to files on its node instead of to srun.

A process running as the user sits between the task and its files and prefixes each line with the task ID. It is not a
child of the task, blocks every signal it can, and exits after the task.
"""

import contextlib
import os
import signal

from flurm.node.event_loop import wait_readable
from flurm.node.process_setup import close_fds_except
from flurm.portable.polling import open_own_exit_fd

MAX_READ_BYTES = 1 << 20
"""The largest capacity of a pipe. Longer lines are split."""


def start_labeller(label: str, fds: list[int], *, whole_lines: bool) -> int:
    """Redirect `fds` through a new process that prefixes each line with `label`, and return its PID.

    This implements `srun --label` for files. With `whole_lines`, a partial line is held until it is complete.
    """
    files = {}
    for fd in fds:
        reader, writer = os.pipe()
        files[reader] = os.dup(fd)
        os.dup2(writer, fd)
        os.close(writer)
    task_exit_fd, (pid_reader, pid_writer) = open_own_exit_fd(), os.pipe()
    if (intermediate_pid := os.fork()) == 0:
        try:
            os.setreuid(os.getuid(), os.getuid())  # A task with SPANK plugins can still regain root here.
            signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
            if os.fork() == 0:
                os.write(pid_writer, b"%d" % os.getpid())
                close_fds_except(task_exit_fd, *files, *files.values())
                _copy_with_labels(label.encode(), files, task_exit_fd, MAX_READ_BYTES if whole_lines else 0)
        finally:
            os._exit(0)
    for fd in (task_exit_fd, pid_writer, *files, *files.values()):
        os.close(fd)
    os.waitpid(intermediate_pid, 0)
    with open(pid_reader, "rb") as stream:
        return int(stream.read())


def _copy_with_labels(label: bytes, files: dict[int, int], task_exit_fd: int, max_partial_bytes: int) -> None:
    """Copy a task's output from pipes to files until it exits, prefixing each line with `label`.

    `files` maps each pipe's descriptor to its file's. An unfinished line is written once it exceeds
    `max_partial_bytes`.
    """
    partial_lines = dict.fromkeys(files, b"")
    while partial_lines:
        ready = wait_readable([task_exit_fd, *partial_lines])
        for pipe in [fd for fd in partial_lines if fd in ready or task_exit_fd in ready]:
            data = os.read(pipe, MAX_READ_BYTES) if wait_readable([pipe], 0) else b""
            is_done = not data or task_exit_fd in ready
            *lines, rest = (partial_lines.pop(pipe) + data).split(b"\n")
            if rest and (is_done or len(rest) > max_partial_bytes):
                lines, rest = [*lines, rest], b""
            with contextlib.suppress(OSError):  # A full disk loses output but must not kill the task.
                os.write(files[pipe], b"".join(label + line + b"\n" for line in lines))
            if not is_done:
                partial_lines[pipe] = rest
