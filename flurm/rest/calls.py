"""An operation of the API, and one call of it: who is asked in the user's name, and what has come with the request."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NamedTuple

from flurm.config import Config
from flurm.config.accounting import daemon_addresses, keeper_of
from flurm.net.hosts import ServerCheck
from flurm.net.persistent import Connection, connect
from flurm.rest import versions
from flurm.rest.kinds import Kind
from flurm.rest.scene import Failure, Scene
from flurm.rest.shapes import Row, Shape
from protocol.auth import FrameSigner
from protocol.errno import Errno
from protocol.schema import Record

__all__ = ["LEFT_OUT", "NO_QUERY", "Ask", "Call", "Operation", "Result"]

Ask = Callable[[int, Record | None, int], Record]
"""Message type, request and release -> the controller's answer, whose `jobs` may be an iterator. Raises TurnedDown."""
Result = dict[str, Any]
"""The records of an answer, by the sources of its rows."""
LEFT_OUT = object()
"""In the place of a record: the answer does not have its key."""
NO_QUERY = Shape("no_query")


class Call:
    """`ask` and `signer` speak for the user. `name` is what the path names; `query` and `body` have been read by the
    operation's shapes. Whoever makes one closes it."""

    def __init__(self, version: int, config: Config, ask: Ask, signer: FrameSigner) -> None:
        self.scene = Scene(version, self.listed)
        self.config, self.signer = config, signer
        self.name = ""
        self.query: Any = None
        self.body: Any = None
        self._ask = ask
        self.check_server: ServerCheck | None = None
        self._keeper: Connection | None = None

    def ask(self, msg_type: int, record: Record | None = None) -> Any:
        """The controller's answer. Raises TurnedDown."""
        return self._ask(msg_type, record, versions.release_of(self.scene.version))

    def keepers(self) -> list[tuple[str, int]]:
        """Where accounts are asked for, this controller first. Raises Failure where nobody keeps any."""
        if keeper_of(self.config) == "nobody":
            raise Failure(
                "accounting is disabled on this cluster; see AccountingStorageType", Errno.ESLURM_NOT_SUPPORTED
            )
        own = self.config.slurmctld_host, self.config.slurmctld_port
        return sorted(daemon_addresses(self.config), key=lambda address: address != own)

    def ask_keeper(self, number: int, record: Record | None = None) -> Any:
        """The answer of whoever keeps accounts; all of one call is one transaction. Raises TurnedDown, Unreachable."""
        if self._keeper is None:
            self._keeper = connect(self.keepers(), self.config.cluster_name, self.signer, check=self.check_server)
        return self._keeper.ask(number, record)

    def listed(self, number: int, cond: Any) -> list[Any]:
        """The records that he answers a question with."""
        return self.ask_keeper(number, cond).items or []

    def close(self) -> None:
        """What was not committed is forgotten."""
        if self._keeper is not None:
            self._keeper.close()
            self._keeper = None


class Operation(NamedTuple):
    """`route` is the method and what follows the version in the path; `name` the operation's id without its area."""

    route: str
    name: str
    about: str
    function: Callable[[Call], Result | None]
    answer: tuple[Row, ...] = ()
    query: Shape = NO_QUERY
    body: Kind | None = None
    since: int = versions.OLDEST

    @property
    def method(self) -> str:
        return self.route.partition(" ")[0]

    @property
    def path(self) -> str:
        return self.route.partition(" ")[2]


def with_defaults(**values: Any) -> Callable[[], SimpleNamespace]:
    """The `make` of a query or body that is no record of the protocol."""
    return lambda: SimpleNamespace(**values)
