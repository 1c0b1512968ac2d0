"""Simulation of a Raft cluster and its clients under a fault plan.

`run(plan)` starts the members on simulated disks and a simulated network. Clients propose and read while faults begin
and end. After the last fault the cluster must recover: elect a leader, commit new proposals and bring every member to
the same state.

Invariants are checked at every step. A run fails if one is violated or the code under test raises an exception. The
`recording` module can log each step with the resulting member states.
"""

import copy
import heapq
import random
from collections.abc import Callable
from typing import Any, Protocol

import msgspec

from flurm.raft import effects as e
from flurm.raft import events as v
from flurm.raft.limits import Limits, Timing
from flurm.raft.messages import InstallSnapshot, Message
from flurm.raft.records import Configuration, Entry, Role, StorageState
from flurm.raft.server import RaftServer
from flurm.simulation.disk import Disk, Snapshot
from flurm.simulation.faults import Fault, FaultKind, Plan
from flurm.simulation.invariants import History, InvariantViolationError, check_commit_durable, check_commit_term
from flurm.simulation.network import Network, links_between

TIMING = Timing(catch_up_ms=1_000, min_probe_timeout_ms=0)
RECOVERY_TIMEOUT_MS = 6_000
TICK_MS = 10
CHUNK_BYTES = 16


class Outcome(msgspec.Struct, frozen=True):
    """The result and statistics of one Raft simulation. `problem` is empty if it passed."""

    seed: int
    problem: str = ""
    steps: int = 0
    commits: int = 0
    acknowledged: int = 0
    reads: int = 0
    elections: int = 0
    ended_ms: float = 0.0
    wipes: int = 0


class SimMember:
    """A simulated Raft member with its own disk and clock. `server` is None while it is down."""

    def __init__(self, name: str, initial_configuration: Configuration, disk: Disk) -> None:
        """Create a simulated Raft member that is not running yet and has an accurate clock.

        `initial_configuration` is the membership that it is given at every start.
        """
        self.name = name
        self.initial_configuration = initial_configuration
        self.disk = disk
        self.lost_disks: list[Disk] = []
        self.server: RaftServer | None = None
        self.configuration = initial_configuration
        """The configuration last announced by an effect.

        A commit is checked against this one, even if a later effect of the same step changes it.
        """
        self.incarnation = 0
        self.applied_index = 0
        self.outgoing_snapshots: dict[str, Snapshot] = {}
        self.paused_until = 0.0
        self.tick_at: float | None = None
        self.rate_changed_at = 0.0
        self.clock_at_rate_change = 0.0
        self.clock_rate = 1.0

    @property
    def storage_state(self) -> StorageState:
        """The Raft member's joining or membership status as stored on its disk; JOINING if none is."""
        identity = self.disk.hard_state.identity
        return identity.state if identity else StorageState.JOINING

    def has_stored(self, entry: Entry) -> bool:
        """Return whether the entry reached the member's current disk or one that was wiped or damaged.

        A leader may count an acknowledgement from a disk that has since been lost.
        """
        return any(disk.has_entry(entry) for disk in (self.disk, *self.lost_disks))

    def clock_ms(self, now: float) -> int:
        """Return the reading of the member's monotonic clock at virtual time `now`."""
        return int(self.clock_at_rate_change + (now - self.rate_changed_at) * self.clock_rate)

    def set_clock_rate(self, now: float, rate: float) -> None:
        """Change the speed of the member's clock from `now` on."""
        self.clock_at_rate_change += (now - self.rate_changed_at) * self.clock_rate
        self.rate_changed_at, self.clock_rate = now, rate


class StepRecorder(Protocol):
    """The interface for tracing each event that the members of a simulated Raft cluster handle."""

    def record_start(self, world: RaftWorld) -> None:
        """Record the initial state of the cluster, before any member starts."""

    def record_step(self, world: RaftWorld, member: SimMember, event: v.Event | None) -> None:
        """Record that a member handled an event, or that it crashed if `event` is None."""


class RaftWorld:
    """A simulated Raft cluster, driven by a queue of callbacks ordered by virtual time."""

    def __init__(self, plan: Plan, recorder: StepRecorder | None = None) -> None:
        """Build the simulated network, disks and Raft members for a fault plan, without starting them.

        `recorder`, if given, traces every event that a member handles.
        """
        self.plan = plan
        self.now = 0.0
        self.steps = 0
        self.history = History()
        self.acknowledged = 0
        self.reads = 0
        self.healed = False
        self._rng = random.Random(f"world/{plan.seed}")
        self._hint_rng = random.Random(f"hints/{plan.seed}")
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._sequence = 0
        self._recorder = recorder
        self._request_count = 0
        self._pending_recovery_writes: set[int] = set()
        self._min_read_index: dict[int, int] = {}
        self._read_only_until = 0.0
        self._active_crashes: dict[str, int] = {}
        self._voter_sets = {plan.voters}
        """Every voter set that some member may be using."""
        self.network = Network(random.Random(f"network/{plan.seed}"), plan.delay_ms)
        self.members: dict[str, SimMember] = {}
        for name in plan.all_members:
            configuration = Configuration(plan.voters) if name in plan.voters else Configuration()
            self.members[name] = SimMember(name, configuration, self._new_disk(name))

    def _new_disk(self, name: str) -> Disk:
        """Return an empty simulated disk that sends its completion events to the Raft member `name`."""
        rng = random.Random(f"disk/{name}/{self.plan.seed}")
        return Disk(rng, self.plan.sync_ms, self.call_later, lambda event: self.deliver(self.members[name], event))

    def call_later(self, after_ms: float, callback: Callable[[], None]) -> None:
        """Schedule a callback to run after `after_ms` of virtual time."""
        self._sequence += 1
        heapq.heappush(self._queue, (self.now + after_ms, self._sequence, callback))

    def run(self) -> None:
        """Run the plan, then remove all faults and wait for the cluster to recover.

        Raises `InvariantViolationError`, or any exception from the code under test.
        """
        if self._recorder is not None:
            self._recorder.record_start(self)
        for member in self.members.values():
            self.start(member)
        for fault in self.plan.faults:
            self.call_later(fault.at_ms, lambda fault=fault: self._inject_fault(fault))  # type: ignore[misc]
        self.call_later(self._rng.random() * self.plan.proposal_every_ms, self._send_client_request)
        last_fault_ms = max((fault.until_ms for fault in self.plan.faults), default=0)
        self._run_until(max(self.plan.duration_ms, last_fault_ms) + 1.0, lambda: False)
        self.heal()
        if not self._run_until(self.now + RECOVERY_TIMEOUT_MS, self._has_recovered):
            raise InvariantViolationError(
                f"{RECOVERY_TIMEOUT_MS} ms after the last fault: {self._describe_recovery_problem()}"
            )

    def _run_until(self, end_ms: float, is_done: Callable[[], bool]) -> bool:
        """Run callbacks until `is_done()` or virtual time `end_ms`, and return whether it became true."""
        check_at = self.now
        while self._queue and self._queue[0][0] <= end_ms:
            self.now, _, callback = heapq.heappop(self._queue)
            callback()
            if self.now >= check_at:
                check_at = self.now + 20.0
                if is_done():
                    return True
        self.now = end_ms
        return is_done()

    def start(self, member: SimMember) -> None:
        """Start a Raft member from its disk. On every second start, it is told its state machine lags."""
        recovered = member.disk.recover()
        limits = Limits(
            kept_entries=self.plan.kept_entries,
            message_entries=4,
            window_messages=4,
            waiting_entries=200,
            learner_lag=3,
        )
        member.incarnation += 1
        seed = self.plan.seed * 1_000 + member.incarnation
        timing = msgspec.structs.replace(TIMING, clock_drift_bound=self.plan.clock_drift_bound)
        member.server = RaftServer(member.name, member.initial_configuration, timing, limits, seed)
        member.applied_index = recovered.snapshot_index
        member.tick_at = None
        member.configuration = member.initial_configuration
        member.outgoing_snapshots = {}
        self._check_snapshot(member)
        self.deliver(member, msgspec.structs.replace(recovered, new_storage_id=f"{member.name}{member.incarnation}"))
        self.deliver(member, v.StateLags(member.incarnation % 2 == 0))
        self.deliver(member, v.Tick(member.clock_ms(self.now)))

    def crash(self, member: SimMember) -> None:
        """Crash a member, which loses all state that is not on its disk."""
        if member.server is not None:
            if self._hint_rng.random() < 0.8:  # Otherwise, the hints had not reached the disk.
                member.disk.hints = member.server.hints() or member.disk.hints
            member.server = None
            member.disk.crash()
            self.call_later(TIMING.heartbeat_ms, lambda: self._report_crash(member))
            if self._recorder is not None:
                self._recorder.record_step(self, member, None)

    def _report_crash(self, crashed: SimMember) -> None:
        """Tell the followers of a crashed leader that it refuses connections, if they have backed off."""
        for member in self.members.values():
            if member.server and member.server.leader == crashed.name and member.server.backoff.factor > 1:
                self.deliver(member, v.Tick(member.clock_ms(self.now), is_leader_down=True))

    def deliver(self, member: SimMember, event: v.Event) -> None:
        """Deliver an event to a member and execute the resulting effects.

        The event is delayed if the member is paused, and dropped if it is down.
        """
        server = member.server
        if server is None:
            return
        if self.now < member.paused_until:
            incarnation = member.incarnation
            self.call_later(
                member.paused_until - self.now,
                lambda: self.deliver(member, event) if incarnation == member.incarnation else None,
            )
            return
        self.steps += 1
        now_ms = member.clock_ms(self.now)
        old_commit_index = server.commit_index
        was_leader, was_sole_member, term = server.role is Role.LEADER, server.alone, server.term
        last_log_term = server.log.last_term if event.__class__ is v.Propose else None
        effects = server.handle(event, now_ms)
        if self._recorder is not None:
            self._recorder.record_step(self, member, event)
        if event.__class__ is v.AppendFailed and was_sole_member and server.role is Role.LEADER:
            self.history.discard_entries(server.log.last_index, term)
        if server.commit_index < old_commit_index:
            raise InvariantViolationError(
                f"the commit index of {member.name} decreased from {old_commit_index} to {server.commit_index}"
            )
        if server.conflict:
            raise InvariantViolationError(f"{member.name} has stopped: {server.conflict}")
        if server.rollback and not member.lost_disks:
            raise InvariantViolationError(f"{member.name} has lost nothing, but was told: {server.rollback}")
        if effects:
            self._execute_effects(member, server, effects, term if was_leader else None, last_log_term)
        if event.__class__ is v.AppendFailed and event.kind is v.FailureKind.POISONED:
            self._crash_and_restart(member)
        elif member.server is server:
            self._schedule_tick(member, server)

    def _schedule_tick(self, member: SimMember, server: RaftServer) -> None:
        """Schedule a tick for the server's next deadline, up to `TICK_MS` late."""
        deadline_ms = server.next_deadline_ms
        if deadline_ms is None:
            return
        delay_ms = (deadline_ms - member.clock_ms(self.now)) / member.clock_rate
        tick_at = self.now + max(delay_ms, 0.0) + self._rng.random() * TICK_MS
        if member.tick_at is None or tick_at < member.tick_at - TICK_MS:
            member.tick_at = tick_at
            incarnation = member.incarnation
            self.call_later(tick_at - self.now, lambda: self._tick(member, incarnation, tick_at))

    def _tick(self, member: SimMember, incarnation: int, tick_at: float) -> None:
        """Deliver the timer tick scheduled for `tick_at` to a Raft member, or postpone it if necessary.

        The tick is dropped if it was superseded or the member has restarted since its start number `incarnation`.
        """
        if member.server is None or member.incarnation != incarnation or member.tick_at != tick_at:
            return
        if self.now < member.paused_until:
            member.tick_at = wake_at = member.paused_until
            self.call_later(wake_at - self.now, lambda: self._tick(member, incarnation, wake_at))
            return
        member.tick_at = None
        deadline_ms = member.server.next_deadline_ms
        if deadline_ms is not None and deadline_ms > member.clock_ms(self.now):
            self._schedule_tick(member, member.server)
        else:
            now_ms = member.clock_ms(self.now)
            was_paused = tick_at == member.paused_until and deadline_ms is not None
            stalled_ms = now_ms - max(deadline_ms or 0, member.server.now_ms) if was_paused else 0
            self.deliver(member, v.Tick(now_ms, stalled_ms))

    def _execute_effects(
        self,
        member: SimMember,
        server: RaftServer,
        effects: tuple[e.Effect, ...],
        leader_term: int | None,
        last_log_term: int | None,
    ) -> None:
        """Execute a server's effects and check them against the invariants.

        `leader_term` is the member's term before the event, or None if it was not the leader. `last_log_term` is the
        term of its last entry before a proposal, or None for other events.
        """
        for effect in effects:
            match effect:
                case e.Send(to, message):
                    self._send(member.name, to, message)
                case e.Append(entries):
                    if entries:
                        first_index = entries[0].index
                        term = last_log_term if last_log_term is not None else server.log.term_at(first_index - 1)
                        self.history.record_append(member.name, entries, term or 0)
                    member.disk.submit(effect)
                case e.Commit(entries, tokens):
                    self._apply_committed(member, server, entries, tokens, leader_term)
                case e.BecameLeader(term):
                    self.history.record_leader(member.name, term, server.log.term_at, server.log.base_index)
                case e.ConfigurationChanged(configuration):
                    member.configuration = configuration
                case e.ReadReady(token, index):
                    self.reads += 1
                    if index < self._min_read_index.pop(token):
                        raise InvariantViolationError(f"{member.name} served a stale read at log index {index}")
                case e.SendChunk():
                    self._send_chunk(member, effect)
                case e.StoreChunk():
                    member.disk.submit(effect)
                case e.TakeSnapshot():
                    self._take_snapshot(member, server)
                case e.Restore(index):
                    member.applied_index = index
                    self._check_snapshot(member)

    def _apply_committed(
        self,
        member: SimMember,
        server: RaftServer,
        entries: tuple[Entry, ...],
        tokens: tuple[Any, ...],
        leader_term: int | None,
    ) -> None:
        """Apply and check committed entries, acknowledge their proposals, and take a snapshot if due."""
        if entries[0].index != member.applied_index + 1:
            raise InvariantViolationError(
                f"{member.name} applies entry {entries[0].index} out of order, after entry {member.applied_index}"
            )
        is_first_commit = entries[-1].index > self.history.commit_index
        self.history.record_commit(member.name, server.term, entries)
        member.applied_index = entries[-1].index
        if is_first_commit:
            stored_on = [name for name, other in self.members.items() if other.has_stored(entries[-1])]
            check_commit_durable(entries[-1], member.configuration, stored_on)
        if leader_term == server.term and server.role is Role.LEADER:
            check_commit_term(member.name, entries[-1], server.term)
        for entry, token in zip(entries, tokens, strict=True):
            if token is not None:
                self.acknowledged += 1
                self.history.acknowledged[entry.index] = entry.payload
                self._pending_recovery_writes.discard(token)
        if member.applied_index - server.snapshot_index >= self.plan.snapshot_every:
            self._take_snapshot(member, server)

    def _take_snapshot(self, member: SimMember, server: RaftServer) -> None:
        """Queue a snapshot of a member's applied state for its disk, unless it already has one as recent."""
        index = member.applied_index
        if index > max(member.disk.snapshot.index, server.snapshot_index):
            term = self.history.committed[index - 1].term
            content = f"{index} {term} {self.history.digest(index)} {'.' * (index % 50)}".encode()
            member.disk.submit(Snapshot(index, term, server.configuration_at(index), content))

    def _check_snapshot(self, member: SimMember) -> None:
        """Check that the snapshot on a member's disk matches the committed history."""
        snapshot = member.disk.snapshot
        if snapshot.index:
            index, term, digest = snapshot.data.decode().split()[:3]
            if (int(index), int(term), int(digest)) != (
                snapshot.index,
                snapshot.term,
                self.history.digest(snapshot.index),
            ):
                raise InvariantViolationError(
                    f"the snapshot of {member.name} at index {snapshot.index} does not match the committed state"
                )

    def _send(self, sender: str, to: str, message: Message) -> None:
        """Send a Raft message over the simulated network, which may delay, drop or duplicate it."""
        receiver = self.members.get(to)
        if receiver is not None:
            for after_ms in self.network.delivery_delays_ms(sender, to):
                self.call_later(after_ms, lambda: self.deliver(receiver, v.Received(message)))

    def _send_chunk(self, member: SimMember, effect: e.SendChunk) -> None:
        """Read a snapshot chunk and send it to a follower as an `InstallSnapshot` message."""
        snapshot = member.outgoing_snapshots.get(effect.to)
        if snapshot is None or snapshot.index != effect.index:
            snapshot = member.outgoing_snapshots[effect.to] = member.disk.snapshot
        if snapshot.configuration is None:
            return
        offset = effect.offset if effect.index == snapshot.index else 0
        data = snapshot.data[offset : offset + CHUNK_BYTES]
        done = offset + CHUNK_BYTES >= len(snapshot.data)
        chunk_fields = (snapshot.index, snapshot.term, snapshot.configuration, offset, data, done)
        self._send(member.name, effect.to, InstallSnapshot(member.name, effect.term, *chunk_fields, effect.round))

    def _send_client_request(self) -> None:
        """Send a random proposal or read, usually to a leader, and schedule the next request."""
        interval_ms = 40.0 if self.healed else self.plan.proposal_every_ms
        self.call_later(self._rng.random() * 2 * interval_ms, self._send_client_request)
        running = [member for member in self.members.values() if member.server is not None]
        if not running:
            return
        leaders = [member for member in running if member.server is not None and member.server.role is Role.LEADER]
        candidates = leaders if leaders and self._rng.random() < 0.8 else running
        member = candidates[int(self._rng.random() * len(candidates))]
        self._request_count += 1
        if self._rng.random() < 0.2 or self.now < self._read_only_until:
            self._min_read_index[self._request_count] = self.history.commit_index if self.history.commit_index else 0
            self.deliver(member, v.Read(self._request_count))
            return
        if self.healed:
            self._pending_recovery_writes.add(self._request_count)
        self.deliver(member, v.Propose(b"%d" % self._request_count, self._request_count))

    def _inject_fault(self, fault: Fault) -> None:
        """Start a scheduled fault of any kind, unless the simulation has already ended all faults."""
        if not self.healed:
            _FAULT_INJECTORS[fault.kind](self, fault)

    def _schedule_undo(self, fault: Fault, undo: Callable[[], None]) -> None:
        """Schedule `undo` for the end of the fault. It is skipped if the cluster is healed by then."""
        self.call_later(fault.until_ms - self.now, lambda: None if self.healed else undo())

    def _fault_target(self, fault: Fault) -> SimMember:
        """Return the current leader if the fault targets it and there is one, else the named member."""
        if fault.leader:
            for member in self.members.values():
                if member.server is not None and member.server.role is Role.LEADER:
                    return member
        return self.members[fault.members[0]]

    def _inject_crash(self, fault: Fault) -> None:
        """Crash the fault's target member, and schedule its restart for the end of the fault."""
        member = self._fault_target(fault)
        self.crash(member)
        self._active_crashes[member.name] = self._active_crashes.get(member.name, 0) + 1
        self._schedule_undo(fault, lambda: self._end_crash(member))

    def _end_crash(self, member: SimMember) -> None:
        """Restart a crashed member, unless an overlapping crash fault still keeps it down."""
        self._active_crashes[member.name] -= 1
        if not self._active_crashes[member.name] and member.server is None:
            self.start(member)

    def _crash_and_restart(self, member: SimMember) -> None:
        """Crash a member and restart it 5 virtual milliseconds later, unless another fault keeps it down."""
        self.crash(member)
        self._active_crashes[member.name] = self._active_crashes.get(member.name, 0) + 1
        self.call_later(5.0, lambda: self._end_crash(member) if not self.healed else None)

    def _inject_pause(self, fault: Fault) -> None:
        """Freeze the fault's target member, delaying all of its events until the fault ends."""
        self._fault_target(fault).paused_until = float(fault.until_ms)

    def _inject_partition(self, fault: Fault) -> None:
        """Cut all links between the fault's members and the other members until the fault ends."""
        links = links_between(fault.members, [name for name in self.members if name not in fault.members])
        self.network.cut(links)
        self._schedule_undo(fault, lambda: self.network.restore(links))

    def _inject_leader_isolation(self, fault: Fault) -> None:
        """Isolate the leader in two stages, so that it does not learn of the next election.

        First one follower stops receiving from the leader. Later all are cut off, and those that were connected until
        then may restart. Clients only read meanwhile, so that all logs stay equal.
        """
        self._read_only_until = float(fault.until_ms)
        leader = self._fault_target(fault)
        first_follower, *other_followers = [member for member in self.members.values() if member is not leader]

        def cut_until_fault_ends(links: list[tuple[str, str]]) -> None:
            """Block these (sender, receiver) links now, and restore them when the leader's isolation ends."""
            self.network.cut(links)
            self._schedule_undo(fault, lambda: self.network.restore(links))

        def isolate_leader() -> None:
            """Cut all links of the leader, and restart the other followers if the fault asks for it."""
            if self.healed:
                return
            cut_until_fault_ends(
                links_between([leader.name], [first_follower.name, *(member.name for member in other_followers)])
            )
            if fault.amount > 0:
                for member in other_followers:
                    self._inject_crash(
                        Fault(FaultKind.CRASH, int(self.now), int(self.now + fault.amount), (member.name,))
                    )

        self.call_later(
            (fault.until_ms - self.now) / 6,
            lambda: None if self.healed else cut_until_fault_ends([(leader.name, first_follower.name)]),
        )
        self.call_later((fault.until_ms - self.now) / 2, isolate_leader)

    def _inject_link_cut(self, fault: Fault) -> None:
        """Block messages from the fault's first member to its second until the fault ends."""
        if len(fault.members) == 2:
            links = [(fault.members[0], fault.members[1])]
            self.network.cut(links)
            self._schedule_undo(fault, lambda: self.network.restore(links))

    def _network_fault_injector(self, attribute: str) -> Callable[[Fault], None]:
        """Return a function that sets a network attribute to a fault's `amount` while the fault lasts."""

        def inject(fault: Fault) -> None:
            """Set the network attribute, and schedule its reset for the end of the fault."""
            setattr(self.network, attribute, fault.amount)
            self._schedule_undo(fault, lambda: setattr(self.network, attribute, 0.0))

        return inject

    def _inject_disk_full(self, fault: Fault) -> None:
        """Make the target member's disk reject writes for lack of space until the fault ends."""
        disk = self._fault_target(fault).disk
        disk.full = True
        self._schedule_undo(fault, lambda: setattr(disk, "full", False))

    def _inject_disk_slow(self, fault: Fault) -> None:
        """Add up to `fault.amount` ms to each disk write of the target member until the fault ends."""
        disk = self._fault_target(fault).disk
        disk.slow_ms = fault.amount
        self._schedule_undo(fault, lambda: setattr(disk, "slow_ms", 0.0))

    def _inject_disk_broken(self, fault: Fault) -> None:
        """Make the target member's next log append fail in a way that forces it to restart."""
        self._fault_target(fault).disk.broken = True

    def _inject_disk_wipe(self, fault: Fault) -> None:
        """Replace a member's disk with an empty one or damage its log's end, unless no protocol could survive that."""
        member = self._fault_target(fault)
        lost = {name for name, other in self.members.items() if other.storage_state is not StorageState.MEMBER}
        if all(_has_quorum_without(voters, lost | {member.name}) for voters in self._voter_sets):
            self._inject_crash(fault)
            member.lost_disks.append(copy.copy(member.disk))
            if fault.kind is FaultKind.DISK_TAIL:
                member.disk.damage_log_tail(member.name)
            else:
                member.disk = self._new_disk(member.name)

    def _inject_clock_drift(self, fault: Fault) -> None:
        """Run the target member's clock at `fault.amount` times true speed until the fault ends."""
        member = self._fault_target(fault)
        member.set_clock_rate(self.now, fault.amount)
        self._schedule_undo(fault, lambda: member.set_clock_rate(self.now, 1.0))

    def _trigger_snapshot(self, fault: Fault) -> None:
        """Make the fault's target member snapshot its applied state now, if it is running."""
        member = self._fault_target(fault)
        if member.server is not None:
            self._take_snapshot(member, member.server)

    def _trigger_leadership_transfer(self, fault: Fault) -> None:
        """Ask every leader to hand over to the fault's member, or to any member if `fault.leader` is set."""
        self._deliver_to_leaders(v.TransferLeadership(None if fault.leader else fault.members[0], "transfer"))

    def _trigger_election(self, fault: Fault) -> None:
        """Make the fault's target member campaign for Raft leadership now."""
        self.deliver(self._fault_target(fault), v.Campaign())

    def _trigger_membership_change(self, fault: Fault) -> None:
        """Request a membership change, unless the new voters could not elect a leader.

        `flurm cluster remove` rejects such a change too.
        """
        joining = {
            name
            for name, member in self.members.items()
            if member.storage_state is StorageState.JOINING and (name in self.plan.voters or member.lost_disks)
        }
        if _has_quorum_without(fault.members, joining):
            self._deliver_to_leaders(v.ChangeMembership(fault.members, fault.others))
            servers = [member.server for member in self.members.values() if member.server is not None]
            self._voter_sets |= {server.change.request.voters for server in servers if server.change is not None}

    def _deliver_to_leaders(self, event: v.Event) -> None:
        """Deliver an event to every member that considers itself the leader."""
        for member in self.members.values():
            if member.server is not None and member.server.role is Role.LEADER:
                self.deliver(member, event)

    def heal(self) -> None:
        """End all faults permanently: repair links, disks and clocks, and start members that are down."""
        self.healed, self._read_only_until = True, 0.0
        self.network.heal()
        for member in self.members.values():
            member.disk.full, member.disk.slow_ms, member.disk.broken = False, 0.0, False
            member.paused_until = self.now
            member.set_clock_rate(self.now, 1.0)
            if member.server is None:
                self.start(member)

    def _has_recovered(self) -> bool:
        """Return whether a leader is committing entries and all members have caught up after the faults."""
        return not self._describe_recovery_problem()

    def _describe_recovery_problem(self) -> str:
        """Describe why the healed cluster has not recovered yet, or return "" if it has."""
        leaders = [m.server for m in self.members.values() if m.server is not None and m.server.role is Role.LEADER]
        if not leaders:
            return "no leader was elected"
        leader = max(leaders, key=lambda server: server.term)
        if leader.configuration.outgoing or leader.change is not None:
            return "a membership change never finished"
        if not self._pending_recovery_writes and self._request_count and not any(self.history.acknowledged):
            return "no client write was acknowledged"
        if self.history.commit_index == 0 or self.history.committed[-1].term != leader.term:
            return f"leader {leader.member} is not committing entries"
        lagging = [
            name
            for name in leader.configuration.members
            if self.members[name].applied_index < leader.commit_index - 5
            or (server := self.members[name].server) is None
            or server.leader != leader.member
            or server.joining is not None
        ]
        return f"members {', '.join(sorted(lagging))} have not caught up with the leader" if lagging else ""


def _has_quorum_without(voters: tuple[str, ...], lost: set[str]) -> bool:
    """Return whether a majority of `voters` remains without the `lost` members."""
    return 2 * len(lost.intersection(voters)) < len(voters)


_FAULT_INJECTORS: dict[FaultKind, Callable[[RaftWorld, Fault], None]] = {
    FaultKind.CRASH: RaftWorld._inject_crash,
    FaultKind.PAUSE: RaftWorld._inject_pause,
    FaultKind.PARTITION: RaftWorld._inject_partition,
    FaultKind.CUT: RaftWorld._inject_link_cut,
    FaultKind.LOSS: lambda world, fault: world._network_fault_injector("loss")(fault),
    FaultKind.DELAY: lambda world, fault: world._network_fault_injector("extra_ms")(fault),
    FaultKind.DUPLICATE: lambda world, fault: world._network_fault_injector("duplication")(fault),
    FaultKind.DISK_FULL: RaftWorld._inject_disk_full,
    FaultKind.DISK_SLOW: RaftWorld._inject_disk_slow,
    FaultKind.DISK_BROKEN: RaftWorld._inject_disk_broken,
    FaultKind.DISK_WIPE: RaftWorld._inject_disk_wipe,
    FaultKind.DISK_TAIL: RaftWorld._inject_disk_wipe,
    FaultKind.DRIFT: RaftWorld._inject_clock_drift,
    FaultKind.SNAPSHOT: RaftWorld._trigger_snapshot,
    FaultKind.TRANSFER: RaftWorld._trigger_leadership_transfer,
    FaultKind.CAMPAIGN: RaftWorld._trigger_election,
    FaultKind.MEMBERSHIP: RaftWorld._trigger_membership_change,
    FaultKind.OVERTAKE: RaftWorld._inject_leader_isolation,
}


def run(plan: Plan, recorder: StepRecorder | None = None, kind: type[RaftWorld] = RaftWorld) -> Outcome:
    """Simulate a Raft cluster under a fault plan and return the result.

    An invariant violation or an exception in the code under test is returned as a failure, not raised.
    """
    world = kind(plan, recorder)
    problem = ""
    try:
        world.run()
    except InvariantViolationError as violation:
        problem = str(violation)
    except Exception as error:
        problem = f"{type(error).__name__}: {error}"
    return Outcome(
        seed=plan.seed,
        problem=problem,
        steps=world.steps,
        commits=world.history.commit_index,
        acknowledged=world.acknowledged,
        reads=world.reads,
        elections=len(world.history.leaders),
        ended_ms=world.now,
        wipes=sum(len(member.lost_disks) for member in world.members.values()),
    )
