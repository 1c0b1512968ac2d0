"""The Raft simulation with automatic voter placement (`flurm.raft.placement`).

The cluster starts with one voter, and all other hosts are spares. Hosts and leaders poll as the daemons do, over the
faulty network and with shorter timeouts. A host that becomes a spare loses its disk. A membership fault makes its first
member leave. After the last fault, the voters must settle at their right number.
"""

import random
from functools import partial

from flurm.raft import placement
from flurm.raft.records import Configuration, Role, Status
from flurm.raft.server import RaftServer
from flurm.simulation import raft_world
from flurm.simulation.faults import Fault, FaultKind, Plan
from flurm.simulation.raft_world import RaftWorld, SimMember, StepRecorder

TIMEOUTS = placement.Timeouts(failed_ms=200, learner_ms=600, voter_ms=700)
POLL_MS, OFFER_MS = 50.0, 150.0


class PlacementWorld(RaftWorld):
    """A simulated cluster of automatic hosts."""

    def __init__(self, plan: Plan, recorder: StepRecorder | None = None) -> None:
        """Build the hosts. Those in `plan.spares` run no Raft server until a leader needs them."""
        super().__init__(plan, recorder)
        self.spares, self.leaving = set(plan.spares), set[str]()
        self._running: set[str] = set()
        self._offers: dict[tuple[str, int, str], float] = {}
        """When each offer expires, by the leader that has it, that leader's start, and the spare."""
        self._poll_rng = random.Random(f"polls/{plan.seed}")
        self.members[plan.voters[0]].initial_configuration = Configuration(
            plan.voters, addresses={n: n for n in plan.voters}
        )
        for member in self.members.values():
            self.call_later(self._poll_rng.random() * POLL_MS, partial(self._poll, member))

    def start(self, member: SimMember) -> None:
        """Boot a host, with a Raft server unless it is a spare."""
        self._running.add(member.name)
        if member.name not in self.spares:
            super().start(member)

    def crash(self, member: SimMember) -> None:
        """Cut a host's power."""
        self._running.discard(member.name)
        super().crash(member)

    def _inject_fault(self, fault: Fault) -> None:
        if fault.kind is not FaultKind.MEMBERSHIP:
            super()._inject_fault(fault)
        elif not self.healed and len(self.members) - len(self.leaving) > 1:
            self.leaving.add(fault.members[0])

    def _is_awake(self, member: SimMember) -> bool:
        return member.name in self._running and self.now >= member.paused_until

    def _poll(self, member: SimMember) -> None:
        self.call_later(POLL_MS, partial(self._poll, member))
        if not self._is_awake(member):
            return
        if member.server is not None and member.server.role is Role.LEADER:
            self._place_voters(member, member.server)
            return
        for other in self.members.values():
            for delay_ms in self.network.delivery_delays_ms(member.name, other.name) if other is not member else ():
                self.call_later(
                    delay_ms, partial(self._answer, other, member, member.incarnation, member.name in self.spares)
                )

    def _place_voters(self, leader: SimMember, server: RaftServer) -> None:
        def is_offered(name: str) -> bool:
            return self._offers.get((leader.name, leader.incarnation, name), 0) > self.now

        hosts = {name: placement.Host(name if is_offered(name) else "", name in self.leaving) for name in self.members}
        if (change := placement.next_change(server.status(), hosts, TIMEOUTS)) is not None:
            for name in (*change.voters, *change.learners):
                self._offers.pop((leader.name, leader.incarnation, name), None)
            self.deliver(leader, change)

    def _answer(self, leader: SimMember, host: SimMember, incarnation: int, is_offer: bool) -> None:
        """Let a member that believes itself the leader answer a host, even if it has been deposed."""
        server = leader.server
        if server is None or server.role is not Role.LEADER or not self._is_awake(leader):
            return
        if server.log.term_at(server.commit_index) != server.term:  # It is not the active leader yet.
            return
        configurations = server.configuration, server.configuration_at(server.commit_index)
        is_needed = placement.needs_controller(host.name, configurations)
        if is_offer and not is_needed:
            self._offers[leader.name, leader.incarnation, host.name] = self.now + OFFER_MS
        obey = partial(self._obey, host, incarnation, is_offer, server.status(), is_needed)
        for delay_ms in self.network.delivery_delays_ms(leader.name, host.name):
            self.call_later(delay_ms, obey)

    def _obey(self, host: SimMember, incarnation: int, was_spare: bool, leader: Status, is_needed: bool) -> None:
        if not self._is_awake(host) or (host.incarnation, host.name in self.spares) != (incarnation, was_spare):
            return
        members = leader.configuration
        if was_spare and is_needed:
            self.spares.remove(host.name)
            others = tuple(sorted(members.members - {host.name}))
            host.initial_configuration = Configuration(others, (host.name,), addresses=members.addresses)
            self.start(host)
        elif host.server is not None and placement.may_discard_storage(
            host.server.status(), leader.term, leader.last_index, is_needed
        ):
            super().crash(host)
            self.spares.add(host.name)
            host.lost_disks.append(host.disk)
            host.disk = self._new_disk(host.name)

    def _describe_recovery_problem(self) -> str:
        if problem := super()._describe_recovery_problem():
            return problem
        servers = (member.server for member in self.members.values() if member.server is not None)
        members = max(servers, key=lambda server: (server.role is Role.LEADER, server.term)).configuration
        staying = self.members.keys() - self.leaving
        expected = placement.VOTERS if len(staying) >= placement.VOTERS else 1
        if len(members.voters) != expected or members.learners or not staying >= set(members.voters):
            return f"the voters have not settled: {members}, with the hosts {', '.join(sorted(staying))}"
        idle = self.members.keys() - self.spares - members.members
        return f"{', '.join(sorted(idle))} should have become spares" if idle else ""


def run(plan: Plan, recorder: StepRecorder | None = None) -> raft_world.Outcome:
    """Simulate any plan in the world that it asks for. `Outcome.wipes` counts the hosts that became spares."""
    return raft_world.run(plan, recorder, PlacementWorld if plan.places_voters else RaftWorld)
