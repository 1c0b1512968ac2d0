"""Stall detection for a batch step (--stall-timeout).

A probe periodically describes the watched files, and any change in that description counts as progress. File times are
only compared with each other, so the file server's clock does not matter. All other times are on the `RunClock`.
"""

import contextlib
import os
import stat
from typing import TYPE_CHECKING

from flurm.node.private_dirs import host_path
from flurm.node.stepd.task_files import enter_directory
from protocol.container_images import PULL_NOTICE

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import BatchPlan

HEARTBEAT_VARIABLE = "FLURM_HEARTBEAT_FILE"
MIN_INTERVAL_S, MAX_INTERVAL_S = 0.5, 30.0
_TAIL_BYTES = 1024
MIN_HANG_S = 10.0
"""The least time for which a probe must block before the run counts as stalled."""


class StallDetector:
    """Decides from the results of probes whether a run has stalled."""

    def __init__(self, timeout_s: float) -> None:
        """Allow `timeout_s` between two changes of the watched files."""
        self.timeout_s = timeout_s
        self.interval_s = min(max(timeout_s / 10, MIN_INTERVAL_S), MAX_INTERVAL_S)
        self.due_s = MIN_INTERVAL_S
        self.is_stalled = False
        self._files: object = None
        self._changed_s = self._probed_s = 0.0

    def on_progress(self, now_s: float) -> None:
        """Note progress that the watched files do not show, such as the pull of a container image."""
        self._changed_s = now_s

    def on_probe_started(self, now_s: float) -> None:
        """Note that a probe is about to examine the files."""
        self._probed_s = now_s

    def on_probe_result(self, files: object, now_s: float) -> None:
        """Compare the files with the last probe's. Only a probe that started after the timeout can prove a stall."""
        if files != self._files:
            self._files, self._changed_s = files, now_s
        self.is_stalled = self._probed_s >= self._changed_s + self.timeout_s

    def is_hung(self, now_s: float) -> bool:
        """Return whether the probe that is still running has been blocked for the whole timeout."""
        return now_s >= self._probed_s + max(self.timeout_s, MIN_HANG_S)


def describe_watched_files(plan: BatchPlan, script_pid: int) -> list[object]:
    """Describe the heartbeat file, or else the output files. This may block, and must run as the user."""
    enter_directory(plan["work_dir"])
    if "heartbeat_file" in plan["run"]:
        pulls = [_last_pull_notice(host_path(plan, plan["stderr"] or plan["stdout"]))] if "image" in plan["run"] else []
        return [_describe(plan["environment"][HEARTBEAT_VARIABLE]), *pulls]
    # The descriptors follow an output file that was renamed, or replaced with `exec >FILE`.
    paths = [host_path(plan, path) for path in (plan["stdout"], plan["stderr"]) if path]
    return [_describe(path) for path in (*paths, f"/proc/{script_pid}/fd/1", f"/proc/{script_pid}/fd/2")]


def _last_pull_notice(path: str) -> bytes:
    """Return the last line of an output file if it says that one of the job's nodes is pulling an image."""
    with contextlib.suppress(OSError, ValueError):
        if stat.S_ISREG(os.stat(path).st_mode):  # noqa: PTH116
            with open(path, "rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - _TAIL_BYTES))
                line = file.read(_TAIL_BYTES).rstrip().rpartition(b"\n")[2]
            return line if PULL_NOTICE.encode() in line else b""
    return b""


def _describe(path: str) -> object:
    """Return values that change when a file is written or touched, or None if it cannot be examined."""
    try:
        status = os.stat(path)  # noqa: PTH116
    except OSError, ValueError:
        return None
    if stat.S_ISREG(status.st_mode):
        # Opening a file makes an NFS client refresh its cached attributes.
        with contextlib.suppress(OSError), open(path, "rb", buffering=0) as file:
            status = os.fstat(file.fileno())
    elif not stat.S_ISDIR(status.st_mode):
        return None  # Other programs write to devices too.
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
