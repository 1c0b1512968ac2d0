"""The definition of a REST operation, and the state of one call to it."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NamedTuple

from flurm.config import Config
from flurm.config.accounting import accounting_addresses, accounting_backend
from flurm.net.hosts import ServerCheck
from flurm.net.persistent import PersistentConnection, connect_to_accounting
from flurm.net.transport import for_config
from flurm.rest import versions
from flurm.rest.codecs import Codec
from flurm.rest.record_codec import RecordCodec, Row
from flurm.rest.request_context import ApiError, RequestContext
from protocol.auth import FrameSigner
from protocol.errno import Errno
from protocol.schema import Record

ControllerRpc = Callable[[int, Record | None, int], Record]
"""Sends (message type, request, release) to the controller and returns the response, whose `jobs` may be an iterator.

Raises PersistentRpcError on an error reply.
"""
Result = dict[str, Any]
"""The records of a response, keyed by the `source` of its rows."""
OMITTED = object()
"""A value in a `Result` that omits its key from the response."""
NO_QUERY = RecordCodec("no_query")


class ApiCall:
    """One REST request, with access to the controller and the accounting service as the requesting user.

    `name` is the path parameter. `query` and `body` hold the values parsed by the operation's codecs. The creator must
    call `close()`.
    """

    def __init__(self, version: int, config: Config, rpc: ControllerRpc, signer: FrameSigner) -> None:
        """Set up a REST request for an API version, where 42 means v0.0.42.

        `rpc` sends the user's requests to the controller. `signer` authenticates the user on the connections that the
        call opens itself, such as the one to the accounting service on first use.
        """
        self.context = RequestContext(version, self.fetch_records)
        self.config, self.signer = config, signer
        self.name = ""
        self.query: Any = None
        self.body: Any = None
        self._rpc = rpc
        self.check_server: ServerCheck | None = None
        self._accounting: PersistentConnection | None = None

    def rpc(self, msg_type: int, record: Record | None = None) -> Any:
        """Send a request to the controller and return its response. Raises PersistentRpcError if rejected."""
        return self._rpc(msg_type, record, versions.slurm_release(self.context.version))

    def accounting_servers(self) -> list[tuple[str, int]]:
        """Return the accounting service's addresses, this controller first. Raises ApiError if it is disabled."""
        if accounting_backend(self.config) == "nobody":
            raise ApiError(
                "accounting is disabled on this cluster; see AccountingStorageType", Errno.ESLURM_NOT_SUPPORTED
            )
        local = self.config.slurmctld_host, self.config.slurmctld_port
        return sorted(accounting_addresses(self.config), key=lambda address: address != local)

    def accounting_rpc(self, msg_type: int, record: Record | None = None) -> Any:
        """Send a request to the accounting service and return its response.

        All requests of one call share a transaction. Raises PersistentRpcError or UnreachableError on failure.
        """
        return self.accounting_connection().ask(msg_type, record)

    def accounting_connection(self) -> PersistentConnection:
        """Return the call's connection to the accounting service, opening it on first use."""
        if self._accounting is None:
            self._accounting = connect_to_accounting(
                self.accounting_servers(),
                self.config.cluster_name,
                self.signer,
                check=self.check_server,
                transport=for_config(self.config),
            )
        return self._accounting

    def fetch_records(self, msg_type: int, cond: Any) -> list[Any]:
        """Query the accounting service and return the records that match `cond`."""
        return self.accounting_rpc(msg_type, cond).items or []

    def close(self) -> None:
        """Close the accounting connection, discarding uncommitted changes."""
        if self._accounting is not None:
            self._accounting.close()
            self._accounting = None


class Operation(NamedTuple):
    """A REST endpoint with its handler and the codecs of its query, body and response.

    `route` is the HTTP method and the path after the version. `name` is the OpenAPI operation ID without its prefix.
    """

    route: str
    name: str
    summary: str
    handler: Callable[[ApiCall], Result | None]
    response: tuple[Row, ...] = ()
    query: RecordCodec = NO_QUERY
    body: Codec | None = None
    since: int = versions.OLDEST

    @property
    def method(self) -> str:
        """The HTTP method of the route."""
        return self.route.partition(" ")[0]

    @property
    def path(self) -> str:
        """The path template that follows the API version, such as `job/{job_id}`."""
        return self.route.partition(" ")[2]


def with_defaults(**values: Any) -> Callable[[], SimpleNamespace]:
    """Return a factory of namespaces with these defaults, to hold a parsed REST query or body.

    It is used where no Slurm protocol record has the right fields.
    """
    return lambda: SimpleNamespace(**values)
