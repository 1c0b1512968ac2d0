"""Bookkeeper: has reports taken from the outbox, usage added up and old rows purged, a little at a time.

Infos    LOOK, to itself; Worked, from its helper
Effects  those of the keeper's `go_on`, beside this process: a database may take any time
Errors   one that is away is told once, stands in `flurm status`, and is tried again; so does a bug
"""

from __future__ import annotations

from typing import Any

import msgspec
import structlog

from actors.accounting.environment import AccountingEnvironment
from actors.failures import Failures
from flurm.accounting.errors import Away
from flurm.accounting.keeper import Keeper
from flurm.os_errors import in_words
from flurm.otp import GenServer, NoReply, Ok

LOOK = "look"
LOOK_S = 0.5
BREATH_S = 0.01
AGAIN_S = 2.0

log = structlog.get_logger(__name__)


class Worked(msgspec.Struct, frozen=True):
    """How it went."""

    has_more: bool = False
    failure: str | None = None


class Bookkeeper(GenServer[AccountingEnvironment]):
    """Its state is how it went last time."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        self.info(self.pid, LOOK)
        return Ok(Worked())

    def handle_info(self, message: Any, state: Worked) -> NoReply:
        keeper = self.system.env.accounts
        if isinstance(message, Worked):
            self._tell(message.failure, state.failure)
            self.send_after(AGAIN_S if message.failure else BREATH_S if message.has_more else LOOK_S, LOOK)
            return NoReply(message)
        if message == LOOK and keeper is not None:
            failures = self.system.env.failures
            self.system.beside(
                lambda: self.system.info(self.pid, _work(keeper, state, failures)), "writes accounting records"
            )
        return NoReply(state)

    def _tell(self, failure: str | None, before: str | None) -> None:
        if failure is not None:
            self.system.env.failures.tell("accounting", failure)
        if failure is not None and failure != before:
            log.error("accounting storage unavailable; queueing records", reason=failure)
        elif failure != before:
            log.info("accounting storage is available again")

    def format_status(self, state: Worked) -> Any:
        keeper = self.system.env.accounts
        return {"waiting": keeper.books.outbox.waiting if keeper else 0, "failure": state.failure}


def _work(keeper: Keeper, before: Worked, failures: Failures) -> Worked:
    try:
        with (
            keeper.at_work,
            failures.watching("accounting", "the accounting database or daemon", lambda: keeper.books.long_work),
        ):
            return Worked(keeper.go_on())
    except Away as error:
        return Worked(failure=str(error))
    except Exception as error:
        if in_words(error) != before.failure:
            log.exception("unexpected error in the accounting writer")
        return Worked(failure=in_words(error))
