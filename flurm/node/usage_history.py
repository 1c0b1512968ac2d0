"""CPU, GPU and memory usage of this node's jobs over time, for the web UI.

The spool has one file per recent job, which outlives the job. Each step appends lines at an interval that grows with
its age. A line holds the start and end time, the CPU milliseconds in between, and the memory in bytes. A line that
starts with `GPU_PREFIX` has the same for the step's GPUs. Recording is best effort, and a step that ends before its
first sample writes nothing.
"""

import contextlib
import os
import time
from collections.abc import Iterator
from pathlib import Path

USAGE_DIR = "usage"
GPU_PREFIX = "gpu "
MAX_FILES, MAX_FILE_BYTES = 1000, 128 << 10
"""A step that runs for a month fills a tenth of one file, or a fifth if it has GPUs."""
INTERVAL_AGE_RATIO = 1 / 30


class UsageHistory:
    """The writer of one step's CPU and memory samples to its job's spool file, for the web UI."""

    def __init__(self, spool_dir: Path, job_id: int, prefix: str = "") -> None:
        """Start timing a step's CPU and memory samples. The job's file is not written until one is due."""
        self._spool_dir, self._name, self._prefix = spool_dir, str(job_id), prefix
        self._started_s = self._last_write_s = time.time()
        self._cpu_ms = self._memory = 0

    def record(self, cpu_ms: int, memory: int) -> None:
        """Record a sample of the tasks' cumulative CPU time and current memory, writing a line if one is due."""
        now_s, self._memory = time.time(), max(self._memory, memory)
        if now_s - self._last_write_s < INTERVAL_AGE_RATIO * (now_s - self._started_s):
            return
        line = f"{self._prefix}{self._last_write_s:.1f} {now_s:.1f} {cpu_ms - self._cpu_ms} {self._memory}\n"
        self._last_write_s, self._cpu_ms, self._memory = now_s, cpu_ms, 0
        with contextlib.suppress(OSError), _open_usage_dir(self._spool_dir) as dir_fd:
            with open(os.open(self._name, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600, dir_fd=dir_fd), "ab") as file:
                if (size := file.tell()) < MAX_FILE_BYTES:
                    file.write(line.encode())
            if not size:
                _prune_oldest_files(dir_fd)


def read_usage_history(spool_dir: Path, job_id: int) -> bytes:
    """Return a job's CPU and memory history, or empty bytes if the job has not run here recently.

    Each line holds a start and end time, the CPU milliseconds in between, and the memory in bytes.
    """
    try:
        with _open_usage_dir(spool_dir) as dir_fd, open(os.open(str(job_id), os.O_RDONLY, dir_fd=dir_fd), "rb") as file:
            return file.read(2 * MAX_FILE_BYTES)
    except OSError:
        return b""


@contextlib.contextmanager
def _open_usage_dir(spool_dir: Path) -> Iterator[int]:
    """Yield a descriptor of the spool directory of job CPU and memory histories, created if needed.

    Raises OSError, also if the directory belongs to another user, such as a previous owner of the spool.
    """
    with contextlib.suppress(FileExistsError):
        (spool_dir / USAGE_DIR).mkdir(0o700)
    dir_fd = os.open(spool_dir / USAGE_DIR, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        if os.fstat(dir_fd).st_uid != os.geteuid():
            raise PermissionError
        yield dir_fd
    finally:
        os.close(dir_fd)


def _prune_oldest_files(dir_fd: int) -> None:
    """Delete the oldest job usage histories, down to 90% of `MAX_FILES`, if that limit is exceeded."""
    if len(names := os.listdir(dir_fd)) > MAX_FILES:
        names.sort(key=lambda name: os.stat(name, dir_fd=dir_fd).st_mtime_ns)
        for name in names[: len(names) - MAX_FILES * 9 // 10]:
            os.unlink(name, dir_fd=dir_fd)
