"""`srun --label` for what a task writes to files on its node, which srun never sees.

A process of the task's user stands between the task and its files, and puts the task's number before each line. It is
no child of the task, takes no signal but SIGKILL, and ends once the task has. Standard library only.
"""

from __future__ import annotations

import contextlib
import os
import resource
import signal

from flurm.node.identity import let_go
from flurm.node.loop import with_input
from flurm.portable.waiting import own_end

__all__ = ["label_files"]

AT_ONCE = 1 << 20
"""All that a pipe may hold; a longer line is cut."""
_NOT_OURS = (resource.RLIMIT_AS, resource.RLIMIT_DATA)
"""Limits that a small task may have, and in which Python has no room."""


def label_files(label: str, handles: list[int], *, whole_lines: bool) -> int:
    """Has labelled what this process writes to these open files from now on; the number of the process that does it."""
    files = {}
    for handle in handles:
        reader, writer = os.pipe()
        files[reader] = os.dup(handle)
        os.dup2(writer, handle)
        os.close(writer)
    task, (told, tell) = own_end(), os.pipe()
    if (between := os.fork()) == 0:
        try:
            os.setreuid(os.getuid(), os.getuid())  # a task with plugins still has a way back to root
            signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
            if os.fork() == 0:
                os.write(tell, b"%d" % os.getpid())
                let_go(task, *files, *files.values())
                for kind in _NOT_OURS:
                    with contextlib.suppress(OSError, ValueError):
                        resource.setrlimit(kind, (most := resource.getrlimit(kind)[1], most))
                _copy(label.encode(), files, task, AT_ONCE if whole_lines else 0)
        finally:
            os._exit(0)
    for handle in (task, tell, *files, *files.values()):
        os.close(handle)
    os.waitpid(between, 0)
    with open(told, "rb") as answer:
        return int(answer.read())


def _copy(label: bytes, files: dict[int, int], task: int, most_held: int) -> None:
    """From each pipe to its file, until the task has ended."""
    begun = dict.fromkeys(files, b"")
    while begun:
        ready = with_input([task, *begun])
        for pipe in [each for each in begun if each in ready or task in ready]:
            data = os.read(pipe, AT_ONCE) if with_input([pipe], 0) else b""
            is_over = not data or task in ready
            *lines, rest = (begun.pop(pipe) + data).split(b"\n")
            if rest and (is_over or len(rest) > most_held):
                lines, rest = [*lines, rest], b""
            with contextlib.suppress(OSError):  # a full disk costs the output, not the task
                os.write(files[pipe], b"".join(label + line + b"\n" for line in lines))
            if not is_over:
                begun[pipe] = rest
