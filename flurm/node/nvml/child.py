"""The process that runs one NVML query, and the limits on such processes.

The kernel kills the process at its timeout, even if its parent is gone. One that is stuck in the driver survives that,
so a query is refused while the same user has too many others of its kind.
"""

import contextlib
import json
import os
import signal
import sys
from pathlib import Path
from typing import Any, TypedDict

import pynvml

from flurm.node.nvml.queries import QUERIES
from flurm.portable import kernel

MAX_PROCESSES = 16


class Answer(TypedDict, total=False):
    """A query's result or error. It has neither if the library is not installed."""

    result: Any
    error: str


def run_query(name: str, timeout_s: float, *arguments: object) -> Answer:
    """Run a query in this process, which must exit afterwards."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGALRM})
    signal.setitimer(signal.ITIMER_REAL, timeout_s)
    if _count_processes(process_name := f"nvml-{name}") >= MAX_PROCESSES:
        return {"error": f"the NVIDIA driver is not responding ({MAX_PROCESSES} earlier queries have not returned)"}
    kernel.set_process_name(process_name)
    try:
        pynvml.nvmlInit()
        return {"result": QUERIES[name](*arguments)}
    except pynvml.NVMLError as error:
        return {} if error.value == pynvml.NVML_ERROR_LIBRARY_NOT_FOUND else {"error": f"NVML failed ({error})"}


def _count_processes(name: str) -> int:
    """Return the number of this user's live processes with a name. Other users' could be named so on purpose."""
    count, user_id = 0, os.geteuid()
    for directory in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if directory.stat().st_uid == user_id:
                head, _, rest = (directory / "stat").read_bytes().rpartition(b") ")
                count += head.partition(b"(")[2] == name.encode() and not rest.startswith(b"Z")
    return count


if __name__ == "__main__":
    print("\n" + json.dumps(run_query(*json.loads(sys.argv[1]))), flush=True)  # The library may have printed something.
    os._exit(0)
