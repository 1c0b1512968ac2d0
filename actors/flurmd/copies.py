"""The actor that keeps a second copy of this node's job directories and output on another machine.

Casts    StepLaunched and JobStopped, from the steps actor; SendAgain, from a holder; HeldAlone and HeldForOthers,
         from the scrubber
Infos    "tick" and "expire", its own timers; Contact, RoundsDone and Synced, from its threads
Effects  asks the controller for holders and reports to it; runs rounds of `flurm.node.copies`; syncs the directories of
         ended jobs; deletes expired copies and pins

The decisions are in `flurm.node.copies.ledger`. A directory, or a `Group`, has one round at a time.
"""

import contextlib
import math
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.node import job_directory, spool
from flurm.node.copies import durability, outputs, peers, pins, service, short_jobs
from flurm.node.copies.directories import DirectorySender
from flurm.node.copies.ledger import Ledger, OutputCopy, Round
from flurm.node.copies.states import DirectoryCopy, Effect, Ending, Failed, Postponed
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.daemon.job_directories import sync_directories
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S
from flurm.otp import GenServer, NoReply, Ok, OtpError
from flurm.util.linked_pool import LinkedPool
from protocol.job_copies import CopyReport, FindHolders, Holder, SendAgain

TICK_S, IDLE_TICK_S, CONTACT_S, IDLE_CONTACT_S, EXPIRY_S = 0.25, 0.5, 3.0, 10.0, 600.0
MAX_ROUNDS, MAX_CATCHING_UP = 256, 8
"""The limits on all rounds, and on the watchers that are started for jobs that have already ended."""
GROUP_INTERVAL_S, NEWS_INTERVAL_S = 0.25, 0.5
"""The least time between the rounds of a group, and between reports, so that each serves several jobs of an array."""
SYNC_DELAY_S, SYNC_RETRY_DELAY_S = 1.0, 30.0
"""How long after its end a directory is synced if its stepd has not done so, and after a failure of that."""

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


class Synced(msgspec.Struct, frozen=True):
    """The directories that were to be synced, each with the time of its job's end, and those that are on disk now."""

    ended_s: dict[str, float]
    names: list[str]


class State(msgspec.Struct):
    """The ledger, and the work in progress."""

    ledger: Ledger
    rounds: LinkedPool
    contacts: LinkedPool
    senders: dict[str, DirectorySender] = {}
    group_due_s: dict[Group, float] = {}
    """When each group may have its next round, which is never during one."""
    directories: dict[int, str] = {}
    """The name of the directory of each job that has a step here."""
    unsynced: dict[str, float] = {}
    """When the job of each directory that is not on disk yet has ended."""
    is_syncing: bool = False
    is_ticking: bool = False
    is_in_contact: bool = False
    contact_s: float = float("-inf")
    has_news: bool = False
    """Whether a round has changed what the controller must know about a directory."""
    last_report: CopyReport | None = None


class Copier(GenServer[NodeEnvironment]):
    """The actor that copies the files of this node's jobs."""

    vsn = 1

    @property
    def _spool_dir(self) -> Path:
        return Path(self.system.env.settings.spool_dir)

    def init(self, args: dict[str, Any]) -> Ok:
        """Continue the copies that the spool records."""
        ledger = Ledger(self._spool_dir)
        state = State(ledger, LinkedPool("copies jobs' files", MAX_ROUNDS), LinkedPool("reports on copies", 3))
        for name, known in durability.list_unsynced(self._spool_dir).items():
            if known is durability.Durability.UNSYNCED and (record := job_directory.load_record(self._spool_dir, name)):
                if spool.list_running_steps(self._spool_dir, record["job_id"]):
                    state.directories[record["job_id"]] = name
                else:
                    state.unsynced[name] = -math.inf
        self._start_ticking(state)
        self.send_after(EXPIRY_S, "expire")
        return Ok(state)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Note that a job has started or stopped on this node, or that its copy is damaged."""
        match message:
            case m.StepLaunched():
                self._on_launch(message, state)
            case m.JobStopped():
                self._on_stop(message, state)
            case m.HeldAlone(reasons):
                state.has_news |= reasons != state.ledger.held_alone
                state.ledger.held_alone = reasons
            case m.HeldForOthers(copies):
                state.ledger.held_for_others, state.has_news = copies, True
            case SendAgain():
                if sender := state.senders.get(state.ledger.note_damage(message) or ""):
                    sender.forget_holder()
        self._execute_effects(state)
        self._start_ticking(state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Start the work that is due, or take in its result."""
        match message:
            case "tick":
                state.is_ticking = False
                self._start_contact(state)
                self._start_rounds(state)
                self._start_sync(state)
                self._start_ticking(state)
            case Contact():
                self._on_contact(message, state)
            case RoundsDone():
                self._on_rounds(message, state)
                self._start_rounds(state)
            case Synced():
                self._on_synced(message, state)
            case "expire":
                state.contacts.submit(pins.remove_unused, self.system)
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

    def _on_launch(self, launch: m.StepLaunched, state: State) -> None:
        if name := launch.directory_name:
            durability.note_launch(self._spool_dir, name)
            state.directories[launch.job_id] = name
            state.unsynced.pop(name, None)
        state.ledger.note_launch(launch, self.monotonic_s())
        state.has_news |= launch.rank is not None

    def _on_stop(self, stop: m.JobStopped, state: State) -> None:
        name = state.directories.pop(stop.job_id, None)
        if (
            name and durability.find(self._spool_dir, name) is durability.Durability.UNSYNCED
        ):  # Its stepd has failed to.
            state.unsynced[name] = self.monotonic_s()
        ending = Ending(stop.ended_s or time.time(), stop.is_clean, stop.is_lost, stop.is_signaled)
        state.ledger.note_end(stop.job_id, stop.restart_count, ending)

    def _start_sync(self, state: State) -> None:
        """Sync all ended jobs' directories at once, if one of them is due."""

        def is_due(name: str) -> bool:
            return self.monotonic_s() - state.unsynced[name] >= SYNC_DELAY_S

        def run(ended_s: dict[str, float]) -> None:
            names: list[str] = []
            try:
                names = sync_directories(self.system, ended_s)
            finally:
                self.system.info(self.pid, Synced(ended_s, names))

        if not state.is_syncing and any(map(is_due, state.unsynced)):
            state.is_syncing = True
            state.contacts.submit(run, dict(state.unsynced))

    def _on_synced(self, synced: Synced, state: State) -> None:
        state.is_syncing, names = False, set(synced.names)
        for name, ended_s in synced.ended_s.items():
            if state.unsynced.get(name) != ended_s:  # Its job has started again.
                continue
            if name in names:
                del state.unsynced[name]
                with contextlib.suppress(OSError):
                    durability.forget(self._spool_dir, name)
            else:
                state.unsynced[name] = self.monotonic_s() + SYNC_RETRY_DELAY_S

    def _start_ticking(self, state: State) -> None:
        has_stale_count = state.last_report is not None and state.last_report.jobs
        if not state.is_ticking and (
            state.ledger.copies or state.ledger.holds_news or state.unsynced or has_stale_count
        ):
            state.is_ticking = True
            self.send_after(TICK_S if state.ledger.has_work and state.ledger.holders != {} else IDLE_TICK_S, "tick")

    def _start_contact(self, state: State) -> None:
        ledger, node, now_s = state.ledger, self.system.env.settings.node_name, self.monotonic_s()
        interval_s = CONTACT_S if ledger.has_work and ledger.holders != {} else IDLE_CONTACT_S
        interval_s = NEWS_INTERVAL_S if state.has_news and ledger.holders else interval_s
        if state.is_in_contact or now_s - state.contact_s < interval_s:
            return
        has_stale_count = state.last_report is not None and state.last_report.single
        report = ledger.build_report(node, now_s) if ledger.holders or ledger.holds_news or has_stale_count else None
        request = FindHolders(node, ledger.holders_in_use())
        state.is_in_contact, state.contact_s, state.has_news = True, now_s, False
        state.contacts.submit(self._contact, request, None if report == state.last_report else report)

    def _contact(self, request: FindHolders, report: CopyReport | None) -> None:
        """Talk to the steps actor and to the controller. This runs on a thread."""
        result, controllers = Contact(self.monotonic_s()), self.system.env.controllers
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
            state.ledger.note_holders(contact.holders, self.monotonic_s())
        if contact.job_ids is not None:
            state.ledger.note_steps(contact.job_ids, contact.started_s)
        if contact.report is not None:
            state.ledger.note_reported(contact.report, self.monotonic_s())
            state.last_report = msgspec.structs.replace(contact.report, directories=[], held=[])
        self._execute_effects(state)

    def _start_rounds(self, state: State) -> None:
        groups = defaultdict[Group, list[tuple[Any, Holder | None]]](list)
        for copy, holder in list(state.ledger.due(self.monotonic_s())):
            if isinstance(copy, OutputCopy) or (copy.is_short_job and copy.key not in state.senders):
                groups[type(copy), copy.uid].append((copy, holder))
                continue
            if copy.key not in state.senders:
                if copy.ending and state.ledger.count_ended(state.senders) >= MAX_CATCHING_UP:
                    continue
                state.senders[copy.key] = DirectorySender(self.system, copy)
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
            rounds = [Round(copy, _describe_crash(copy), IDLE_CONTACT_S) for copy in copies]
            try:
                rounds = work()
            finally:
                self.system.info(self.pid, RoundsDone(rounds, group))

        for copy in copies:
            state.ledger.begin(copy)
        state.rounds.submit(run)

    def _on_rounds(self, done: RoundsDone, state: State) -> None:
        if done.group:
            has_more = any(not (item.delay_s or _is_finished(item)) for item in done.rounds)
            is_behind = has_more or len(done.rounds) >= short_jobs.MAX_JOBS
            state.group_due_s[done.group] = self.monotonic_s() + (0 if is_behind else GROUP_INTERVAL_S)
        for result in done.rounds:
            state.ledger.finish(result, self.monotonic_s())
            before, after = result.before, state.ledger.copies.get(result.before.key)
            if after and after.problem and not before.problem:
                log.warning("a job's files have no current second copy", job=after.job_id, reason=after.problem)
            state.has_news |= isinstance(before, DirectoryCopy) and after != before
            if before.ending and after and after.problem and before.key in state.senders:  # It may have to wait long.
                state.senders.pop(before.key).close()
        self._execute_effects(state)

    def _execute_effects(self, state: State) -> None:
        effects, state.ledger.effects = state.ledger.effects, []
        for copy, effect in effects:
            if effect is Effect.RELEASE and copy.key in state.senders:
                state.senders.pop(copy.key).close()


def _describe_crash(copy: DirectoryCopy | OutputCopy) -> Failed | OutputCopy:
    problem = "see the node's log"
    return Failed(problem) if isinstance(copy, DirectoryCopy) else msgspec.structs.replace(copy, problem=problem)


def _is_finished(result: Round) -> bool:
    """Return whether a round of a group has left nothing for the next."""
    return result.result.is_done if isinstance(result.result, OutputCopy) else not isinstance(result.result, Postponed)


def _run_directory_round(sender: DirectorySender, copy: DirectoryCopy, holder: Holder | None) -> list[Round]:
    return [sender.run_round(copy, holder)]
