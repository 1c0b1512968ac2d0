"""Consensus: the member of the Raft cluster that this controller is; drives the Raft server and owns the log writer.

Calls    Recover -> Recovered; "status" -> Status; TransferLeadership | ChangeMembership
             -> TransferEnded | Configuration, or a Reject
Casts    Propose(data, token) from managers; Received(message) from the peers' threads; Appended | AppendFailed |
         ChunkStored | ChunkFailed | SnapshotStored from the log writer's thread; SnapshotTaken from the state manager;
         Campaign; Read from the job manager; Introduction from the peers' threads
Effects  Append and StoreChunk go to the log writer, Send and SendChunk to the peers, Commit, Reject and Restore to the
         state manager; who leads is published
Errors   a poisoned log crashes the process: its supervisor opens storage anew

It never waits for a disk or for a peer, so heartbeats go out on time; where its disk hangs it has another member lead.
A cluster of one is the same with no peers.
"""

from __future__ import annotations

import time
import uuid
from typing import Any

import msgspec
import structlog

from actors import messages as m
from actors.environment import ControllerEnvironment
from actors.handing_over import Hanging
from actors.names import STATE_MANAGER
from actors.net import bulk
from actors.net.introductions import Introduction
from flurm.config import Config
from flurm.otp import GenServer, NoReply, Ok, Pid, Reply, Sender
from flurm.raft import effects as e
from flurm.raft import events as v
from flurm.raft.records import Configuration, EntryKind, Role
from flurm.raft.server import Limits, RaftServer, Timing
from flurm.storage.layout import Store
from flurm.storage.writer import LogWriter

TICK_MS = 200
"""Time passes at least so often, also where nothing is due."""
LAGS_ENTRIES = 200
"""How far the state may be behind the log in a member that is to lead: so many are applied while it is elected."""
RECOVER_PATIENCE_S = 5.0
RECOVER_PATIENCE_OF_SEVERAL_S = 0.5
"""A member of several may come up while the others are away: it serves what it has, and is not in charge."""
_UNASKED = "its own wish"
"""The token of a handover whose outcome nobody waits for."""

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The server, the writer that makes its entries durable, the directory they live in, and the way to the others."""

    server: RaftServer
    writer: LogWriter
    store: Store
    peers: Any = None
    """actors.net.peers.Peers; None where there never are any."""
    first: Configuration = Configuration()
    """The cluster as the configuration file has it, where the log says nothing else."""
    known_index: int = 0
    """Where the log ended when it was opened: what a state manager wants to have before it goes to work."""
    asking: Sender | None = None
    """A state manager that waits for that."""
    known: dict[str, str] = {}
    """Those it talks to, and where they listen."""
    introduction: Introduction | None = None
    """What another controller has told of the members, where the log does not reach as far."""
    armed_ms: int | None = None
    """When the next tick comes."""
    subscriber: Pid | None = None
    """The state manager that has asked. Its successor must ask itself: a commit that came to it before what it has to
    read back from the log would leave a gap."""
    hanging: Hanging = msgspec.field(default_factory=Hanging)


class Impatient(msgspec.Struct, frozen=True):
    """Timer: this state manager has waited long enough for what the log holds to be committed."""

    sender: Sender


class StorageLost(Exception):
    """Storage refuses everything until it is opened anew."""


class Consensus(GenServer[ControllerEnvironment]):
    """The member of the Raft cluster that this controller is."""

    vsn = 1
    dispatched = urgent = True

    def init(self, args: dict[str, Any]) -> Ok:
        store = self.system.env.store
        self.system.env.published.in_charge, self.system.env.published.leader = False, None
        with store.use:
            self.ensure_alive()
            self._stop_writer()
            store.reopen()
            recovered = store.recovered()
            writer = self._start_writer(store)
        first = _first_configuration(self.system.env.config)
        server = _server(self.system.env.config, first, self.system.env.seed)
        known_index = store.segments.last_index
        state = State(server, writer, store, self.system.env.peers, first, known_index)
        self._meet(state, first)
        storage_id = uuid.uuid4().hex if self.system.env.seed is None else f"seed-{self.system.env.seed}"
        self._happen(state, msgspec.structs.replace(recovered, new_storage_id=storage_id))
        self._publish(state)
        return Ok(state)

    def _start_writer(self, store: Store, refused_epoch: int = -1) -> LogWriter:
        target, system = self.pid, self.system
        writer = store.writer(lambda event: system.cast(target, event), refused_epoch)
        writer.counters = self.system.env.published.written
        writer.start()
        self.system.env.published.log_writer = writer
        return writer

    def _stop_writer(self) -> None:
        """End the writer there is, a killed predecessor's too: two on one log must never be. Raises StorageError."""
        writer = self.system.env.published.log_writer
        if writer is not None:
            writer.stop()
            self.system.env.published.log_writer = None

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply | NoReply:
        match request:
            case m.Recover():
                state.asking = sender
                patience_s = RECOVER_PATIENCE_S if _is_alone(state) else RECOVER_PATIENCE_OF_SEVERAL_S
                self.send_after(patience_s, Impatient(sender))
                self._hand_out_if_known(state)
                return NoReply(state)
            case "status":
                return Reply(state.server.status(), state)
            case v.ChangeMembership() | v.TransferLeadership():
                self._happen(state, msgspec.structs.replace(request, token=m.Waiting(sender)))
                return NoReply(state)
        raise NotImplementedError(repr(request))

    def handle_cast(self, message: Any, state: State) -> NoReply:
        match message:
            case m.Propose(data, token):
                self._happen(state, v.Propose(data, token))
            case Introduction():
                state.introduction = message
                self._see_to_peers(state)
            case v.AppendFailed(kind=v.FailureKind.POISONED):
                self._happen(state, message)
                raise StorageLost(message.detail)
            case (
                v.Appended() | v.AppendFailed() | v.Received() | v.SnapshotTaken() | v.ChunkStored() | v.ChunkFailed()
                | v.SnapshotStored() | v.Campaign() | v.Read()
            ):  # fmt: skip
                self._happen(state, message)
            case _:
                raise NotImplementedError(repr(message))
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        match message:
            case v.Tick(due_ms):
                if due_ms == state.armed_ms:
                    state.armed_ms = None
                self._happen(state)
                self._see_to_peers(state)
                self._publish(state)
                self._hand_over_if_the_disk_hangs(state)
            case Impatient(sender) if sender is state.asking:
                log.warning(
                    "timed out waiting for the Raft log to be committed during recovery",
                    commit_index=state.server.commit_index,
                )
                self._hand_out(state, sender)
        return NoReply(state)

    def _happen(self, state: State, event: v.Event | None = None) -> None:
        """Let an event happen, after the tick that is due by now, do what comes of them, and see to the next tick."""
        now_ms = int(self.monotonic_s() * 1000)
        if now_ms != state.server.now_ms:
            self._look_how_far_the_state_is(state)
            self._look_what_the_machine_is(state)
        if state.armed_ms is None or now_ms >= state.armed_ms:
            self._carry_out(state, state.server.handle(v.Tick(now_ms)))
        if event is not None:
            self._carry_out(state, state.server.handle(event, now_ms))
        deadline_ms, latest_ms = state.server.next_deadline_ms, now_ms + TICK_MS
        due_ms = latest_ms if deadline_ms is None else min(max(deadline_ms, now_ms + 1), latest_ms)
        if state.armed_ms is None or due_ms < state.armed_ms:
            state.armed_ms = due_ms
            self.send_after((due_ms - now_ms) / 1000, v.Tick(due_ms))

    def _hand_over_if_the_disk_hangs(self, state: State) -> None:
        status = self.system.env.published.consensus
        if status is not None and state.hanging.is_reason_to_go(status, self.monotonic_s()):
            log.error(
                "Raft log writes are stalled on this disk; transferring leadership",
                state_dir=self.system.env.config.state_dir,
            )
            self._happen(state, v.TransferLeadership(token=_UNASKED))

    def _look_how_far_the_state_is(self, state: State) -> None:
        """A member that has just come back leads only when it knows the jobs, if others can."""
        known_index = max(state.server.commit_index, state.known_index)
        published = self.system.env.published
        lags = known_index - published.cluster_index > LAGS_ENTRIES or published.is_diverged
        if lags != state.server.state_lags:
            self._carry_out(state, state.server.handle(v.StateLags(lags)))

    def _look_what_the_machine_is(self, state: State) -> None:
        """Other code may be running than a moment ago, and an entry may have switched to another version."""
        cluster = self.system.env.published.known_cluster
        known = v.MachineKnown(cluster.machine_version if cluster else 0, self.system.env.machine_versions())
        if known != v.MachineKnown(state.server.machine_version, state.server.machines):
            self._carry_out(state, state.server.handle(known))

    def _carry_out(self, state: State, effects: tuple[e.Effect, ...]) -> None:
        for effect in effects:
            match effect:
                case e.Append() | e.StoreChunk():
                    state.writer.submit(effect)
                case e.Send() | e.SendChunk() if state.peers is None:
                    pass  # the log names others, and there is no way to them: they are as members that are down
                case e.Send(to, message):
                    state.peers.send(to, message)
                case e.Commit(entries, tokens):
                    self._committed(state, entries, tokens)
                case e.Reject(token=m.Waiting(sender)):
                    self.reply(sender, effect)
                case e.Reject(token) if token == _UNASKED:
                    pass
                case e.Reject(token, reason, detail):
                    self.cast(STATE_MANAGER, m.Refused(token, reason, detail))
                case e.ReadReady(m.Waiting(sender)) | e.TransferEnded(m.Waiting(sender)):
                    self.reply(sender, effect)
                case e.SendChunk():
                    self._send_chunk(state, effect)
                case e.Restore(index):
                    self._tell_subscriber(state, m.Restored(index, state.server.configuration))
                case e.ConfigurationChanged(configuration):
                    self._meet(state, configuration)
                case e.TakeSnapshot():
                    self._tell_subscriber(state, effect)
                case e.BecameLeader(term):
                    log.info("elected Raft leader", term=term)
                    self.system.env.published.leader = state.server.member
                    self._tell_subscriber(state, m.LeadershipChanged(term))
                    self._publish(state)
                case e.SteppedDown(term, leader):
                    log.warning("stepped down as Raft leader", term=term, leader=leader)
                    self.system.env.published.leader = leader
                    self._tell_subscriber(state, m.LeadershipChanged(0))
                    self._publish(state)
                case e.LeaderChanged(_, leader):
                    self.system.env.published.leader = leader
                    self._publish(state)
        self._hand_out_if_known(state)

    def _publish(self, state: State) -> None:
        """For metrics and the health check; what needs it exact asks."""
        before, status = self.system.env.published.consensus, state.server.status()
        self.system.env.published.consensus = status
        if status.not_voting == (before.not_voting if before else ""):
            return
        if status.not_voting:
            # In term 0 nothing suggests a lost disk: this is how every new cluster starts.
            (log.warning if status.term else log.info)(
                "this controller does not vote in Raft elections yet", reason=status.not_voting
            )
        else:
            log.info("this controller can now vote in Raft elections", term=status.term, last_index=status.last_index)

    def _send_chunk(self, state: State, effect: e.SendChunk) -> None:
        """Reading waits for the disk, so somebody else does it."""
        member, store, peers = state.server.member, state.store, state.peers
        self.system.beside(
            lambda: bulk.send_chunk(effect, member, store, peers), "sends a snapshot chunk to another controller"
        )

    def _committed(self, state: State, entries: Any, tokens: Any) -> None:
        """Entries go to the state manager; whoever asked for a change of members is answered here."""
        for entry, token in zip(entries, tokens, strict=True):
            if entry.kind is EntryKind.CONFIGURATION and isinstance(token, m.Waiting):
                self.reply(token.sender, Configuration.decode(entry.payload))
        self._tell_subscriber(state, m.Committed(entries, tokens))

    def _tell_subscriber(self, state: State, message: Any) -> None:
        if state.subscriber is not None:
            self.cast(state.subscriber, message)

    def _meet(self, state: State, configuration: Configuration) -> None:
        """This is the cluster from now on."""
        self.system.env.published.members = configuration
        self._see_to_peers(state)

    def _see_to_peers(self, state: State) -> None:
        """Talk to the members, as far as the log or others tell, and to those who have yet to hear that they are none
        any more; to nobody else."""
        if state.peers is None:
            return
        told, ends = state.introduction, state.server.log
        if told is not None and not told.is_newer_than(ends.last_term, ends.last_index):
            told = state.introduction = None
        members = self.system.env.published.members.addresses | (told.addresses if told is not None else {})
        leaving = {name: where for name, where in state.known.items() if name in state.server.progress}
        known = {name: where for name, where in (leaving | members).items() if name != state.server.member}
        if known != state.known:
            state.known = known
            state.peers.set_members(known)

    def _hand_out_if_known(self, state: State) -> None:
        """Nobody should see a state without what the log holds, as it would be before this term's first commit."""
        if state.asking is not None and state.server.commit_index >= state.known_index:
            self._hand_out(state, state.asking)

    def _hand_out(self, state: State, sender: Sender) -> None:
        """Give a (new) state manager the newest snapshot and every commit since; to it go those that follow.

        The log must not be read beside its writer, which therefore finishes first and is started anew.
        """
        with state.store.use:
            self.ensure_alive()
            self._stop_writer()
            newest = state.store.snapshots.newest().snapshot
            index, term = (newest.index, newest.term) if newest else (0, 0)
            entries = tuple(state.store.segments.read(index + 1, state.server.commit_index))
            state.writer = self._start_writer(state.store, state.writer.refused_epoch)
        state.asking, state.subscriber = None, sender.pid
        content, configuration = (newest.content, newest.configuration) if newest else (None, None)
        if configuration is None and len(state.first.voters) > 1:
            configuration = state.first  # else nobody needs to know, and a controller of its own may be renamed
        leading_term = state.server.term if state.server.role is Role.LEADER else 0
        self.reply(sender, m.Recovered(content, index, entries, configuration, leading_term, term))

    def terminate(self, reason: Any, state: State) -> None:
        with state.store.use:
            if self.system.env.published.log_writer is state.writer:
                self._stop_writer()

    def format_status(self, state: State) -> Any:
        return {"role": state.server.role.value, **msgspec.structs.asdict(state.server.status())}


def _first_configuration(config: Config) -> Configuration:
    """A newcomer that founds nothing knows the others, and itself as one that has no vote: it waits for a leader."""
    members = config.members()
    learners = () if config.raft_bootstrap else (config.member_name,)
    voters = tuple(sorted(members.keys() - set(learners)))
    return Configuration(voters, learners, addresses=members)


def _server(config: Config, first: Configuration, seed: int | None) -> RaftServer:
    timing = Timing(
        election_ms=config.raft_election_timeout,
        heartbeat_ms=config.raft_heartbeat_interval,
        clock_drift_bound=config.raft_clock_drift_bound,
    )
    limits = Limits(kept_entries=config.raft_snapshot_interval // 2)
    return RaftServer(config.member_name, first, timing, limits, seed=time.monotonic_ns() if seed is None else seed)


def _is_alone(state: State) -> bool:
    return state.server.configuration.members == {state.server.member}
