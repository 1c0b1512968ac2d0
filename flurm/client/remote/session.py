"""A command's connection to a cluster through its gateways, over which the ordinary Slurm requests travel.

Each request to the controller has a random ID. The cluster executes it once, so even a submission can be repeated at
the next gateway when a controller fails.
"""

import contextlib
import errno
import http.client
import secrets
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.remote import store
from flurm.net import rpc
from flurm.net.gateway_client import GatewayClient, GatewayError, GatewayUnreachableError, trust_only
from flurm.net.persistent import PersistentRpcError
from protocol.codec import encode_body
from protocol.errno import Errno
from protocol.errors import EncodeError, ProtocolError
from protocol.gateway import COMPRESSION, CONTROLLERS_HEADER, PERSONAL_SCHEME, REQUEST_ID_HEADER, unsigned_frame
from protocol.messages.replies import PersistReply
from protocol.schema import Record
from protocol.versions import NEWEST

TIMEOUT_S, ACCOUNTING_TIMEOUT_S = 15.0, 120.0
"""How long a gateway may be silent before the next is tried."""


class _RememberingClient(GatewayClient):
    """A gateway client that learns the cluster's controllers, and stores them for later commands."""

    def __init__(self, login: store.StoredLogin) -> None:
        header = f"{PERSONAL_SCHEME} {login.secret}"
        super().__init__(store.load_endpoints(login), trust_only(login.authority), lambda *_: header)
        self._login = login

    def note_response(self, endpoint: str, response: http.client.HTTPResponse) -> None:
        super().note_response(endpoint, response)
        if controllers := response.getheader(CONTROLLERS_HEADER):
            endpoints = store.merge_endpoints([endpoint, self._login.endpoint], controllers.split(","))
            if tuple(endpoints) != self.endpoints:
                self.endpoints = tuple(endpoints)
                store.save_endpoints(self._login, endpoints)


class Session:
    """The requests of one stored login.

    Each raises RpcError if the cluster is unreachable or busy, NotConfiguredError if the login is no longer valid, and
    CommandError if the gateway refuses the request.
    """

    def __init__(self, login: store.StoredLogin) -> None:
        """Prepare to connect. Raises NotConfiguredError."""
        self.login, self.uid = login, login.account.uid
        self.certificate_problem = ""
        """The explanation, if the latest failure came from a certificate that the stored CA has not signed."""
        try:
            self.gateway: GatewayClient = _RememberingClient(login)
        except GatewayError as error:
            raise NotConfiguredError(f"{error}; {self._login_advice}") from error

    @property
    def _login_advice(self) -> str:
        return f"run `flurm login https://{self.login.endpoint}` again"

    def ask_controller(self, msg_type: int, record: Record | None, version: int) -> rpc.RpcResponse:
        """Send a request to the controller."""
        headers = {REQUEST_ID_HEADER: secrets.token_urlsafe(18)}
        return self._exchange("/v1/controller", msg_type, record, version, headers)

    def ask_node(self, name: str, msg_type: int, record: Record, work_s: float = 0) -> rpc.RpcResponse:
        """Send a request to a node, which may need `work_s` for it. Raises RpcError if that does not respond."""
        return self._exchange(f"/v1/nodes/{quote(name, safe='')}", msg_type, record, NEWEST, None, TIMEOUT_S + work_s)

    def ask_accounting(self, msg_type: int, record: Record | None, version: int) -> Record | None:
        """Send a query to accounting."""
        return self._exchange("/v1/accounting", msg_type, record, version, timeout_s=ACCOUNTING_TIMEOUT_S).body

    def find_user(self, text: str) -> tuple[int, str] | None:
        """Return the uid and name for a name or number, or None if the cluster does not tell them."""
        if text in (self.login.account.user, str(self.uid)):
            return self.uid, self.login.account.user
        with contextlib.suppress(GatewayError, msgspec.DecodeError):
            body = self.gateway.request("GET", f"/v1/users?{urlencode({'user': text}, errors='replace')}")
            user: tuple[int, str] | None = msgspec.json.decode(body, type=tuple[int, str] | None)
            return user
        return None

    def _exchange(
        self,
        path: str,
        msg_type: int,
        record: Record | None,
        version: int,
        headers: dict[str, str] | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> rpc.RpcResponse:
        headers = {**(headers or {}), "Accept-Encoding": COMPRESSION}
        try:
            request = unsigned_frame(msg_type, version, encode_body(msg_type, record, version))
            return rpc.decode_response(self.gateway.request("POST", path, request, headers, timeout_s), ("", 0))
        except EncodeError as error:
            raise CommandError(f"error: {error.field.replace('_', ' ')} is out of range") from None
        except ProtocolError as error:
            raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR) from error
        except GatewayError as error:
            raise self._translate(error) from error

    def _translate(self, error: GatewayError) -> Exception:
        """Return the commands' exception for a failed request."""
        text = f"cluster {self.login.name}: {error}"
        if isinstance(error, GatewayUnreachableError):
            advice = f"; if the cluster's CA was replaced, {self._login_advice}" if error.is_untrusted else ""
            self.certificate_problem = advice and text + advice
            failure = RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR, text + advice)
        elif error.status == 429:
            failure = RpcError(errno.EAGAIN if error.was_sent else Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF)
        elif error.status == 502:
            return RpcError(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR)
        else:
            return NotConfiguredError(text) if error.status == 401 else CommandError(text)
        failure.may_have_executed = error.was_sent
        return failure


class AccountingSession:
    """A stand-in for a persistent connection to accounting, for queries only."""

    flags = 0

    def __init__(self, session: Session, version: int) -> None:
        """Send the queries in this protocol version."""
        self._session, self.version = session, version

    def ask(self, msg_type: int, record: Record | None = None) -> Any:
        """Send a query and return the body of its response. Raises UnreachableError or PersistentRpcError."""
        try:
            body = self._session.ask_accounting(msg_type, record, self.version)
        except RpcError as error:
            raise rpc.UnreachableError(error.message or str(error)) from error
        if body is None:
            raise PersistentRpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        if isinstance(body, PersistReply) and body.rc:
            raise PersistentRpcError(body.rc, body.comment)
        return body
