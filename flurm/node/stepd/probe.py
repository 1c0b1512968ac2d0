"""Measurements that may block, such as those of a file server or a GPU driver."""

import contextlib
import json
import os
import select
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from flurm.node.event_loop import EventLoop
from flurm.node.stepd.helper_processes import fork_as_user_unconfined

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


class Probe:
    """Runs one measurement at a time in a child process as the job's user, without waiting for it.

    A child that hangs is killed with the step's other processes.
    """

    def __init__(self, plan: StepPlan, loop: EventLoop, helper_pids: set[int]) -> None:
        """Prepare for measurements. Each child is listed in `helper_pids` while it runs."""
        self._plan, self._loop, self._helper_pids = plan, loop, helper_pids
        self._fd, self._pid = -1, 0

    @property
    def is_running(self) -> bool:
        """Whether a measurement has not finished yet."""
        return self._fd >= 0

    def start(self, measure: Callable[[], object], on_result: Callable[[Any], None]) -> None:
        """Start `measure`. The event loop passes its JSON result to `on_result`, unless the child fails."""
        received = bytearray()

        def send_result() -> None:
            with open(writer, "w") as pipe:
                print(json.dumps(measure()), file=pipe)

        def read_result(events: int) -> None:
            received.extend(data := os.read(self._fd, 65536))
            if (is_complete := data.endswith(b"\n")) or not data:
                self.close()
            if is_complete:
                on_result(json.loads(received))

        try:
            self._fd, writer = os.pipe()
            try:
                self._pid = fork_as_user_unconfined(self._plan, send_result, writer)
            finally:
                os.close(writer)
        except OSError as error:
            print(f"flurm stepd: {self._plan['name']}: cannot start a probe: {error}", file=sys.stderr, flush=True)
            self.close()
        else:
            self._helper_pids.add(self._pid)
            self._loop.watch(self._fd, select.POLLIN, read_result)

    def close(self) -> None:
        """Stop waiting for the current measurement, if there is one."""
        if self.is_running:
            self._loop.unwatch(self._fd)
            os.close(self._fd)
            self._helper_pids.discard(self._pid)
            self._fd = -1

    def reap(self) -> None:
        """Wait for the exit of a child that has delivered its result."""
        with contextlib.suppress(ChildProcessError):  # The stepd has reaped it.
            os.waitpid(self._pid, 0)
