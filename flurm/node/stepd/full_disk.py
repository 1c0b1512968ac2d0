"""Finds out whether a failed job has filled a disk. Its error message may not have reached its output, then."""

import json
import os
from typing import TYPE_CHECKING, Any

from flurm.node.event_loop import wait_readable
from flurm.node.stepd.helper_processes import fork_as_user_unconfined
from flurm.util.disk_space import MIN_FREE_BYTES, free_bytes

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

TIMEOUT_S = 1.0
_MAX_REPLY_BYTES = 32768


def find_full_disk(plan: StepPlan, output: str | None) -> dict[str, Any] | None:
    """Return the working directory or that of the output if its disk is full, as the fields of a `DiskShortage`.

    A child process asks as the user. The caller reaps it.
    """
    paths = [plan["work_dir"], *([os.path.dirname(output)] if output and output.startswith("/") else [])]  # noqa: PTH120

    def measure() -> None:
        for path in paths:
            if (free := free_bytes(path)) < MIN_FREE_BYTES:
                os.write(writer, json.dumps({"path": path, "free_bytes": free}).encode())
                return

    try:
        reader, writer = os.pipe()
        with open(reader, "rb", buffering=0) as pipe:
            with open(writer, "wb"):
                fork_as_user_unconfined(plan, measure, writer)
            reply = pipe.read(_MAX_REPLY_BYTES) if wait_readable([reader], TIMEOUT_S) else b""
    except OSError:  # The job's result matters more than this detail.
        return None
    return json.loads(reply) if reply else None
