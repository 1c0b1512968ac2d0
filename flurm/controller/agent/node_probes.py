"""The peer call with which a leader has other controllers ping nodes before it marks any down.

The node manager drives both ends of the call. `flurm.core.nodes.reachability` makes the decision.
"""

from collections.abc import Callable, Collection
from functools import partial
from typing import Annotated

import msgspec
import structlog

from flurm.controller.agent import node_rpcs
from flurm.controller.agent.messages import PingOnce
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha.membership import Membership
from flurm.controller.names import NODE_AGENT, NODE_MANAGER
from flurm.controller.peers import PeerError
from flurm.core.nodes.reachability import SAMPLE_SIZE, ReachabilitySurvey, TransferBudget
from flurm.otp import SystemPort

PROBE_CALL = "ping nodes"
MARGIN_S = 2.0
"""Added to the time that a peer needs for a ping or for an election."""

_names_decoder = msgspec.msgpack.Decoder(Annotated[frozenset[str], msgspec.Meta(max_length=2 * SAMPLE_SIZE)])

log = structlog.get_logger(__name__)


class ProbeNodes(msgspec.Struct, frozen=True):
    """The leader's request to ping these nodes and report which ones respond."""

    names: frozenset[str]
    respond: Callable[[bytes], None]


class ProbeResult(msgspec.Struct, frozen=True):
    """The nodes that answered when the controller `peer` pinged them for the leader."""

    survey: ReachabilitySurvey
    peer: str
    reached: frozenset[str]


def serve_probe(system: SystemPort[BaseEnvironment], payload: bytes, respond: Callable[[bytes], None]) -> None:
    """Pass the leader's request to ping some nodes to this controller's node manager.

    Raises msgspec.DecodeError, also for too many names.
    """
    system.cast(NODE_MANAGER, ProbeNodes(_names_decoder.decode(payload), respond))


def ping_nodes(system: SystemPort[BaseEnvironment], request: ProbeNodes) -> None:
    """Ping those of the requested nodes that the cluster has, and answer when the last ping has ended."""
    names = sorted(name for name in request.names if name in system.env.published.cluster.nodes)
    reached: list[str] = []
    countdown = list(range(len(names)))

    def record(result: node_rpcs.TaskResult) -> None:
        """Note whether a node answered its ping, and after the last ping send the leader those that did."""
        if result.reached and result.done:
            reached.append(result.task.node)
        if countdown.pop() == 0:
            request.respond(msgspec.msgpack.encode(reached))

    if not names:
        request.respond(msgspec.msgpack.encode(reached))
    system.cast(NODE_AGENT, PingOnce(names, record))


def other_voters(env: BaseEnvironment) -> list[str]:
    """Return the controllers that could lead instead of this one."""
    status = env.published.consensus
    if status is None or env.peers is None:
        return []
    return sorted(name for name, peer in status.progress.items() if name in status.voters and not peer.joining)


class PeerCheck(msgspec.Struct):
    """The leader's state for asking other controllers to ping nodes that do not answer it.

    At most one such survey runs at a time.
    """

    survey: ReachabilitySurvey | None = None
    expected_results: int = 0
    reached: dict[str, frozenset[str]] = {}
    budget: TransferBudget = msgspec.field(default_factory=TransferBudget)
    transferring_until_s: float = 0.0

    def heartbeat(self, system: SystemPort[BaseEnvironment]) -> None:
        """Renew the allowance of leadership transfers that unreachable nodes may cause.

        It is renewed once a leader has had ample time to mark dead nodes down.
        """
        config, status = system.env.config, system.env.published.consensus
        if status is not None:
            detection_s = (config.max_missed_heartbeats + 1) * (
                config.heartbeat_interval / 1000 + config.message_timeout
            )
            self.budget.observe(status.term, system.monotonic_s(), 4 * detection_s)

    def is_idle(self, now_s: float) -> bool:
        """Return whether no peers are pinging nodes for this leader and no leadership transfer is running."""
        return self.survey is None and now_s >= self.transferring_until_s

    def start(self, system: SystemPort[BaseEnvironment], survey: ReachabilitySurvey, peers: Collection[str]) -> None:
        """Ask the controllers `peers`, in parallel, to ping the sample of nodes in `survey`.

        The node manager receives one ProbeResult for each peer.
        """
        self.survey, self.expected_results, self.reached = survey, len(peers), {}
        for peer in peers:
            system.beside(partial(_request_probe, system, survey, peer), "asks another controller to ping nodes")

    def record(self, system: SystemPort[BaseEnvironment], result: ProbeResult, silent: Collection[str]) -> list[str]:
        """Record which nodes another controller reached, and return the nodes to mark down.

        `silent` lists the nodes that still do not answer this leader. The list is empty until the last peer has
        reported, or if leadership is transferred to a peer that reaches more nodes.
        """
        if result.survey is not self.survey:
            return []
        self.reached[result.peer] = result.reached
        if len(self.reached) < self.expected_results:
            return []
        self.survey = None
        if not system.env.published.is_active_leader:
            return []
        names = [name for name in result.survey.silent if name in silent]
        successor = result.survey.better_leader(self.reached, silent)
        if successor is None:
            return names
        if not self.budget.spend(system.monotonic_s()):
            log.error("leadership was transferred too often; marking unreachable nodes down", nodes=len(names))
            return names
        log.warning("nodes do not answer this controller; transferring leadership", to=successor, nodes=len(names))
        system.env.failures.report("node network", f"{len(names)} nodes did not answer; asked {successor} to lead")
        timeout_s = system.env.config.raft_election_timeout[1] / 1000 + MARGIN_S
        self.transferring_until_s = system.monotonic_s() + timeout_s
        system.beside(partial(Membership(system).step_down, timeout_s, successor), "transfers leadership")
        return []


def _request_probe(system: SystemPort[BaseEnvironment], survey: ReachabilitySurvey, peer: str) -> None:
    """Ask the controller `peer` to ping a sample of nodes, and send the result to the node manager."""
    config, peers = system.env.config, system.env.peers
    reached: frozenset[str] = frozenset()
    try:
        assert peers is not None
        timeout_s = config.tcp_timeout + config.message_timeout + MARGIN_S
        reached = _names_decoder.decode(peers.call(peer, PROBE_CALL, msgspec.msgpack.encode(survey.sample), timeout_s))
    except (PeerError, msgspec.DecodeError) as error:
        log.info("controller did not report which nodes it reaches", peer=peer, reason=str(error))
    finally:
        system.info(NODE_MANAGER, ProbeResult(survey, peer, reached))
