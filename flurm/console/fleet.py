"""The code of every controller of the cluster: what each runs, and how to change that on any of them.

Any controller can be asked about any other, over the wire of the peers; `flurm upgrade --cluster` goes through all so.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from actors.environment import ControllerSystem
from actors.net.peers import PeerError
from flurm.console.refused import Refused
from flurm.console.releases import Releases
from flurm.core import machine
from flurm.otp.upgrade import UpgradeFailed
from flurm.threads import helper, pool

CALL = "release"
"""The kind of these calls on the peers' wire."""
ABOUT_S = 0.7
WORK_S = 60.0
REJECTED = "rejected: "
"""The prefix of an error that the controller itself replied with. After any other error the outcome is unknown."""


class Order(msgspec.Struct, frozen=True):
    """What a controller is asked for: `about`, its release `before`, or to `check`, `upgrade` to (`where`), or
    `rollback` its release."""

    what: str
    where: str = ""


class About(msgspec.Struct, frozen=True):
    """What a controller runs, which versions of the state machine it can do, which is in force there, how far it is."""

    release: str
    oldest: int
    newest: int
    in_force: int
    applied_index: int
    time_s: float | None = None
    """What its clock shows; earlier releases do not say."""


class Outcome(msgspec.Struct, frozen=True):
    """How it went."""

    said: str = ""
    error: str = ""
    about: About | None = None


_encoder = msgspec.msgpack.Encoder()
_orders = msgspec.msgpack.Decoder(Order)
_outcomes = msgspec.msgpack.Decoder(Outcome)


class Fleet:
    """The controllers of the cluster and their releases; for many threads."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system, self._member, self._peers = system, system.env.config.member_name, system.env.peers

    def __repr__(self) -> str:
        return "<Fleet: about_all, run>"

    def about_all(self, names: Iterable[str]) -> dict[str, About | None]:
        """Return release information for each named controller, or None for those that time out."""
        names = list(names)
        with pool("queries the release of each controller", max(len(names), 1)) as asking:
            return dict(zip(names, asking.map(self.about, names), strict=True))

    def about(self, member: str) -> About | None:
        """Return release information for one controller, or None if it times out."""
        try:
            return self.ask(member, Order("about"), ABOUT_S).about
        except Refused:
            return None

    def ask(self, member: str, order: Order, timeout_s: float = WORK_S) -> Outcome:
        """Send an upgrade request to a controller. Raises Refused if it fails or gets no reply."""
        if member == self._member:
            outcome = self._carry_out(order)
        elif self._peers is None:
            raise Refused(f"{member} is not a member: this cluster has only one controller")
        else:
            try:
                outcome = _outcomes.decode(self._peers.call(member, CALL, _encoder.encode(order), timeout_s))
            except PeerError as error:
                raise Refused(error.reason) from None
        if outcome.error:
            raise Refused(REJECTED + outcome.error)
        return outcome

    def run(self, member: str, what: str, where: str = "") -> str:
        """Run "check", "upgrade", "rollback" or "before" (get the previous release) on a controller."""
        return self.ask(member, Order(what, where)).said

    def serve(self, payload: bytes, answer: Callable[[bytes], None]) -> None:
        """Handle another controller's upgrade request in a background thread (internal)."""
        order = _orders.decode(payload)
        helper(
            "handles a release query or upgrade request", lambda: answer(_encoder.encode(self._carry_out(order)))
        ).start()

    def _carry_out(self, order: Order) -> Outcome:
        releases = Releases(self._system)
        try:
            match order.what:
                case "about":
                    return Outcome(about=self._about(releases))
                case "check":
                    return Outcome(releases.check(order.where))
                case "upgrade":
                    return Outcome(releases.upgrade(order.where))
                case "before":
                    return Outcome(releases.before)
                case "rollback":
                    return Outcome(releases.rollback())
        except UpgradeFailed as error:
            return Outcome(error=str(error))
        return Outcome(
            error=f"this controller does not support the upgrade request '{order.what}'; it may run an older release"
        )

    def _about(self, releases: Releases) -> About:
        published = self._system.env.published
        cluster = published.known_cluster
        in_force = cluster.machine_version if cluster is not None else 0
        return About(
            releases.version, *machine.supported(), in_force, published.cluster_index, self._system.env.clock.time()
        )
