"""The actor that looks for damage in the files that this node stores and for lost copies, and has both replaced.

Infos    "tick", its own timer
Effects  runs `scrubbing`, `repairs` and `healing` of `flurm.node.copies`, each on a thread

Readers record the damage that they meet in the spool, so a restart forgets nothing.
"""

import errno
import threading
import time
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import structlog

from flurm.node.copies import healing, repairs, scrubbing, service
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.data_sets.service import open_cache
from flurm.otp import GenServer, NoReply, Ok, OtpError
from flurm.trees.calls import CopyError
from flurm.util.linked_pool import LinkedPool
from flurm.util.scrub_pace import Pacer

TICK_S, MAX_REPAIR_DELAY_S = 5.0, 600.0

log = structlog.get_logger(__name__)


@dataclass
class State:
    """The threads, and when each repair that has not helped yet is tried again."""

    pool: LinkedPool
    healer: healing.Healer
    running: dict[str, Future[None]] = field(default_factory=dict)
    stop: threading.Event = field(default_factory=threading.Event)
    attempts: dict[str, tuple[float, float]] = field(default_factory=dict)
    """The time of the next attempt and the delay before it. Only the thread that repairs uses this."""


class Scrubber(GenServer[NodeEnvironment]):
    """The actor that rereads this node's copies and data sets, and replaces the damaged parts."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Start the timer."""
        self.send_after(TICK_S, "tick")
        return Ok(
            State(
                LinkedPool("checks stored files", 4, expected=(CopyError, OSError, OtpError)),
                healing.Healer(self.system),
            )
        )

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Start each kind of work that is not under way. A long pass must not delay the others."""
        if message == "tick":
            has_files = any(
                Path(self.system.env.settings.spool_dir, name).is_dir() for name in ("copies", "copied", "data")
            )
            for work in (self._heal, self._repair, self._record, self._scrub) if has_files else ():
                if (last := state.running.get(work.__name__)) is None or last.done():
                    state.running[work.__name__] = state.pool.submit(work, state)
            self.send_after(TICK_S, "tick")
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        """Stop the threads without waiting for them."""
        state.stop.set()
        state.pool.shutdown(wait=False, cancel_futures=True)

    def _heal(self, state: State) -> None:
        state.healer.run_round()

    def _repair(self, state: State) -> None:
        earlier, state.attempts = state.attempts, {}
        for what, repair in repairs.list_repairs(self.system):
            due_s, delay_s = state.attempts[what] = earlier.get(what, (0.0, TICK_S))
            if time.monotonic() < due_s:
                continue
            if what not in earlier:
                log.error("stored files are damaged; check this node's disk", files=what)
            try:
                repair()
            except (CopyError, OSError, OtpError) as error:
                log.warning("cannot repair stored files; will retry", files=what, reason=str(error))
            state.attempts[what] = time.monotonic() + delay_s, min(2 * delay_s, MAX_REPAIR_DELAY_S)

    def _record(self, state: State) -> None:
        env = self.system.env
        scrubbing.check_used_versions(service.open_store(env.settings), open_cache(env), Pacer(partial(_sleep, state)))

    def _scrub(self, state: State) -> None:
        env, pause = self.system.env, Pacer(partial(_sleep, state))
        store, outputs = service.open_store(env.settings), service.open_output_store(env.settings)
        scrubbing.scrub_if_due(Path(env.settings.spool_dir), store, outputs, open_cache(env), pause)


def _sleep(state: State, duration_s: float) -> None:
    if state.stop.wait(duration_s):
        raise CopyError(errno.ECANCELED, "the check was stopped")
