"""Compares this controller's state with that of the others, and reacts to a difference.

Raft guarantees that all members have the same log, but a faulty release or a change made in the console can still make
one replica differ.

Every controller computes digests at the log indexes that the `Sampler` selects, and at the last index when the log is
idle. In each round it asks the others for their recent digests and judges only itself. If a majority of the voters has
another digest at the same index, the controller stops serving, gives up leadership and repairs its state. It serves
again only after a later comparison, so an ineffective repair is noticed too.
"""

import threading
from collections.abc import Callable
from typing import Any

import msgspec
import structlog

from flurm.controller import messages as m
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha import replica_repair
from flurm.controller.ha.replica_comparison import Agreement, Comparison, Sampler, compare
from flurm.controller.names import STATE_MANAGER
from flurm.controller.peers import PeerError, Peers, Responder
from flurm.core.digest import Digester
from flurm.core.records.cluster import Cluster
from flurm.otp import OtpError, SystemPort
from flurm.storage.errors import StorageError
from flurm.util.threads import background_thread
from flurm.util.throttle import throttled, yield_cpu

DIGESTS_CALL = "state digests"
CALLS = DIGESTS_CALL, replica_repair.REPAIR_CALL
MAX_DIGESTS = 16
CALL_TIMEOUT_S = 2.0
IDLE_REST_FACTOR = 20
"""Digests of an idle log are at least this many times their own duration apart."""
MAX_IDLE_REST_S = 60.0
MIN_REPAIR_DELAY_S, MAX_REPAIR_DELAY_S = 5.0, 600.0
STEP_DOWN_TIMEOUT_S = 30.0
RELOAD_TIMEOUT_S = 300.0

log = structlog.get_logger(__name__)


class ReplicaVerifier:
    """A detector and repairer of replica divergence, which outlives all supervised processes.

    It maintains `Published.comparison`.

    Args:
        system: The running controller.
        peers: The connections to the other controllers.
        step_down: Transfers leadership if this controller is the leader. Its argument is a timeout in seconds.
    """

    def __init__(self, system: SystemPort[Any], peers: Peers, step_down: Callable[[float], object]) -> None:
        """Set up the comparison of this controller's state with its peers', which `run_round` performs.

        `step_down` transfers leadership if this controller is the leader. Its argument is a timeout in seconds.
        """
        self._system, self._peers, self._step_down = system, peers, step_down
        self._env: BaseEnvironment = system.env
        self._sender = replica_repair.StateSender(self._env)
        self._round_lock = threading.Lock()
        self._sampler = Sampler()
        self._sample: tuple[int, Cluster] | None = None
        self._digester = Digester(yield_cpu)
        self._digests: dict[int, bytes] = {}
        self._previous_index = 0
        self._next_idle_digest_s = 0.0
        self._needs_repair = False
        self._repair_delay_s = MIN_REPAIR_DELAY_S
        self._next_repair_s = 0.0
        self.repairs = 0
        """How often the state was replaced since the controller started."""

    def observe(self, index: int, timestamp_s: int, cluster: Cluster) -> None:
        """Keep the cluster state after Raft entry `index` if the controllers compare theirs at that entry.

        This runs in the state manager, so it never hashes.
        """
        if self._sampler.selects(timestamp_s, len(cluster.jobs)):
            self._sample = index, cluster

    def serve(self, peer: str, kind: str, payload: bytes, respond: Responder) -> None:
        """Answer another controller's request for state digests or a chunk of state, without blocking."""

        def send_state() -> None:
            """Send a diverged controller the chunk of the cluster state that it requested, or the error."""
            try:
                respond(self._sender.serve_chunk(peer, payload))
            except (replica_repair.RepairError, msgspec.DecodeError) as error:
                respond.fail(str(error))

        if kind == DIGESTS_CALL:
            respond(msgspec.msgpack.encode(self._digests))
        else:
            background_thread("sends the state to a diverged controller", send_state).start()

    def run_round(self) -> None:
        """Hash the cluster state, compare the digests with the other controllers', and repair if needed.

        A diverged leader steps down, and repairs are spaced out. This call blocks.
        """
        with self._round_lock:
            member, members = self._env.config.member_name, self._env.published.members
            sample, self._sample = self._sample, None
            digests = {}
            if others := members.members - {member}:
                with throttled():
                    self._compute_digests(sample)
                digests = {peer: self._fetch_digests(peer) for peer in others}
            self._update_status(compare(member, digests | {member: self._digests}, members))
            if self._env.published.is_diverged:
                self._step_down(STEP_DOWN_TIMEOUT_S)
                if self._needs_repair and self._env.clock.monotonic() >= self._next_repair_s:
                    self._repair()

    def _compute_digests(self, sample: tuple[int, Cluster] | None) -> None:
        """Hash the cluster state in `sample`, and also the latest state if the Raft log is idle.

        `sample` is a (log index, state) pair saved for comparison. Digests of an idle log are rate-limited.
        """
        applied, clock = self._env.published.applied, self._env.clock
        is_idle, self._previous_index = applied.index == self._previous_index, applied.index
        if sample is not None:
            self._add_digest(*sample)
        if is_idle and applied.index and (start_s := clock.monotonic()) >= self._next_idle_digest_s:
            self._add_digest(applied.index, applied.cluster)
            self._next_idle_digest_s = start_s + min(IDLE_REST_FACTOR * (clock.monotonic() - start_s), MAX_IDLE_REST_S)

    def _add_digest(self, index: int, cluster: Cluster) -> None:
        """Hash the cluster state at Raft index `index`, keeping only the newest MAX_DIGESTS digests."""
        # Other threads read the dictionary, so it is replaced and never changed.
        self._digests = dict(sorted((self._digests | {index: self._digester.digest(cluster)}).items())[-MAX_DIGESTS:])

    def _fetch_digests(self, peer: str) -> dict[int, bytes]:
        """Return the controller `peer`'s recent digests of the cluster state, by Raft log index.

        The result is empty if the call fails.
        """
        try:
            response = self._peers.call(peer, DIGESTS_CALL, b"", CALL_TIMEOUT_S)
        except PeerError:
            return {}
        return msgspec.msgpack.decode(response, type=dict[int, bytes])

    def _update_status(self, new: Comparison) -> None:
        """Publish and log the outcome of comparing this controller's state with that of its peers.

        The state manager is notified when divergence begins or ends. An inconclusive outcome does not clear a
        divergence that awaits repair.
        """
        old = self._env.published.comparison
        if new.agreement is Agreement.UNKNOWN and old.agreement is not Agreement.DISPUTED:
            return
        if new.agreement is Agreement.DISPUTED and self._needs_repair:
            return  # A majority has outvoted this state. It does not become right when one of them goes away.
        self._env.published.comparison = new
        self._needs_repair = new.agreement is Agreement.DIVERGED
        if new.agreement is old.agreement:
            return
        if new.agreement is Agreement.DIVERGED:
            log.error(
                "this controller's state diverged from the majority; refusing clients",
                index=new.index,
                majority=new.others,
            )
        elif new.agreement is Agreement.DISPUTED:
            log.error("controller states differ and no majority agrees", index=new.index, differing=new.others)
        elif new.agreement is Agreement.AGREES and old.problem:
            log.info("this controller's state agrees with the majority again", index=new.index)
        if Agreement.DIVERGED in (old.agreement, new.agreement):
            self._system.cast(STATE_MANAGER, m.DivergenceChanged())

    def _repair(self) -> None:
        """Replace this controller's diverged state with a copy from one of the majority, and reload it.

        Failures are logged and reported. The delay before another repair doubles each time, up to a limit.
        """
        for source in self._env.published.comparison.others:
            try:
                archive_dir = replica_repair.replace_state(self._env, self._peers, source)
                self._system.call(STATE_MANAGER, m.Reload(), RELOAD_TIMEOUT_S)
            except (replica_repair.RepairError, PeerError, StorageError, OtpError) as error:
                log.error(
                    "state repair failed: cannot replace this controller's diverged state with another controller's",
                    source=source,
                    reason=str(error),
                )
                self._env.failures.report("state repair", str(error))
                continue
            log.warning(
                "replaced this controller's diverged state with a copy from another controller",
                source=source,
                previous_files=str(archive_dir),
            )
            self._sample, self._digests, self._needs_repair = None, {}, False
            self._digester.reset()
            self.repairs += 1
            break
        # A faulty release diverges again and again, and each repair costs a peer as much as a snapshot.
        now_s = self._env.clock.monotonic()
        if now_s > self._next_repair_s + MAX_REPAIR_DELAY_S:
            self._repair_delay_s = MIN_REPAIR_DELAY_S
        self._next_repair_s = now_s + self._repair_delay_s
        self._repair_delay_s = min(2 * self._repair_delay_s, MAX_REPAIR_DELAY_S)
