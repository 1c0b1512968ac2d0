"""The actor that keeps a second copy of this node's job directories and output on another machine.

Casts    StepLaunched and JobStopped, from the steps actor; SendAgain, from a holder
Infos    "tick" and "expire", its own timers; Contact and RoundsDone, from its threads
Effects  asks the controller for holders and reports to it; runs rounds of `flurm.node.copies`; deletes expired copies

The decisions are in `flurm.node.copies.ledger`. A directory, or a `Group`, has one round at a time.
"""

import math
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.node.copies import outputs, peers, service, short_jobs
from flurm.node.copies.directories import DirectorySender
from flurm.node.copies.ledger import DirectoryCopy, Ending, Ledger, OutputCopy, Round
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S
from flurm.otp import GenServer, NoReply, Ok, OtpError
from flurm.util.linked_pool import LinkedPool
from protocol.job_copies import CopyReport, FindHolders, Holder, SendAgain

TICK_S, IDLE_TICK_S, CONTACT_S, IDLE_CONTACT_S, EXPIRY_S = 0.25, 0.5, 3.0, 10.0, 600.0
MAX_ROUNDS, MAX_CATCHING_UP = 256, 8
"""The limits on all rounds, and on the watchers that are started for jobs that have already ended."""
GROUP_INTERVAL_S, NEWS_INTERVAL_S = 0.25, 0.5
"""The least time between the rounds of a group, and between reports, so that each serves several jobs of an array."""

Group = tuple[type, int | None]
"""The kind and the owner of copies that share rounds: a user's output, or the directories of a user's short jobs."""

log = structlog.get_logger(__name__)


class Contact(msgspec.Struct, frozen=True):
    """The result of a contact with the controller, with the jobs that had steps here at `started_s`."""

    started_s: float
    job_ids: frozenset[int] | None = None
    holders: list[Holder] | None = None
    report: CopyReport | None = None
    """The report, if it has arrived."""


class RoundsDone(msgspec.Struct, frozen=True):
    """The results of a directory's round, or of that for a group."""

    rounds: list[Round]
    group: Group | None = None


class State(msgspec.Struct):
    """The ledger, and the work in progress."""

    ledger: Ledger
    rounds: LinkedPool
    contacts: LinkedPool
    senders: dict[str, DirectorySender] = {}
    group_due_s: dict[Group, float] = {}
    """When each group may have its next round, which is never during one."""
    is_ticking: bool = False
    is_in_contact: bool = False
    contact_s: float = float("-inf")
    has_news: bool = False
    """Whether a round has changed what the controller must know about a directory."""
    last_report: CopyReport | None = None


class Copier(GenServer[NodeEnvironment]):
    """The actor that copies the files of this node's jobs."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Continue the copies that the spool records."""
        ledger = Ledger(Path(self.system.env.settings.spool_dir))
        state = State(ledger, LinkedPool("copies jobs' files", MAX_ROUNDS), LinkedPool("reports on copies", 2))
        self._start_ticking(state)
        self.send_after(EXPIRY_S, "expire")
        return Ok(state)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Note that a job has started or stopped on this node, or that its copy is damaged."""
        match message:
            case m.StepLaunched():
                state.ledger.note_launch(message, time.time())
                state.has_news |= message.rank is not None
            case m.JobStopped(job_id, run, ended_s, is_clean, is_lost):
                state.ledger.note_end(job_id, run, Ending(ended_s or time.time(), is_clean, is_lost))
            case SendAgain():
                if sender := state.senders.get(state.ledger.note_damage(message) or ""):
                    sender.forget_holder()
        self._close_senders(state)
        self._start_ticking(state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Start the work that is due, or take in its result."""
        match message:
            case "tick":
                state.is_ticking = False
                self._start_contact(state)
                self._start_rounds(state)
                self._start_ticking(state)
            case Contact():
                self._on_contact(message, state)
            case RoundsDone():
                self._on_rounds(message, state)
                self._start_rounds(state)
            case "expire":
                if keep_s := self.system.env.settings.job_directory_s:
                    state.contacts.submit(service.open_cleaner(self.system).remove_expired, keep_s, time.time())
                self.send_after(EXPIRY_S, "expire")
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        """End the watchers and the threads without waiting for them."""
        for sender in state.senders.values():
            sender.close()
        for pool in (state.rounds, state.contacts):
            pool.shutdown(wait=False, cancel_futures=True)

    def format_status(self, state: State) -> Any:
        """Return the number of copies, and the problems by job."""
        copies = state.ledger.copies.values()
        return {"copies": len(copies), "problems": {copy.job_id: copy.problem for copy in copies if copy.problem}}

    def _start_ticking(self, state: State) -> None:
        has_stale_count = state.last_report is not None and state.last_report.jobs
        if not state.is_ticking and (state.ledger.copies or has_stale_count):
            state.is_ticking = True
            self.send_after(TICK_S if state.ledger.has_work and state.ledger.holders != {} else IDLE_TICK_S, "tick")

    def _start_contact(self, state: State) -> None:
        ledger, node, now_s = state.ledger, self.system.env.settings.node_name, self.monotonic_s()
        interval_s = CONTACT_S if ledger.has_work and ledger.holders != {} else IDLE_CONTACT_S
        interval_s = NEWS_INTERVAL_S if state.has_news and ledger.holders else interval_s
        if state.is_in_contact or now_s - state.contact_s < interval_s:
            return
        report = ledger.build_report(node, time.time()) if ledger.holders else None
        request = FindHolders(node, ledger.holders_in_use())
        state.is_in_contact, state.contact_s, state.has_news = True, now_s, False
        state.contacts.submit(self._contact, request, None if report == state.last_report else report)

    def _contact(self, request: FindHolders, report: CopyReport | None) -> None:
        """Talk to the steps actor and to the controller. This runs on a thread."""
        result, controllers = Contact(time.time()), self.system.env.controllers
        try:
            job_ids = frozenset(key.job_id for key in self.system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S))
            report = report if report and peers.send_report(controllers, report) else None
            result = Contact(result.started_s, job_ids, peers.find_holders(controllers, request), report)
        except OtpError as error:
            log.debug("cannot list the steps whose files are copied", reason=str(error))
        finally:
            self.system.info(self.pid, result)

    def _on_contact(self, contact: Contact, state: State) -> None:
        state.is_in_contact = False
        if contact.holders is not None:
            state.ledger.note_holders(contact.holders, time.time())
        if contact.job_ids is not None:
            state.ledger.note_steps(contact.job_ids, contact.started_s)
        if contact.report is not None:
            state.ledger.note_reported(contact.report, time.time())
            state.last_report = msgspec.structs.replace(contact.report, directories=[])
        self._close_senders(state)

    def _start_rounds(self, state: State) -> None:
        groups = defaultdict[Group, list[tuple[Any, Holder | None]]](list)
        for copy, holder in list(state.ledger.due(time.time())):
            if isinstance(copy, OutputCopy) or (copy.is_short_job and copy.key not in state.senders):
                groups[type(copy), copy.uid].append((copy, holder))
                continue
            if copy.key not in state.senders:
                if copy.ending and state.ledger.count_ended(state.senders) >= MAX_CATCHING_UP:
                    continue
                state.senders[copy.key] = DirectorySender(self.system, copy.run)
            work = partial(_run_directory_round, state.senders[copy.key], copy, holder)
            self._submit(state, [copy], work, None)
        for group, due in groups.items():
            if self.monotonic_s() >= state.group_due_s.get(group, 0):
                kind, holder = outputs if group[0] is OutputCopy else short_jobs, due[0][1]
                copies = [copy for copy, other in due if other == holder][: kind.MAX_JOBS]
                state.group_due_s[group] = math.inf
                self._submit(state, copies, partial(kind.run_round, self.system, copies, holder), group)

    def _submit(
        self,
        state: State,
        copies: list[DirectoryCopy] | list[OutputCopy],
        work: Callable[[], list[Round]],
        group: Group | None,
    ) -> None:
        def run() -> None:
            rounds = [
                Round(copy, msgspec.structs.replace(copy, problem="see the node's log"), IDLE_CONTACT_S)
                for copy in copies
            ]
            try:
                rounds = work()
            finally:
                self.system.info(self.pid, RoundsDone(rounds, group))

        for copy in copies:
            state.ledger.begin(copy)
        state.rounds.submit(run)

    def _on_rounds(self, done: RoundsDone, state: State) -> None:
        if done.group:
            has_more = any(item.after and not (item.after.is_done or item.delay_s) for item in done.rounds)
            is_behind = has_more or len(done.rounds) >= short_jobs.MAX_JOBS
            state.group_due_s[done.group] = self.monotonic_s() + (0 if is_behind else GROUP_INTERVAL_S)
        for result in done.rounds:
            state.ledger.finish(result, time.time())
            before, after = result.before, result.after
            if after and after.problem and not before.problem:
                log.warning("a job's files have no current second copy", job=after.job_id, reason=after.problem)
            state.has_news |= isinstance(before, DirectoryCopy) and after != before
            if before.ending and after and after.problem and before.key in state.senders:  # It may have to wait long.
                state.senders.pop(before.key).close()
        self._close_senders(state)

    def _close_senders(self, state: State) -> None:
        for key, sender in list(state.senders.items()):
            if (copy := state.ledger.copies.get(key)) is None or copy.is_done or copy.run != sender.run:
                state.senders.pop(key).close()


def _run_directory_round(sender: DirectorySender, copy: DirectoryCopy, holder: Holder | None) -> list[Round]:
    return [sender.run_round(copy, holder)]
