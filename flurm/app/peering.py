"""The connections to the other controllers, and the routing of their messages.

Raft messages go to the consensus actor. Forwarded Slurm client requests go to the connection handlers, like local ones.
Membership requests go to `flurm.controller.ha.membership`.
"""

import threading
from pathlib import Path
from typing import Protocol

import structlog

from flurm.config import Config, TlsFiles, tls_files
from flurm.config.addresses import uses_ipv6
from flurm.console import fleet
from flurm.console.clock_skew import ClockSkewMonitor
from flurm.console.fleet import Fleet
from flurm.controller.accounting import embedded
from flurm.controller.agent import node_probes
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha import (
    blob_sync,
    config_sync,
    discovery,
    foreign_log,
    membership,
    proposals,
    replica_contents,
    replica_verifier,
)
from flurm.controller.ha.bootstrap import MembershipBootstrap
from flurm.controller.ha.config_sync import ConfigSync
from flurm.controller.ha.discovery import PeerDiscovery
from flurm.controller.ha.key_mismatch import KeyMismatchMonitor
from flurm.controller.ha.membership import Membership
from flurm.controller.ha.old_releases import OldReleaseMonitor
from flurm.controller.ha.readiness import ReadinessGate
from flurm.controller.ha.staleness import StalenessTracker
from flurm.controller.join.certificates import keep_renewing
from flurm.controller.names import CONSENSUS
from flurm.controller.peers import Peers, Responder
from flurm.controller.rpc import forwarding
from flurm.controller.rpc.acceptor import Acceptor
from flurm.controller.rpc.forwarding import ForwardedConnection
from flurm.raft.events import Received
from flurm.raft.messages import Message
from flurm.util.supervised_threads import ServiceThread

MONITOR_INTERVAL_S = 0.2
NOT_READY_INTERVAL_S = 0.02
"""Check more often while clients are not being served, so that service starts promptly."""

log = structlog.get_logger(__name__)


class _Monitor(Protocol):
    def tick(self) -> None:
        """Do one periodic check."""


def peer_tls_files(config: Config) -> TlsFiles | None:
    """Return this controller's TLS files, or None for a single controller without a certificate.

    Raises ConfigError.
    """
    files = tls_files(config)
    if files is None and Path(config.raft_certificate).exists():
        files = TlsFiles(config.raft_ca, config.raft_certificate, config.raft_key)
    return files


class Peering:
    """The connections to the other controllers and the routing of their messages and requests.

    They outlive the actors of the supervision tree. Construction raises OSError or CertificateError.
    """

    def __init__(self, config: Config, files: TlsFiles, listener: Acceptor) -> None:
        """Load the TLS files and bind the port for the other controllers, without connecting to them yet.

        Client requests that they forward go to `listener`. Raises OSError or CertificateError.
        """
        self._config = config
        self._listener = listener
        self._system: ControllerSystem | None = None
        self._closed = threading.Event()
        host, _, port = config.members()[config.member_name].rpartition(":")
        self.peers = Peers(
            config.member_name,
            config.cluster_name,
            files,
            host.strip("[]"),
            int(port),
            in_each_family=uses_ipv6(config),
            deliver=self._deliver,
            serve=self._serve,
        )

    def start(self, system: ControllerSystem) -> None:
        """Attach to an actor system and start communicating with the other controllers."""
        self._system = system
        self.peers.knows_members = lambda: system.env.published.consensus is not None
        system.env.verifier = replica_verifier.ReplicaVerifier(system, self.peers, Membership(system).step_down)
        self.peers.start()
        if self._config.host_role is not None:
            ServiceThread("renews the TLS certificates", lambda: keep_renewing(self._config, self._closed)).start()

    def start_monitors(self) -> None:
        """Start the peer monitors, including the one that accepts clients only while this controller is ready."""
        assert self._system is not None
        system, published = self._system, self._system.env.published
        readiness = ReadinessGate(self._config.member_name, self._listener, self.peers, published)
        discovery = PeerDiscovery(self.peers, published, lambda message: system.cast(CONSENSUS, message))
        monitors = (
            StalenessTracker(published),
            readiness,
            discovery,
            KeyMismatchMonitor(system),
            OldReleaseMonitor(system),
            ClockSkewMonitor(system),
            MembershipBootstrap(system, self.peers),
        )
        readiness.tick()
        ServiceThread(
            "monitors whether this controller is ready for clients",
            lambda: self._run_monitors(monitors),
        ).start()
        if self._config.host_role is not None and (server := system.env.join_server) is not None:
            ServiceThread("places the voters", lambda: server.placement.run(self._closed)).start()

    def _run_monitors(self, monitors: tuple[_Monitor, ...]) -> None:
        """Poll each monitor periodically until `close` is called."""
        while not self._closed.wait(MONITOR_INTERVAL_S if self._listener.is_open else NOT_READY_INTERVAL_S):
            for monitor in monitors:
                monitor.tick()

    def close(self) -> None:
        """Stop the monitors and close the peer connections."""
        self._closed.set()
        self.peers.close()

    def _deliver(self, sender: str, message: Message) -> None:
        """Pass a peer's Raft message to the consensus actor. Runs on a peer thread."""
        assert self._system is not None
        self._system.cast(CONSENSUS, Received(message))

    def _serve(self, sender: str, kind: str, payload: bytes, respond: Responder) -> None:
        """Route another controller's request to its handler. Runs on a peer thread and must not block."""
        assert self._system is not None
        match kind:
            case forwarding.FORWARD_CALL:
                client = ForwardedConnection(forwarding.decode_request(payload), respond, self._system.env.published)
                if self._listener.is_open:
                    self._listener.enqueue_forwarded(client)
                else:
                    client.refuse()
            case forwarding.LIVENESS_CALL:
                respond(forwarding.liveness_response(self._system.env.published))
            case blob_sync.BLOBS_CALL:
                assert self._system.env.blob_exchange is not None
                self._system.env.blob_exchange.serve_in_background(payload, respond)
            case discovery.MEMBERS_CALL:
                discovery.serve_membership(self._system.env.published, respond)
            case foreign_log.LOG_TAIL_CALL:
                foreign_log.serve_log_tail(self._system.env, Membership(self._system).status, respond)
            case foreign_log.RELAY_CALL:
                foreign_log.relay_log_tail(self.peers, payload, respond)
            case membership.MEMBERSHIP_CALL:
                Membership(self._system).serve(payload, respond)
            case replica_contents.CALL:
                replica_contents.serve(self._system, respond)
            case node_probes.PROBE_CALL:
                node_probes.serve_probe(self._system, payload, respond)
            case proposals.COMMAND_CALL:
                proposals.serve_proposal(self._system, payload, respond)
            case _ if kind in config_sync.CALLS:
                ConfigSync(self._system.env).serve(kind, respond)
            case _ if kind in embedded.CALLS and isinstance(
                backend := self._system.env.accounts, embedded.EmbeddedBackend
            ):
                backend.serve(kind, payload, respond)
            case _ if kind in replica_verifier.CALLS and self._system.env.verifier is not None:
                self._system.env.verifier.serve(sender, kind, payload, respond)
            case fleet.PEER_CALL_KIND:
                Fleet(self._system).serve(payload, respond)
            case _:
                log.warning("received an unknown request type from another controller", peer=sender, kind=kind)
                respond.fail(f"this controller does not support requests of kind {kind}; it may run an older release")
