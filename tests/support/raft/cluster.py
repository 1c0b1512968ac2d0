"""A single-threaded Raft cluster in which the test controls message delivery, storage and time.

Storage responds immediately until `stall_storage` is called. Messages wait for `deliver`, and are dropped if their
sender or recipient is in `isolated`.
"""

from flurm.raft import effects as e
from flurm.raft import events as v
from flurm.raft.limits import Limits, Timing
from flurm.raft.messages import InstallSnapshot
from flurm.raft.records import Configuration, Entry, HardState, Role
from flurm.raft.server import RaftServer

TICK_MS = 10


class RaftHost:
    """One Raft member with in-memory storage and a record of its effects and applied entries."""

    def __init__(self, name: str, configuration: Configuration, limits: Limits, timing: Timing) -> None:
        self.name = name
        self.timing = timing
        self.initial_configuration = configuration
        self.limits = limits
        self.hard_state = HardState()
        self.disk: list[Entry] = []
        self.snapshot: tuple[int, int, Configuration] | None = None
        self.data = b""
        self.received = b""
        self.stalled_replies: list[v.Event] | None = None
        self.applied: list[Entry] = []
        self.effects: list[e.Effect] = []
        self.restart()

    def restart(self) -> None:
        """Replace the server and prepare its recovery event from the stored state."""
        self.server = RaftServer(self.name, self.initial_configuration, self.timing, self.limits, seed=7)
        self.applied = []
        index, term, configuration = self.snapshot or (0, 0, None)
        self.recovery = v.Recovered(self.hard_state, index, term, tuple(self.disk), configuration)

    def stall_storage(self) -> None:
        """Delay storage replies until `resume_storage` is called on the cluster."""
        self.stalled_replies = []

    def take_stalled_replies(self) -> list[v.Event]:
        """End the stall and return the delayed storage replies without delivering them."""
        replies, self.stalled_replies = self.stalled_replies or [], None
        return replies

    @property
    def commands(self) -> list[bytes]:
        """The payloads of the applied commands."""
        return [entry.payload for entry in self.applied if entry.payload and entry.kind == 1]

    def store(self, append: e.Append) -> v.Event:
        """Persist an append and return its acknowledgement."""
        if append.hard_state is not None:
            self.hard_state = append.hard_state
        if append.entries:
            first = append.entries[0].index
            self.disk = [entry for entry in self.disk if entry.index < first] + list(append.entries)
        base = (self.snapshot or (0, 0, None))[:2]
        last = (self.disk[-1].index, self.disk[-1].term) if self.disk else base
        return v.Appended(*last, append.hard_state, append.epoch)


class RaftCluster:
    """Raft members with single-letter names, a fake network and a manual clock.

    `others` are members that start outside the configuration.
    """

    def __init__(
        self,
        voters: str,
        learners: str = "",
        others: str = "",
        limits: Limits = Limits(),  # noqa: B008
        timing: Timing = Timing(),  # noqa: B008
    ) -> None:
        configuration = Configuration(tuple(voters), tuple(learners))
        self.hosts = {name: RaftHost(name, configuration, limits, timing) for name in voters + learners}
        self.hosts |= {name: RaftHost(name, Configuration(), limits, timing) for name in others}
        self.now_ms = 0
        self.in_flight: list[e.Send] = []
        self.isolated: set[str] = set()
        for name in self.hosts:
            self.start(name)

    def __getitem__(self, name: str) -> RaftServer:
        return self.hosts[name].server

    def start(self, name: str) -> None:
        self.dispatch(name, self.hosts[name].recovery)
        self.dispatch(name, v.Tick(self.now_ms))

    def restart(self, name: str) -> None:
        self.hosts[name].restart()
        self.start(name)

    def dispatch(self, name: str, event: v.Event) -> list[e.Effect]:
        """Feed an event to a member, execute the resulting effects and return them. Messages are only queued."""
        host, effects = self.hosts[name], []
        events = [event]
        while events:
            for effect in host.server.handle(events.pop(0)):
                effects.append(effect)
                events += self._execute_effect(host, effect)
        host.effects += effects
        return effects

    def _execute_effect(self, host: RaftHost, effect: e.Effect) -> list[v.Event]:
        """Execute an effect and return the events to feed back to the member."""
        reply: v.Event | None = None
        match effect:
            case e.Send():
                self.in_flight.append(effect)
            case e.Append():
                reply = host.store(effect)
            case e.Commit(entries):
                host.applied += entries
            case e.SendChunk():
                self._send_chunk(host, effect)
            case e.TakeSnapshot():
                reply = self.snapshot(host.name)
            case e.StoreChunk():
                reply = self._store_chunk(host, effect)
        if reply is None:
            return []
        if host.stalled_replies is not None:
            host.stalled_replies.append(reply)
            return []
        return [reply]

    def snapshot(self, name: str) -> v.SnapshotTaken:
        """Snapshot a member's applied entries, compact its storage and return the event that reports this."""
        host = self.hosts[name]
        last = host.applied[-1]
        host.snapshot = (last.index, last.term, host.server.configuration_at(last.index))
        host.data = b"/".join(host.commands)
        host.disk = [entry for entry in host.disk if entry.index > last.index]
        return v.SnapshotTaken(last.index, last.term)

    def _send_chunk(self, host: RaftHost, effect: e.SendChunk, size: int = 4) -> None:
        index, term, configuration = host.snapshot
        offset = effect.offset if effect.index == index else 0
        data = host.data[offset : offset + size]
        done = offset + size >= len(host.data)
        message = InstallSnapshot(host.name, effect.term, index, term, configuration, offset, data, done, effect.round)
        self.in_flight.append(e.Send(effect.to, message))

    def _store_chunk(self, host: RaftHost, effect: e.StoreChunk) -> v.Event:
        host.received = host.received[: effect.offset] + effect.data
        if not effect.done:
            return v.ChunkStored(effect.index, len(host.received))
        host.snapshot = (effect.index, effect.term, effect.configuration)
        host.data, host.disk = host.received, []
        host.applied = [Entry(effect.index, effect.term, 1, data) for data in host.data.split(b"/")]
        return v.SnapshotStored(effect.index, effect.term, effect.configuration)

    def resume_storage(self, name: str) -> None:
        """End a member's storage stall and deliver the delayed replies."""
        for reply in self.hosts[name].take_stalled_replies():
            self.dispatch(name, reply)

    def deliver(self, rounds: int = 50) -> None:
        """Deliver messages until none remain, or for at most `rounds` hops."""
        for _ in range(rounds):
            batch, self.in_flight = self.in_flight, []
            if not batch:
                return
            for send in batch:
                self.deliver_one(send)

    def deliver_one(self, send: e.Send) -> None:
        if not self.isolated & {send.to, send.message.sender} and send.to in self.hosts:
            self.dispatch(send.to, v.Received(send.message))

    def tick(self, name: str, ms: int) -> None:
        """Advance the clock of one member only."""
        self.dispatch(name, v.Tick(self[name].now_ms + ms))

    def run(self, ms: int) -> None:
        """Advance all clocks, delivering messages after each tick."""
        for _ in range(ms // TICK_MS):
            self.now_ms += TICK_MS
            for name in self.hosts:
                self.dispatch(name, v.Tick(self.now_ms))
            self.deliver()

    def propose(self, name: str, *payloads: bytes) -> None:
        for payload in payloads:
            self.dispatch(name, v.Propose(payload, payload))

    @property
    def leaders(self) -> list[str]:
        return [name for name, host in self.hosts.items() if host.server.role is Role.LEADER]

    def elect(self, name: str) -> None:
        """Make ``name`` the leader."""
        self.dispatch(name, v.Campaign())
        self.deliver()
        assert self.leaders == [name]
        self.run(60)

    def effects_of(self, name: str, kind: type) -> list:
        """Return a member's effects of one type, oldest first."""
        return [effect for effect in self.hosts[name].effects if isinstance(effect, kind)]
