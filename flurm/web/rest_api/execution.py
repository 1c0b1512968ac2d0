"""Execution of a REST request up to its encoded response, shared by the controller and its REST worker."""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from flurm.config import Config
from flurm.net.persistent import PersistentRpcError
from flurm.net.rpc import UnreachableError
from flurm.rest import operations, responses
from flurm.rest.calls import ApiCall
from flurm.rest.request_context import ApiError
from flurm.web.rest_api.packed import PackedReply, Rpc, decode_accounting_reply, decode_controller_reply
from protocol.auth import FrameSigner
from protocol.errno import Errno
from protocol.schema import Record


class ApiRequest(NamedTuple):
    """An authenticated REST request with its decoded query and body. `source` is the client's address."""

    method: str
    path: str
    query: dict[str, Any]
    body: Any
    is_yaml: bool
    source: str
    uid: int
    gid: int


class PackedCall(ApiCall):
    """A GET request that obtains all of its replies undecoded from one function, and decodes jobs lazily."""

    def __init__(self, version: int, config: Config, fetch: Callable[[Rpc], PackedReply], signer: FrameSigner) -> None:
        """Set up a request whose RPCs to the controller and the accounting service go through `fetch`."""
        super().__init__(version, config, lambda *rpc: decode_controller_reply(fetch(Rpc(*rpc)), lazily=True), signer)
        self._fetch = fetch

    def accounting_rpc(self, msg_type: int, record: Record | None = None) -> Any:
        """Send a request to the accounting service and return its response."""
        return decode_accounting_reply(self._fetch(Rpc(msg_type, record)))


def check_route(method: str, path: str) -> None:
    """Raise PersistentRpcError if no operation has this method and path."""
    try:
        operations.resolve_route(method, path)
    except ApiError as failure:
        raise PersistentRpcError(failure.diagnostic.number, str(failure)) from None


class ApiResponse:
    """The response to a REST request, encoded chunk by chunk. `error` is its first Slurm error number, if any."""

    def __init__(self, request: ApiRequest, create_call: Callable[[int], ApiCall]) -> None:
        """Execute a request whose route exists. `create_call` receives the API version."""
        area, version, operation, name = operations.resolve_route(request.method, request.path)
        call = create_call(version)
        call.name = name
        result = operations.execute(operation, call, request.query, request.body)
        self.error = call.context.errors[0].number if call.context.errors else None
        self.is_finished = False
        self._fragments: Iterator[bytes] = iter(())
        if self.error != Errno.SLURM_NO_CHANGE_IN_DATA:  # HTTP status 304 has no body.
            meta = responses.ResponseMeta(call, area, request.source, request.uid, request.gid)
            write = responses.stream_yaml if request.is_yaml else responses.stream_json
            self._fragments = write(responses.response_entries(operation.response, result, meta))

    def next_chunk(self, size: int) -> bytes:
        """Return at least `size` bytes, or else the rest, and then set `is_finished`. Raises PersistentRpcError."""
        fragments = []
        try:
            for fragment in self._fragments:
                fragments.append(fragment)
                if (size := size - len(fragment)) <= 0:
                    break
            else:
                self.is_finished = True
        except UnreachableError as error:
            message = f"accounting storage is not responding: {error}"
            raise PersistentRpcError(Errno.ESLURM_DB_CONNECTION, message) from error
        return b"".join(fragments)
