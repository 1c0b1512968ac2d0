"""Starting an NVML query as a new program, for callers that have threads and therefore cannot fork."""

import ctypes
import json
import os
import signal
import subprocess
import sys
from typing import Any

from flurm.portable import IS_LINUX
from flurm.util.interpreter import package_environment
from flurm.util.threads import run_in_thread

LIBRARY = "libnvidia-ml.so.1"


class NvmlError(Exception):
    """NVML is installed, but it failed or did not answer in time."""


def is_installed() -> bool:
    """Return whether the dynamic linker finds the library, without loading it."""
    if not IS_LINUX:
        return False
    try:
        ctypes.CDLL(LIBRARY, os.RTLD_NOLOAD)
    except OSError as error:
        return LIBRARY not in str(error)  # glibc has no message for a library that it has found but not loaded.
    return True


def query(name: str, timeout_s: float, *arguments: object) -> Any:
    """Return the result of a query, or None without NVML. Raises NvmlError, or OSError if no process can start."""
    if not is_installed():
        return None
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "flurm.node.nvml.child", json.dumps([name, timeout_s, *arguments])],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=package_environment(),
        start_new_session=True,
    )
    try:
        output = process.communicate(timeout=timeout_s)[0]
    except subprocess.TimeoutExpired:
        process.kill()
        run_in_thread("reaps an NVML query that timed out", process.communicate)
        output = None
    if output is None or process.returncode == -signal.SIGALRM:
        raise NvmlError(f"the NVIDIA driver did not respond within {timeout_s:g} s")
    last_line = output.decode(errors="replace").strip().rpartition("\n")[2]
    if process.returncode or not last_line.startswith("{"):
        raise NvmlError(f"the NVML query ended with status {process.returncode} {last_line[:200]}".rstrip())
    if "error" in (answer := json.loads(last_line)):
        raise NvmlError(answer["error"])
    return answer.get("result")
