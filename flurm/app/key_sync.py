"""Runs a managed host's side of `flurm cluster rotate-keys` in the background."""

import threading
import time
from collections.abc import Callable

import structlog

from flurm.config import Config
from flurm.util.threads import background_thread

RETRY_DELAY_S, MAX_RETRY_DELAY_S = 1.0, 30.0
RENEWAL_WAIT_S = 10.0

log = structlog.get_logger(__name__)


class KeySync:
    """Fetches and installs new keys in the background. Call its methods from one thread."""

    def __init__(self, stopped: threading.Event) -> None:
        """Prepare to work until `stopped` is set. A restarted daemon fetches the keys again."""
        self._stopped = stopped
        self._thread: threading.Thread | None = None
        self._problem, self._next_s, self._delay_s = "", 0.0, RETRY_DELAY_S

    def check(self, config: Config, *, is_urgent: bool) -> None:
        """Ask the leader for new keys, and install them when they are due. Unless `is_urgent`, back off."""
        if is_urgent:
            self._next_s, self._delay_s = 0.0, RETRY_DELAY_S

        def replace_keys() -> None:
            """Load the code only now, because most node daemons never need it."""
            from flurm.app import key_installation

            key_installation.replace_keys(config, self._stopped)

        self._run(replace_keys)

    def renew_certificate(self, config: Config) -> None:
        """Fetch a node's or login host's certificate, and wait for the result. A failure is logged and backs off."""

        def renew() -> None:
            """Load the code only now, as in `check`."""
            from flurm.app import key_installation

            key_installation.renew_certificate(config, 0)
            self._delay_s = RETRY_DELAY_S

        self._run(renew)
        if self._thread is not None:
            self._thread.join(RENEWAL_WAIT_S)

    def _run(self, work: Callable[[], None]) -> None:
        def attempt() -> None:
            """Do the work, and log a failure unless it is the same as the last one."""
            from flurm.app.key_installation import ERRORS

            try:
                work()
                self._problem = ""
            except ERRORS as error:
                if str(error) != self._problem:
                    log.warning("cannot update this host's keys", reason=str(error))
                self._problem = str(error)

        if time.monotonic() >= self._next_s and not (self._thread and self._thread.is_alive()):
            self._next_s, self._delay_s = time.monotonic() + self._delay_s, min(2 * self._delay_s, MAX_RETRY_DELAY_S)
            self._thread = background_thread("updates this host's keys", attempt)
            self._thread.start()
