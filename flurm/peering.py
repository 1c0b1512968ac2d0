"""The other controllers of the cluster: the way to them, and where goes what they send.

Messages of their consensus go to ours; requests of Slurm's clients that they pass on go to the connection handlers,
like those of our own clients; what they ask about the cluster itself goes to `actors.net.members`.
"""

from __future__ import annotations

import threading
from pathlib import Path

import structlog

from actors.accounting import embedded
from actors.environment import ControllerSystem
from actors.names import CONSENSUS
from actors.net import (
    blob_exchange,
    configurations,
    foreign_log,
    forwarding,
    introductions,
    members,
    node_probes,
    proposals,
)
from actors.net.configurations import Configurations
from actors.net.forwarding import ForwardedConnection
from actors.net.founding import Founding
from actors.net.gate import Gate
from actors.net.introductions import Introductions
from actors.net.lateness import Lateness
from actors.net.listener import Listener
from actors.net.members import Members
from actors.net.odd_key import OddKey
from actors.net.peers import Answer, Peers
from actors.replicas import verifier
from flurm.config import Config, TlsFiles, tls_files
from flurm.config.addresses import uses_ipv6
from flurm.console import fleet
from flurm.console.clocks import ClockWatch
from flurm.console.fleet import Fleet
from flurm.raft.events import Received
from flurm.raft.messages import Message
from flurm.threads import helper

WATCH_S = 0.2
OPEN_S = 0.02
"""Who is not served yet shall be soon."""

log = structlog.get_logger(__name__)


def files_of(config: Config) -> TlsFiles | None:
    """What this controller proves itself with; None for one that is alone and stays so, having no certificate.

    Raises ConfigError.
    """
    files = tls_files(config)
    if files is None and Path(config.raft_certificate).exists():
        files = TlsFiles(config.raft_ca, config.raft_certificate, config.raft_key)
    return files


class Peering:
    """The peers' wire and what is at our end of it; outlives every process of the tree.

    Raises OSError, CertificateError.
    """

    def __init__(self, config: Config, files: TlsFiles, listener: Listener) -> None:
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

    def join(self, system: ControllerSystem) -> None:
        """Begin to talk to the others, on behalf of this system."""
        self._system = system
        self.peers.knows_members = lambda: system.env.published.consensus is not None
        system.env.verifier = verifier.ReplicaVerifier(system, self.peers, Members(system).hand_over)
        self.peers.start()

    def watch(self) -> None:
        """Begin to serve clients as soon as they are best served here, and to send them elsewhere otherwise."""
        assert self._system is not None
        system, published = self._system, self._system.env.published
        gate = Gate(self._config.member_name, self._listener, self.peers, published)
        others = Introductions(self.peers, published, lambda told: system.cast(CONSENSUS, told))
        watchers = Lateness(published), gate, others, OddKey(system), ClockWatch(system), Founding(system, self.peers)
        gate.look()
        helper("monitors whether this controller is ready for clients", lambda: self._watch(watchers)).start()

    def _watch(self, watchers: tuple[Lateness, Gate, Introductions, OddKey, ClockWatch, Founding]) -> None:
        while not self._closed.wait(WATCH_S if self._listener.is_open else OPEN_S):
            for each in watchers:
                each.look()

    def close(self) -> None:
        """Hang up."""
        self._closed.set()
        self.peers.close()

    def _deliver(self, sender: str, message: Message) -> None:
        """A message of another member's consensus, from a thread of the peers."""
        assert self._system is not None
        self._system.cast(CONSENSUS, Received(message))

    def _serve(self, sender: str, kind: str, payload: bytes, answer: Answer) -> None:
        """Another controller asks for something, from a thread of the peers: nothing here may take long."""
        assert self._system is not None
        match kind:
            case forwarding.CALL:
                client = ForwardedConnection(forwarding.decode(payload), answer, self._system.env.published)
                if self._listener.is_open:
                    self._listener.pass_on(client)
                else:
                    client.refuse()
            case forwarding.STILL_THERE:
                answer(forwarding.still_there(self._system.env.published))
            case blob_exchange.CALL:
                assert self._system.env.blob_exchange is not None
                self._system.env.blob_exchange.give(payload, answer)
            case introductions.CALL:
                introductions.serve(self._system.env.published, answer)
            case foreign_log.CALL:
                foreign_log.serve(self._system.env, Members(self._system).status, answer)
            case foreign_log.RELAY:
                foreign_log.relay(self.peers, payload, answer)
            case members.CALL:
                Members(self._system).serve(payload, answer)
            case node_probes.CALL:
                node_probes.serve(self._system, payload, answer)
            case proposals.CALL:
                proposals.serve(self._system, payload, answer)
            case _ if kind in configurations.CALLS:
                Configurations(self._system.env).serve(kind, answer)
            case _ if kind in embedded.CALLS and isinstance(keeper := self._system.env.accounts, embedded.Embedded):
                keeper.serve(kind, payload, answer)
            case _ if kind in verifier.CALLS and self._system.env.verifier is not None:
                self._system.env.verifier.serve(sender, kind, payload, answer)
            case fleet.CALL:
                Fleet(self._system).serve(payload, answer)
            case _:
                log.warning("received an unknown request type from another controller", peer=sender, kind=kind)
                answer.fail(f"this controller does not support requests of kind {kind}; it may run an older release")
