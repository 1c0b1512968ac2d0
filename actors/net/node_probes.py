"""The peer call with which a leader has other controllers ping nodes before it marks any down.

The node manager drives both ends of the call. `flurm.core.nodes.reachability` makes the decision.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import Annotated

import msgspec
import structlog

from actors.names import NODE_MANAGER
from actors.net import agent
from actors.net.agents import Agents
from actors.net.members import Members
from actors.net.peers import PeerError, PeerRefused
from actors.surroundings import Surroundings
from flurm.core.nodes.reachability import SAMPLE_SIZE, Survey, TransferBudget
from flurm.core.records.cluster import Cluster
from flurm.otp import SystemPort

CALL = "ping nodes"
MARGIN_S = 2.0
"""Added to the time that a peer needs for a ping or for an election."""

_names = msgspec.msgpack.Decoder(Annotated[frozenset[str], msgspec.Meta(max_length=2 * SAMPLE_SIZE)])

log = structlog.get_logger(__name__)


class ProbeNodes(msgspec.Struct, frozen=True):
    """The leader asks which of these nodes answer this controller."""

    names: frozenset[str]
    answer: Callable[[bytes], None]


class ProbeResult(msgspec.Struct, frozen=True):
    """The nodes that answered `peer`, or None if its release does not know the call."""

    survey: Survey
    peer: str
    reached: frozenset[str] | None


def serve(system: SystemPort[Surroundings], payload: bytes, answer: Callable[[bytes], None]) -> None:
    """Pass a leader's call to the node manager. Raises msgspec.DecodeError, also for too many names."""
    system.cast(NODE_MANAGER, ProbeNodes(_names.decode(payload), answer))


def ping_nodes(request: ProbeNodes, cluster: Cluster, agents: Agents) -> None:
    """Ping those of the requested nodes that the cluster has, and answer when the last ping has ended."""
    names = sorted(name for name in request.names if name in cluster.nodes)
    reached: list[str] = []
    countdown = list(range(len(names)))

    def record(sent: agent.Sent) -> None:
        if sent.reached and sent.done:
            reached.append(sent.task.node)
        if countdown.pop() == 0:  # pop is atomic, so exactly one of the agents' threads answers
            request.answer(msgspec.msgpack.encode(reached))

    if not names:
        request.answer(msgspec.msgpack.encode(reached))
    for name in names:
        agents.start(agent.Task(agent.Kind.PROBE, name), 0, cluster, record)


def other_voters(env: Surroundings) -> list[str]:
    """Return the controllers that could lead instead of this one."""
    status = env.published.consensus
    if status is None or env.peers is None:
        return []
    return sorted(name for name, peer in status.progress.items() if name in status.voters and not peer.joining)


class PeerCheck(msgspec.Struct):
    """The leader's end of the call. At most one survey is in progress."""

    survey: Survey | None = None
    awaited: int = 0
    reached: dict[str, frozenset[str] | None] = {}
    budget: TransferBudget = msgspec.field(default_factory=TransferBudget)
    transferring_until_s: float = 0.0

    def heartbeat(self, system: SystemPort[Surroundings]) -> None:
        """Refill the budget once a leader has had ample time to mark dead nodes down."""
        config, status = system.env.config, system.env.published.consensus
        if status is not None:
            detection_s = (config.beats_until_down + 1) * (config.heartbeat_interval / 1000 + config.message_timeout)
            self.budget.observe(status.term, system.monotonic_s(), 4 * detection_s)

    def is_idle(self, now_s: float) -> bool:
        """Return whether neither a survey nor a transfer is in progress."""
        return self.survey is None and now_s >= self.transferring_until_s

    def start(self, system: SystemPort[Surroundings], survey: Survey, peers: Collection[str]) -> None:
        """Ask the peers in parallel. The node manager receives one ProbeResult for each."""
        self.survey, self.awaited, self.reached = survey, len(peers), {}
        for peer in peers:
            system.beside(partial(_ask, system, survey, peer), "asks another controller to ping nodes")

    def record(self, system: SystemPort[Surroundings], result: ProbeResult, silent: Collection[str]) -> list[str]:
        """Take in a result. After the last one, transfer leadership or return the nodes that may be marked down."""
        if result.survey is not self.survey:
            return []
        self.reached[result.peer] = result.reached
        if len(self.reached) < self.awaited:
            return []
        self.survey = None
        if not system.env.published.in_charge:
            return []
        names = [name for name in result.survey.silent if name in silent]
        successor = result.survey.better_leader(self.reached, silent)
        if successor is None:
            return names
        if not self.budget.spend(system.monotonic_s()):
            log.error("leadership was transferred too often; marking unreachable nodes down", nodes=len(names))
            return names
        log.warning("nodes do not answer this controller; transferring leadership", to=successor, nodes=len(names))
        system.env.failures.tell("node network", f"{len(names)} nodes did not answer; asked {successor} to lead")
        timeout_s = system.env.config.raft_election_timeout[1] / 1000 + MARGIN_S
        self.transferring_until_s = system.monotonic_s() + timeout_s
        system.beside(partial(Members(system).hand_over, timeout_s, successor), "transfers leadership")
        return []


def _ask(system: SystemPort[Surroundings], survey: Survey, peer: str) -> None:
    config, peers = system.env.config, system.env.peers
    reached: frozenset[str] | None = frozenset()
    try:
        assert peers is not None
        timeout_s = config.tcp_timeout + config.message_timeout + MARGIN_S
        reached = _names.decode(peers.call(peer, CALL, msgspec.msgpack.encode(survey.sample), timeout_s))
    except PeerRefused:
        reached = None
    except (PeerError, msgspec.DecodeError) as error:
        log.info("controller did not report which nodes it reaches", peer=peer, reason=str(error))
    finally:
        system.info(NODE_MANAGER, ProbeResult(survey, peer, reached))
