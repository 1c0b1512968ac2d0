"""The pause between two polls of a job, as a request that the controller answers when the job has started or ended.

Under a slurm.conf, or if the controller cannot wait (`protocol.job_waits`), the pause is a sleep.
"""

import errno
import math
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Literal

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.job_targets import is_task_range, parse_job_target
from flurm.config.discovery import has_lab_defaults
from flurm.util.threads import run_in_thread
from protocol.job_waits import MAX_WAIT_MS, AwaitJob
from protocol.messages import JobInfo

if TYPE_CHECKING:
    from concurrent.futures import Future

RETRY_DELAY_S = 10.0
"""How long a client polls after a controller was too busy to wait, or did not answer."""

type Reply = Future[list[JobInfo] | None]
type Meanwhile = Callable[[Reply, float], None]
"""Works until a reply has come. The number is the monotonic time at which that is due."""


class JobWaits:
    """The pauses of one command."""

    def __init__(self, controller: ControllerClient) -> None:
        self._controller = controller
        can_wait = controller.is_remote_login or has_lab_defaults(controller.config)
        self._polls_until_s = 0.0 if can_wait else math.inf
        self._answered_early: tuple[object, ...] = ()

    def pause(
        self,
        name: str,
        until: Literal["start", "end"],
        *,
        wait_s: float,
        delay_s: float,
        run: int | None = None,
        meanwhile: Meanwhile | None = None,
    ) -> list[JobInfo] | None:
        """Wait up to `wait_s` for a job, and return the controller's records. Or sleep `delay_s`, and return None."""
        target, start_s, records = parse_job_target(name), time.monotonic(), None
        before_purge_s = self._controller.config.min_job_age / 2 or math.inf  # Other jobs may end meanwhile.
        wait_s = min(wait_s, MAX_WAIT_MS / 1000, self._controller.timeout_s / 2, before_purge_s)
        # The same request would be answered at once again, and the command would spin.
        is_repeated, self._answered_early = self._answered_early == (name, until, run), ()
        can_wait = start_s >= self._polls_until_s and delay_s <= wait_s  # A huge array is fetched less often.
        if can_wait and not (is_repeated or is_task_range(target) or target.component is not None):
            task_id = None if target.tasks is None else target.tasks.bit_length() - 1
            send = partial(self._send, AwaitJob(target.job_id, task_id, until, math.ceil(1000 * wait_s), run))
            if meanwhile is None:
                records = send()
            else:
                meanwhile(reply := run_in_thread("waits for a job", send), start_s + wait_s)
                records = reply.result()
        waited_s = time.monotonic() - start_s
        if records is not None and waited_s < wait_s:
            self._answered_early = name, until, run
        elif waited_s < delay_s:
            time.sleep(delay_s - waited_s)
        return records

    def _send(self, request: AwaitJob) -> list[JobInfo] | None:
        try:
            return ask(self._controller.request, request).jobs
        except CommandError:  # slurmctld does not know the request.
            self._polls_until_s = math.inf
        except RpcError as error:  # The poll that follows reports whatever concerns the user.
            if error.is_transient or error.number == errno.EBUSY:
                self._polls_until_s = time.monotonic() + RETRY_DELAY_S
        return None
