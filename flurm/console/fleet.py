"""Console calls that query or change the release of any controller.

Requests for other controllers use the peer connections, so `flurm upgrade --cluster` needs only the local control
socket.
"""

from collections.abc import Callable, Iterable

import msgspec

from flurm.console.refused import CallRefusedError
from flurm.console.releases import Releases
from flurm.controller.environment import ControllerSystem
from flurm.controller.peers import PeerError
from flurm.core import versions
from flurm.otp.upgrade import UpgradeError
from flurm.upgrade.requests import TIMEOUT_S
from flurm.util.threads import background_thread, create_thread_pool

PEER_CALL_KIND = "release"
"""Identifies these calls on the peer connections."""
QUERY_TIMEOUT_S = 0.7
OUTCOME_TIMEOUT_S = 3.0
UPGRADE_TIMEOUT_S = 60.0
REJECTED = "rejected: "
"""The prefix of an error that the controller itself replied with. After any other error the outcome is unknown."""


class ReleaseRequest(msgspec.Struct, frozen=True):
    """A request to query or change the FLURM software release that a controller runs.

    `what` is "about" (get its `ControllerInfo`), "before" (get the previous release), "check", "upgrade", "rollback"
    or "outcome". `where` is the release to check or upgrade to. The other fields are options of `flurm upgrade`.
    """

    what: str
    where: str = ""
    restart: bool = False
    timeout_s: float = TIMEOUT_S
    wait: bool = True
    """Whether the sender needs the final result."""


class ControllerInfo(msgspec.Struct, frozen=True):
    """A controller's release, state machine versions and applied Raft index.

    `oldest` and `newest` bound the supported state machine versions. `in_force` is the active one.
    """

    release: str
    oldest: int
    newest: int
    in_force: int
    applied_index: int
    time_s: float
    """The controller's wall-clock time."""
    storage_damage: str = ""
    storage_repaired: str = ""


class ReleaseReply(msgspec.Struct, frozen=True):
    """A controller's reply to a software version query, upgrade or rollback.

    It holds a message (`said`), an error or information on the controller (`about`).
    """

    said: str = ""
    error: str = ""
    about: ControllerInfo | None = None
    method: str = ""
    """How a checked release would be loaded. It is not part of `said`, which must be equal on all controllers."""


_encoder = msgspec.msgpack.Encoder()
_request_decoder = msgspec.msgpack.Decoder(ReleaseRequest)
_reply_decoder = msgspec.msgpack.Decoder(ReleaseReply)


class Fleet:
    """The console's `fleet` object, which queries and changes any controller's release. Thread-safe."""

    def __init__(self, system: ControllerSystem) -> None:
        """Set up software version queries and upgrades over this controller's peer connections."""
        self._system, self._member, self._peers = system, system.env.config.member_name, system.env.peers

    def __repr__(self) -> str:
        """List the available calls, for display in the admin console."""
        return "<Fleet: about_all, start>"

    def about_all(self, names: Iterable[str]) -> dict[str, ControllerInfo | None]:
        """Return release information for each named controller, or None for those that time out."""
        names = list(names)
        with create_thread_pool("queries the release of each controller", max(len(names), 1)) as executor:
            return dict(zip(names, executor.map(self.about, names), strict=True))

    def about(self, member: str) -> ControllerInfo | None:
        """Return release information for one controller, or None if it times out."""
        try:
            return self.ask(member, ReleaseRequest("about"), QUERY_TIMEOUT_S).about
        except CallRefusedError:
            return None

    def ask(self, member: str, order: ReleaseRequest, timeout_s: float = UPGRADE_TIMEOUT_S) -> ReleaseReply:
        """Send an upgrade request to a controller. Raises an error if it fails or gets no reply."""
        if member == self._member:
            reply = self._execute(order)
        elif self._peers is None:
            raise CallRefusedError(f"{member} is not a member: this cluster has only one controller")
        else:
            try:
                reply = _reply_decoder.decode(
                    self._peers.call(member, PEER_CALL_KIND, _encoder.encode(order), timeout_s)
                )
            except PeerError as error:
                raise CallRefusedError(error.reason) from None
        if reply.error:
            raise CallRefusedError(REJECTED + reply.error)
        return reply

    def start(
        self, member: str, what: str, where: str = "", restart: bool = False, timeout_s: float = TIMEOUT_S
    ) -> str:
        """Send a `ReleaseRequest` to a controller. While a change is in progress, request its "outcome"."""
        request = ReleaseRequest(what, where, restart, timeout_s, wait=False)
        reply = self.ask(member, request, OUTCOME_TIMEOUT_S if what == "outcome" else UPGRADE_TIMEOUT_S)
        return f"{reply.said}\n{reply.method}".strip()

    def serve(self, payload: bytes, answer: Callable[[bytes], None]) -> None:
        """Handle another controller's upgrade request in a background thread (internal)."""
        request = _request_decoder.decode(payload)
        background_thread(
            "handles a release query or upgrade request", lambda: answer(_encoder.encode(self._execute(request)))
        ).start()

    def _execute(self, request: ReleaseRequest) -> ReleaseReply:
        """Execute a software version query, upgrade check, upgrade or rollback on this controller.

        An upgrade failure is returned in the reply.
        """
        releases = Releases(self._system)
        try:
            match request.what:
                case "about":
                    return ReleaseReply(about=self._local_info(releases))
                case "check":
                    release, _, method = releases.check(request.where, request.restart).partition("\n")
                    return ReleaseReply(release, method=method)
                case "upgrade":
                    return ReleaseReply(
                        releases.upgrade(request.where, request.restart, request.timeout_s, request.wait)
                    )
                case "before":
                    return ReleaseReply(releases.before)
                case "rollback":
                    return ReleaseReply(releases.rollback(request.restart, request.timeout_s, request.wait))
                case "outcome":
                    return ReleaseReply(releases.outcome())
        except UpgradeError as error:
            return ReleaseReply(error=str(error))
        return ReleaseReply(
            error=f"this controller does not support the upgrade request '{request.what}'; it may run an older release"
        )

    def _local_info(self, releases: Releases) -> ControllerInfo:
        """Return this controller's release, state machine versions, applied Raft index and time."""
        published = self._system.env.published
        cluster = published.known_cluster
        active_version = cluster.machine_version if cluster is not None else 0
        return ControllerInfo(
            releases.version,
            *versions.supported_range(),
            active_version,
            published.cluster_index,
            self._system.env.clock.time(),
            storage_damage=self._system.env.store.repairs.summary,
            storage_repaired=self._system.env.store.repairs.last_finished,
        )
