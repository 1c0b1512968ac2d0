"""Job manager: owns the rules of jobs.

Calls    Request(SubmitJob | UpdateJob | KillJob | RequeueJob | SuspendJob | BatchEnded | Reserve | SetCrontab ...)
             -> Reply | Unavailable
         Request(RegisterNode | UpdateNode | CreateNodes | DeleteNodes), passed on to the node manager, which answers
         Confirm, passed on to consensus, which answers
Casts    Carry(JobEnded | ProgramsChanged ...) and TookCharge from the state manager
         Request(EpilogDone), whose sender waits for no answer
Infos    Ended and KeeperGone from the programs that run around jobs
Effects  programs (actors.programs), begun and killed as the state says; commands go to consensus, and the state manager
         answers the caller when they are committed
Errors   a refusal is a value; an exception is a bug and crashes the process, but for one that a request brings about:
         that is logged, and refused. What a new process would die of again is left out (`Failures`)
"""

from __future__ import annotations

from typing import Any

import msgspec
import structlog

from actors import messages as m
from actors.backlog import keeps_up
from actors.environment import ControllerEnvironment
from actors.failures import Failures
from actors.names import CONSENSUS, NODE_MANAGER
from actors.net.configurations import is_stale
from actors.programs import backups
from actors.programs.runner import Ended, KeeperGone, Programs
from flurm.bridge import configure, runtime_changes
from flurm.bridge.released_fields import for_machine_version
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.effects import JobEnded, ProgramsChanged, Rejected
from flurm.core.jobs import acceptance, budget
from flurm.core.jobs.deadlines import due
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.triggers import TriggerKind
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.raft.events import Read
from flurm.sched import calendars
from flurm.storage.state import blobs_of

CLOCK_S = 1.0
PASS_ON_AGAIN_S = 0.05
COLLECT_EVERY_S = 3600
PRIMARY_LEADS = TriggerKind.PRI_CTLD_RES_OP | TriggerKind.PRI_CTLD_RES_CTRL
BACKUP_LEADS = TriggerKind.PRI_CTLD_FAIL | TriggerKind.BU_CTLD_AS_CTRL

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """Counters; jobs themselves are the state manager's."""

    ended: dict[str, int] = msgspec.field(default_factory=dict)
    submitted: int = 0
    collected_s: float = 0.0
    purged_s: int = 0
    away: frozenset[str] | None = None
    """Backup controllers that are away, as long as a trigger waits for one."""
    configured_version: int = 0
    """The machine version that was active when this controller last proposed or checked its configuration."""


class JobManager(GenServer[ControllerEnvironment]):
    """Decides what may become a command, and watches the clock for jobs."""

    vsn = 1
    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        self.send_after(CLOCK_S, "clock")
        self._take_programs()
        state, before = State(collected_s=self.monotonic_s()), self.system.env.published.job_counters
        if before is not None:  # a counter never falls
            state.submitted, state.ended = before.submitted, before.ended
        self.system.env.published.job_counters = state
        if self.system.env.published.in_charge:
            self.cast(self.pid, m.TookCharge())  # it was said before this process was there
        return Ok(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply | NoReply:
        match request:
            case m.Request(command):
                refusal = self._take(command, sender, state)
                if refusal is not None:
                    return Reply(refusal, state)
            case m.Confirm():
                self.cast(CONSENSUS, Read(m.Waiting(sender)))
            case _:
                raise NotImplementedError(repr(request))
        return NoReply(state)

    def _take(self, command: c.AnyCommand, sender: Sender, state: State) -> Rejected | None:
        """Have a command carried out; the answer where it is not. One that no rule has foreseen costs whoever sent it
        his request: did it end this process, he could end the cluster by sending it again."""
        self._configure_if_version_changed(state)
        try:
            if (refusal := budget.check_command(self._cluster(), command)) is not None:
                return refusal
            if isinstance(command, c.Configure):
                command = for_machine_version(command, self._cluster().machine_version)
            if isinstance(command, c.SubmitJob):
                refusal = acceptance.check(self._cluster(), command)
                if refusal is not None:
                    return refusal
                state.submitted += command.task_count
                self.system.env.counters.jobs_submitted += command.task_count
            if isinstance(command, c.RegisterNode | c.UpdateNode | c.CreateNodes | c.DeleteNodes):
                self._pass_on(m.NodeRequest(command, sender))
            else:
                self._execute(command, sender)
        except Exception:
            log.exception("job request failed with an unexpected error", command=type(command).__name__)
            return Rejected(Refusal.INTERNAL)
        return None

    def handle_cast(self, message: Any, state: State) -> NoReply:
        match message:
            case m.Carry(effects):
                for effect in effects:
                    if isinstance(effect, JobEnded):
                        self._count_end(effect.state, state)
                        with self._failures.of("job completion"):
                            self.system.env.completions.tell(self._cluster(), effect.job_id)
                if ProgramsChanged() in effects:
                    with self._failures.of("running controller hook programs"):
                        self._follow_programs()
            case m.Request(command):
                self._execute(command)
            case m.TookCharge():
                self._take_charge(state)
            case _:
                raise NotImplementedError(repr(message))
        return NoReply(state)

    def _take_charge(self, state: State) -> None:
        with self._failures.of("applying the cluster configuration"):
            self._configure(state)
        self._programs.stop()  # what an earlier term of this controller began is begun anew
        with self._failures.of("running controller hook programs"):
            self._follow_programs()
        with self._failures.of("checking controller event triggers"):
            self._tell_of_controller()
        if self._cluster().settings.power is not None:
            self._execute(c.LookAtPower(now_s=int(self.now_s()), is_new_leader=True))
        with self._failures.of("checking job time limits and deadlines"):
            self._look_at_the_clock(int(self.now_s()), state)

    def _count_end(self, how: str, state: State) -> None:
        state.ended[how] = state.ended.get(how, 0) + 1
        counters = self.system.env.counters
        if how == "COMPLETED":
            counters.jobs_completed += 1
        elif how == "CANCELLED":
            counters.jobs_cancelled += 1
        else:
            counters.jobs_failed += 1

    def handle_info(self, message: Any, state: State) -> NoReply:
        match message:
            case "clock":
                self._look_around(state)
                self.send_after(CLOCK_S, "clock")
            case Ended():
                with self._failures.of("running controller hook programs"):
                    if self._programs.is_unrunnable(message):
                        self._failures.tell("starting site-configured programs", message.error or "")
                    over = self._programs.ended(message, self._cluster(), self.now_s())
                    if over is not None and self.system.env.published.in_charge:
                        self._execute(over)
            case KeeperGone():
                self._programs.keeper_gone(message)
            case m.NodeRequest():
                self._pass_on(message)
        return NoReply(state)

    def _look_around(self, state: State) -> None:
        """What there is to do every second."""
        self._configure_if_version_changed(state)
        with self._failures.of("running controller hook programs"):
            self._follow_programs()
        if self.system.env.published.in_charge and keeps_up(self.system, CONSENSUS):
            with self._failures.of("checking job time limits and deadlines"):
                self._look_at_the_clock(int(self.now_s()), state)
            with self._failures.of("updating reservations, crontabs and gang scheduling"):
                for command in calendars.due(self._cluster(), int(self.now_s()), self.system.env.published.in_charge_s):
                    self._execute(command)
            with self._failures.of("checking controller event triggers"):
                self._look_at_backups(state)
            for done in self._programs.untaken(self.now_s()):
                self._execute(done)
        with self._failures.of("deleting unused job scripts"):
            self._collect_blobs(state)

    @property
    def _failures(self) -> Failures:
        return self.system.env.failures

    def _take_programs(self) -> None:
        """Helpers are no state: they outlive a change of this process's code, and end with it otherwise."""
        system, own = self.system, self.pid
        env = system.env
        if env.programs is not None:
            env.programs.stop()
        env.programs = Programs(
            lambda: env.config,
            lambda told: system.info(own, told),
            env.keeper,
            lambda digest: env.store.blobs.get(digest),
        )

    @property
    def _programs(self) -> Programs:
        assert self.system.env.programs is not None
        return self.system.env.programs

    def _follow_programs(self) -> None:
        """Run what the state says is to run; nothing where another controller leads."""
        if self.system.env.published.in_charge:
            self._programs.follow(self._cluster())
        else:
            self._programs.stop()

    def _tell_of_controller(self) -> None:
        """Those who wait for it (strigger(1)) hear which controller leads now."""
        config: Config = self.system.env.config
        self._tell_triggers(PRIMARY_LEADS if config.member_name == config.primary_name else BACKUP_LEADS)

    def _look_at_backups(self, state: State) -> None:
        away = backups.away(self._cluster(), self.system.env.config, self.system.env.peers)
        self._tell_triggers(backups.kinds_of(state.away, away))
        state.away = away

    def _tell_triggers(self, kinds: TriggerKind) -> None:
        if kinds and self._cluster().triggers:
            self._execute(c.ControllerEvent(now_s=int(self.now_s()), kinds=int(kinds)))

    def terminate(self, reason: Any, state: State) -> None:
        self._programs.stop()

    def _configure_if_version_changed(self, state: State) -> None:
        """Propose the settings that had to be left out until a newer machine version became active."""
        if self.system.env.published.in_charge and 0 < state.configured_version < self._cluster().machine_version:
            with self._failures.of("applying the cluster configuration"):
                self._configure(state)

    def _configure(self, state: State) -> None:
        """This controller's configuration is the cluster's now: say so where that makes a difference; but for one that
        a change of the cluster's has passed by."""
        cluster, reading = self._cluster(), self.system.env.reading
        state.configured_version = cluster.machine_version
        if reading is not None and self.system.env.peers is not None and is_stale(reading, cluster):
            log.error(
                "local configuration files are older than the cluster's configuration and are ignored; copy the "
                "current files from another controller, then run `scontrol reconfigure`",
                source=reading.config.source,
            )
            return
        config, now_s = self.system.env.config, int(self.now_s())
        if reading is None:
            command = configure.command(config, now_s=now_s, keep_changes=True)
        else:
            command = configure.command_while_running(reading, config, now_s=now_s, keep_changes=True)
        command = runtime_changes.preserve(command, reading.config if reading else config, cluster)
        command = for_machine_version(command, cluster.machine_version)
        if not runtime_changes.is_applied(command, cluster):
            self._execute(command)

    def _pass_on(self, request: m.NodeRequest) -> None:
        """To the node manager, or again in a moment: one that is just being restarted hears nothing."""
        if self.system.whereis(NODE_MANAGER) is None:
            self.send_after(PASS_ON_AGAIN_S, request)
        else:
            self.cast(NODE_MANAGER, request)

    def _look_at_the_clock(self, now_s: int, state: State) -> None:
        published = self.system.env.published
        ahead_s = published.clocks.ahead_by_now_s(self.now_s() - self.monotonic_s())
        found = due(self._cluster(), now_s, state.purged_s, published.in_charge_s, ahead_s)
        state.purged_s = found.purged_s
        for command in found.commands(now_s):
            self._execute(command)

    def _collect_blobs(self, state: State) -> None:
        """Now and then, forget scripts and environments of jobs that are gone."""
        if self.monotonic_s() - state.collected_s < COLLECT_EVERY_S:
            return
        state.collected_s = self.monotonic_s()
        gone = self.system.env.store.blobs.collect(blobs_of(self._cluster()))
        log.debug("deleted unused job scripts and environments", removed=len(gone))

    def _execute(self, command: c.AnyCommand, sender: Sender | None = None) -> None:
        self.cast(CONSENSUS, m.propose(command, sender))

    def _cluster(self) -> Cluster:
        return self.system.env.published.cluster
