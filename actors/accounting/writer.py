"""The accounting writer, which flushes queued events, rolls up usage and purges old rows in small rounds.

Infos    POLL from itself; MaintenanceResult from its worker thread
Effects  runs the backend's `run_maintenance` in a worker thread, because a database may block
Errors   an outage or a bug is logged once, shown in `flurm status` and retried
"""

from typing import Any

import msgspec
import structlog

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.controller.accounting.environment import AccountingEnvironment
from flurm.controller.failure_tracker import FailureTracker
from flurm.otp import GenServer, NoReply, Ok
from flurm.util.os_errors import describe_error

POLL = "poll"
POLL_INTERVAL_S = 0.5
MAX_SKIPPED_POLLS = 3
"""How many polls in a row start no round if the backend is idle."""
BUSY_INTERVAL_S = 0.01
RETRY_DELAY_S = 2.0

log = structlog.get_logger(__name__)


class MaintenanceResult(msgspec.Struct, frozen=True):
    """The outcome of one round of writing queued accounting events, rolling up usage and purging."""

    has_more: bool = False
    failure: str | None = None
    skipped_polls: int = 0
    """The number of polls since then."""


class AccountingWriter(GenServer[AccountingEnvironment]):
    """The actor that schedules rounds of writing accounting events, rolling up usage and purging.

    Its state is the result of the latest round.
    """

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Trigger the first round of writing queued accounting records."""
        self.info(self.pid, POLL)
        return Ok(MaintenanceResult(has_more=True))

    def handle_info(self, message: Any, state: MaintenanceResult) -> NoReply:
        """Start a round of accounting writes on a thread, or take its result and schedule the next round."""
        backend = self.system.env.accounts
        if isinstance(message, MaintenanceResult):
            self._report_status(message.failure, state.failure)
            self.send_after(
                RETRY_DELAY_S if message.failure else BUSY_INTERVAL_S if message.has_more else POLL_INTERVAL_S, POLL
            )
            return NoReply(message)
        if message == POLL and backend is not None:
            if backend.is_idle and not (state.has_more or state.failure) and state.skipped_polls < MAX_SKIPPED_POLLS:
                self.send_after(POLL_INTERVAL_S, POLL)
                return NoReply(MaintenanceResult(skipped_polls=state.skipped_polls + 1))
            failures = self.system.env.failures
            self.system.beside(
                lambda: self.system.info(self.pid, _run_round(backend, state, failures)), "writes accounting records"
            )
        return NoReply(state)

    def _report_status(self, failure: str | None, previous: str | None) -> None:
        """Publish a storage failure for `flurm status`, and log when it begins, changes or ends."""
        if failure is not None:
            self.system.env.failures.report("accounting", failure)
        if failure is not None and failure != previous:
            log.error("accounting storage unavailable; queueing records", reason=failure)
        elif failure != previous:
            log.info("accounting storage is available again")

    def format_status(self, state: MaintenanceResult) -> Any:
        """Return the number of queued batches of accounting events, and the latest round's failure."""
        backend = self.system.env.accounts
        return {"waiting": backend.store.outbox.pending_batches if backend else 0, "failure": state.failure}


def _run_round(backend: AccountingBackend, previous: MaintenanceResult, failures: FailureTracker) -> MaintenanceResult:
    """Run one round of accounting writes, rollups and purges. An exception becomes the result's failure.

    An unexpected exception is logged only if the `previous` round did not fail in the same way.
    """
    try:
        with (
            backend.maintenance_lock,
            failures.watch_for_stall(
                "accounting", "the accounting database or daemon", lambda: backend.store.blocking_operation
            ),
        ):
            return MaintenanceResult(backend.run_maintenance())
    except AccountingUnavailableError as error:
        return MaintenanceResult(failure=str(error))
    except Exception as error:
        if describe_error(error) != previous.failure:
            log.exception("unexpected error in the accounting writer")
        return MaintenanceResult(failure=describe_error(error))
