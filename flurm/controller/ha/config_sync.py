"""Compares the controllers' configuration files and coordinates a cluster-wide reconfigure.

The active leader reads its files and writes their settings to the Raft log. When another controller applies that entry,
it rereads its own files and adopts them if they match. Otherwise it reports the difference and keeps its previous
configuration, and it does not impose its files if it becomes the leader (`is_config_stale`).
"""

import contextlib
from collections.abc import Callable

import structlog

from flurm.bridge import configure
from flurm.bridge.cluster_config import keyed_digest
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.peers import PeerError
from flurm.core.effects import Done, Rejected, Reply
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.util.threads import background_thread

CALLS = FINGERPRINT_CALL, KEYS_CALL, RECONFIGURE_CALL = "configuration", "keys", "reconfigure"
"""The peer call kinds that this module serves."""
QUERY_TIMEOUT_S = 0.5
RECONFIGURE_TIMEOUT_S = 60.0

log = structlog.get_logger(__name__)


def is_config_stale(loaded: configure.LoadedConfig, cluster: Cluster) -> bool:
    """Return whether the local files differ from the cluster's configuration and are not newer than it.

    A new leader with such files has missed a change. A leader with newer files was restarted with them, so they take
    effect. A copy of the stored settings is stale if it is not the latest revision.
    """
    config, history = loaded.config, cluster.config_history
    if history and not config.is_seed and config.cluster_text not in (None, history[-1].text):
        return True
    if config.is_managed or configure.is_same_config(loaded.fingerprint, cluster.fingerprint) is not False:
        return False
    return loaded.changed_s <= cluster.configured_s


class ConfigSync:
    """A thread-safe client and server for configuration and key queries between controllers."""

    def __init__(self, env: BaseEnvironment) -> None:
        """Set up configuration and key queries over the connections to other controllers in `env`, if any."""
        self._env = env
        self._member = env.config.member_name
        self._peers = env.peers

    def compare_members(self, members: tuple[str, ...]) -> dict[str, str]:
        """Return for each member whether its configuration matches the cluster's, as display text."""
        expected = self._env.published.cluster.fingerprint
        return {name: self._compare_member(name, expected) for name in members}

    def _compare_member(self, name: str, expected: str) -> str:
        """Return "same", "DIFFERS", "other release" or "unknown" for one member's configuration."""
        if not expected:
            return "unknown"  # This controller has no state yet.
        if name == self._member:
            fingerprint = self._local_fingerprint()
        elif self._peers is None:
            return "unknown"
        else:
            try:
                fingerprint = self._peers.call(name, FINGERPRINT_CALL, b"", QUERY_TIMEOUT_S).decode()
            except PeerError:
                return "unknown"
        if not fingerprint:
            return "unknown"
        return {True: "same", False: "DIFFERS", None: "other release"}[configure.is_same_config(fingerprint, expected)]

    def _local_fingerprint(self) -> str:
        """Return this controller's configuration fingerprint, prefixed with "changed/" if its files differ."""
        loaded = self._env.reading
        if loaded is None:
            return ""
        return f"changed/{loaded.fingerprint}" if self._env.published.has_other_files else loaded.fingerprint

    def find_key_mismatches(self, members: tuple[str, ...]) -> list[str]:
        """Return the reachable members whose signing key differs from this controller's."""
        local = self._key_fingerprint()
        return [name for name, key in self.key_fingerprints(members).items() if key != local]

    def key_fingerprints(self, members: tuple[str, ...]) -> dict[str, bytes]:
        """Return the signing key fingerprints of this controller and of the reachable members."""
        fingerprints = {self._member: self._key_fingerprint()}
        for name in members:
            with contextlib.suppress(PeerError):
                if self._peers and name != self._member:
                    fingerprints[name] = self._peers.call(name, KEYS_CALL, b"", QUERY_TIMEOUT_S)
        return fingerprints

    def _key_fingerprint(self) -> bytes:
        """Return an HMAC that allows signing keys to be compared without revealing them."""
        return keyed_digest(self._env.authority.signer, b"whether controllers have the same key")

    def reconfigure_cluster(self) -> Reply:
        """Ask the active leader to reread its configuration, which reconfigures all controllers."""
        leader = self._env.published.leader
        if leader is None or leader == self._member or self._peers is None:
            return Rejected(Refusal.INTERNAL, "there is no active leader among the controllers")
        try:
            message = self._peers.call(leader, RECONFIGURE_CALL, b"", RECONFIGURE_TIMEOUT_S).decode()
        except PeerError as error:
            return Rejected(Refusal.INTERNAL, f"the leader {leader} does not answer: {error}")
        return Rejected(Refusal.INTERNAL, f"the leader {leader} reported: {message}") if message else Done()

    def serve(self, kind: str, respond: Callable[[bytes], None]) -> None:
        """Answer another controller's request for a configuration or key fingerprint, or to reconfigure.

        A reconfigure runs on its own thread.
        """
        if kind != RECONFIGURE_CALL:
            respond(self._key_fingerprint() if kind == KEYS_CALL else self._local_fingerprint().encode())
            return

        def reconfigure() -> None:
            """Reconfigure the cluster, and send the calling controller the error text, or nothing on success."""
            reply = self._env.control.reconfigure()
            respond((reply.text or reply.code.value).encode() if isinstance(reply, Rejected) else b"")

        background_thread("reconfigures the cluster for another controller", reconfigure).start()
