"""The configuration files of the controllers of one cluster: whether they say the same, and how all switch together.

The controller in charge reads its own and puts what it says into the log. Each of the others, when it applies that
entry, reads its own file anew and takes it if it says the same; where it does not, that controller goes on as before,
says so, and does not impose its file when it comes into charge (`is_stale`).
"""

from __future__ import annotations

import contextlib
import hmac
from collections.abc import Callable

import structlog

from actors.net.peers import PeerError
from actors.surroundings import Surroundings
from flurm.bridge import configure
from flurm.core.effects import Done, Rejected, Reply
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.threads import helper
from protocol.auth import NoneSigner, Signer

CALLS = FINGERPRINT_CALL, KEYS_CALL, RECONFIGURE_CALL = "configuration", "keys", "reconfigure"
"""Kinds of calls on the peers' wire."""
ASK_S = 0.5
RECONFIGURE_S = 60.0

log = structlog.get_logger(__name__)


def is_stale(reading: configure.Reading, cluster: Cluster) -> bool:
    """Whether the files are older than what the cluster was last told to be, and say something else.

    A controller that comes into charge with such files was left out of a change; one whose files are newer was
    restarted with them, and they count.
    """
    if configure.is_same(reading.fingerprint, cluster.fingerprint) is not False:
        return False
    return reading.changed_s <= cluster.configured_s


class Configurations:
    """What the other controllers say about their files; for many threads."""

    def __init__(self, env: Surroundings) -> None:
        self._env = env
        self._member = env.config.member_name
        self._peers = env.peers

    def of(self, members: tuple[str, ...]) -> dict[str, str]:
        """Whether each member has the configuration that the cluster runs, in words."""
        wanted = self._env.published.cluster.fingerprint
        return {name: self._compared(name, wanted) for name in members}

    def _compared(self, name: str, wanted: str) -> str:
        if not wanted:
            return "unknown"  # this controller has no state yet
        if name == self._member:
            found = self._own()
        elif self._peers is None:
            return "unknown"
        else:
            try:
                found = self._peers.call(name, FINGERPRINT_CALL, b"", ASK_S).decode()
            except PeerError:
                return "unknown"
        if not found:
            return "unknown"
        return {True: "same", False: "DIFFERS", None: "other release"}[configure.is_same(found, wanted)]

    def _own(self) -> str:
        reading = self._env.reading
        if reading is None:
            return ""
        return f"changed/{reading.fingerprint}" if self._env.published.has_other_files else reading.fingerprint

    def with_other_keys(self, members: tuple[str, ...]) -> list[str]:
        """Those that sign with another key than this controller, as far as they say."""
        own = self._keys()
        return [name for name, key in self.keys_of(members).items() if key != own]

    def keys_of(self, members: tuple[str, ...]) -> dict[str, bytes]:
        """Of this controller and those that answer: what is the same where their keys are."""
        found = {self._member: self._keys()}
        for name in members:
            with contextlib.suppress(PeerError):
                if self._peers and name != self._member:
                    found[name] = self._peers.call(name, KEYS_CALL, b"", ASK_S)
        return found

    def _keys(self) -> bytes:
        """What tells nothing of the key but whether it is the same."""
        signer = self._env.authority.signer
        if isinstance(signer, NoneSigner):
            return b""
        secret = signer.key.mac_key if isinstance(signer, Signer) else signer.key.signing().secret
        return hmac.digest(secret, b"whether controllers have the same key", "sha256")

    def reconfigure_cluster(self) -> Reply:
        """Have the controller in charge read its files, and all the others with it."""
        leader = self._env.published.leader
        if leader is None or leader == self._member or self._peers is None:
            return Rejected(Refusal.INTERNAL, "there is no active leader among the controllers")
        try:
            said = self._peers.call(leader, RECONFIGURE_CALL, b"", RECONFIGURE_S).decode()
        except PeerError as error:
            return Rejected(Refusal.INTERNAL, f"the leader {leader} does not answer: {error}")
        return Rejected(Refusal.INTERNAL, f"the leader {leader} reported: {said}") if said else Done()

    def serve(self, kind: str, answer: Callable[[bytes], None]) -> None:
        """Another controller asks; what takes time is done in a thread of its own."""
        if kind != RECONFIGURE_CALL:
            answer(self._keys() if kind == KEYS_CALL else self._own().encode())
            return

        def reconfigure() -> None:
            reply = self._env.control.reconfigure()
            answer((reply.text or reply.code.value).encode() if isinstance(reply, Rejected) else b"")

        helper("reconfigures the cluster for another controller", reconfigure).start()
