"""The blocking HTTP client for a cluster's gateways, with failover between them.

Any controller's gateway can serve any request. A request moves on to the next after a connection error, a timeout, or
status 503 (not executed) or 504 (perhaps executed), so it must be safe to repeat. Connections are kept open.
"""

import base64
import contextlib
import http.client
import re
import ssl
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path

import msgspec

from flurm.config.records import Config, bracket_ipv6
from flurm.net import gateway_connections
from flurm.net.gateway_connections import NETWORK_ERRORS, Connection, ConnectionPool, UnconfirmedError
from flurm.net.transport import AUTHORITIES_FILE
from flurm.util.terminal_text import sanitize_text
from protocol.auth.identity import FrameSigner
from protocol.constants import MessageType
from protocol.frame import Frame, encode_frame
from protocol.gateway import CLUSTER_SCHEME, COMPRESSION, REPEATED_HEADER, SOCKET_NAME, Failure, signed_text
from protocol.versions import NEWEST

TIMEOUT_S = 30.0
MAX_RESPONSE_BYTES, MAX_FAILURE_BYTES = 1 << 30, 64 << 10

Authorization = Callable[[str, str], str]
"""Returns the `Authorization` header for a method and a path."""


class GatewayError(Exception):
    """A gateway refused a request with an HTTP status. The message gives the reason."""

    was_sent = False
    """Whether a gateway that did not answer may have executed the request."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class GatewayUnreachableError(GatewayError):
    """No gateway served a request."""

    def __init__(self, text: str, *, was_sent: bool = False, is_untrusted: bool = False) -> None:
        """Record whether any gateway may have received the request, and whether one had a foreign certificate."""
        super().__init__(503, text)
        self.was_sent, self.is_untrusted = was_sent, is_untrusted


class GatewayClient:
    """A thread-safe client for the gateways of one cluster."""

    def __init__(
        self,
        endpoints: Sequence[str],
        context: ssl.SSLContext | None,
        authorization: Authorization | None = None,
        *,
        max_response_bytes: int = MAX_RESPONSE_BYTES,
    ) -> None:
        """Prepare to reach `endpoints` with a TLS `context`, which a socket's path does not need."""
        self.endpoints = tuple(endpoints)
        self.last_endpoint = ""
        """The gateway that answered last, which is tried first."""
        self._context, self._authorization = context, authorization
        self._max_response_bytes = max_response_bytes
        self._pool = gateway_connections.shared_pool or ConnectionPool()

    @property
    def context(self) -> ssl.SSLContext | None:
        """The TLS context that trusts the gateways."""
        return self._context

    def credential_headers(self, method: str, path: str) -> dict[str, str]:
        """Return the headers that authenticate one attempt of a request."""
        return {"Authorization": self._authorization(method, path)} if self._authorization else {}

    def only(self, endpoint: str) -> GatewayClient:
        """Return a client for one gateway, without failover."""
        return GatewayClient([endpoint], self._context, self._authorization)

    def request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> bytes:
        """Send a request and return the body of the response. `timeout_s` limits each wait. Raises GatewayError."""
        connection, response, data = self._send(method, path, body, headers, timeout_s, reads=True)
        self._pool.release(connection, response)
        return data

    @contextlib.contextmanager
    def stream(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> Iterator[http.client.HTTPResponse]:
        """Like `request`, but yield the unread response, whose `read` raises OSError or HTTPException."""
        connection, response, _ = self._send(method, path, body, headers, timeout_s, reads=False)
        try:
            yield response
        finally:
            self._pool.release(connection, response)

    def note_response(self, endpoint: str, response: http.client.HTTPResponse) -> None:
        """Remember the gateway that has served a request. Subclasses may learn more from the response."""
        self.last_endpoint = endpoint

    def _send(
        self,
        method: str,
        path: str,
        body: bytes | None,
        headers: Mapping[str, str] | None,
        timeout_s: float,
        *,
        reads: bool,
    ) -> tuple[Connection, http.client.HTTPResponse, bytes]:
        """Try each gateway until one answers. With `reads`, its body must arrive too."""
        sys.audit("flurm.http", method, path, body)  # See flurm.cli.warm.effects.
        problems, was_sent, is_untrusted = [], False, False
        attempts = sorted(self.endpoints, key=lambda endpoint: endpoint != self.last_endpoint)
        while attempts:
            endpoint = attempts.pop(0)
            connection = reused = self._pool.take(endpoint, self._context, method, path, body)
            try:
                connection = connection or Connection(endpoint, self._context)
                connection.sock.settimeout(timeout_s)
                proof = self.credential_headers(method, path)
                connection.request(
                    method, path, body, {**(headers or {}), **proof, **({REPEATED_HEADER: "1"} if was_sent else {})}
                )
                connection.await_confirmation()
                response = connection.getresponse()
                if response.status >= 400:
                    raise parse_failure(response.status, response.read(MAX_FAILURE_BYTES))
                data = _read_body(response, self._max_response_bytes) if reads else b""
                if reads and response.getheader("Content-Encoding") == COMPRESSION:
                    data = _decompress(data, self._max_response_bytes)
            except GatewayError as error:
                assert connection is not None
                connection.close()
                error.was_sent = was_sent = was_sent or error.status == 504
                if error.status not in (503, 504):
                    raise
                problems.append(f"{endpoint}: {error}")
            except UnconfirmedError:  # Only a query is sent that early, so nothing is in doubt.
                assert connection is not None
                self._pool.discard(connection)
                attempts.insert(0, endpoint)
            except NETWORK_ERRORS as error:
                if connection is not None:
                    connection.close()
                    was_sent = True
                is_untrusted |= isinstance(error, ssl.SSLCertVerificationError)
                if reused and not isinstance(error, TimeoutError):  # The server may just have closed it.
                    attempts.insert(0, endpoint)
                else:
                    problems.append(f"{endpoint}: {describe_network_error(error)}")
            else:
                self.note_response(endpoint, response)
                return connection, response, data
        text = f"no gateway is available ({'; '.join(problems)})"
        raise GatewayUnreachableError(text, was_sent=was_sent, is_untrusted=is_untrusted)


def _read_body(response: http.client.HTTPResponse, max_bytes: int) -> bytes:
    if response.length is not None and response.length <= max_bytes:
        return response.read()  # Unlike a limited read, this notices a truncated body.
    data = bytearray()
    while chunk := response.read(1 << 20):
        if len(data) + len(chunk) > max_bytes:
            raise GatewayError(500, "the gateway's response is too large")
        data += chunk
    return bytes(data)


def _decompress(packed: bytes, max_bytes: int) -> bytes:
    import zlib

    stream = zlib.decompressobj()
    try:
        data = stream.decompress(packed, max_bytes + 1)
    except zlib.error as error:
        raise GatewayError(500, f"the gateway's response cannot be decompressed: {error}") from None
    if len(data) > max_bytes or not stream.eof:
        raise GatewayError(500, "the gateway's response is too large or incomplete")
    return data


def parse_failure(status: int, body: bytes) -> GatewayError:
    """Return the error that a gateway's response describes."""
    try:
        text = msgspec.json.decode(body, type=Failure).error
    except msgspec.DecodeError, UnicodeError:
        text = f"the gateway answered with HTTP status {status}"
    return GatewayError(status, sanitize_text(text, multiline=True))


def describe_network_error(error: Exception) -> str:
    """Return the reason why a gateway could not be reached."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not valid for this cluster: {error.verify_message}"
    return getattr(error, "strerror", None) or str(error).strip() or type(error).__name__


def split_certificates(text: str) -> dict[bytes, str]:
    """Return each certificate of a PEM text, keyed by its DER form."""
    certificates = {}
    for pem in re.findall(f"{ssl.PEM_HEADER}[A-Za-z0-9+/=\r\n]+{ssl.PEM_FOOTER}", text):
        with contextlib.suppress(ValueError):
            der = ssl.PEM_cert_to_DER_cert(pem)
            certificates[der] = ssl.DER_cert_to_PEM_cert(der)  # No other bytes may reach the trust store.
    return certificates


@lru_cache(maxsize=8)  # A kept connection is reused only with the context that verified it.
def trust_only(authority: str) -> ssl.SSLContext:
    """Return a TLS context that trusts only the CAs in a PEM text. Raises GatewayError if it has none."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_verify_locations(cadata=authority)
    except (ssl.SSLError, ValueError, TypeError) as error:
        raise GatewayError(500, f"the cluster's CA certificate is unusable: {error}") from error
    return context


def cluster_authorization(signer: FrameSigner, method: str, target: str) -> str:
    """Return the `Authorization` header that proves the user of `signer` for one request."""
    body = signed_text(method, target)
    auth = signer.auth_section(MessageType.REQUEST_PING, body, time.time(), version=NEWEST)
    frame = encode_frame(Frame(MessageType.REQUEST_PING, NEWEST, 0, body, auth))
    return f"{CLUSTER_SCHEME} {base64.b64encode(frame[4:]).decode()}"


def gateway_endpoints(config: Config) -> tuple[str, ...]:
    """Return each controller's gateway as "host:port", or the path of the socket if there is no `gateway_port`."""
    if not config.gateway_port:
        return (str(Path(config.state_dir, SOCKET_NAME).absolute()),)
    return tuple(f"{bracket_ipv6(entry.host)}:{config.gateway_port}" for entry in config.all_controllers)


def cluster_gateway(config: Config, signer: FrameSigner) -> GatewayClient:
    """Return a daemon's client for the gateways of its own cluster. Raises GatewayError."""
    context = None
    if config.gateway_port:
        path = Path(config.state_dir, AUTHORITIES_FILE) if config.host_role in ("node", "login") else config.raft_ca
        try:
            context = trust_only(Path(path).read_text(errors="replace"))
        except OSError as error:
            raise GatewayError(500, f"cannot read the cluster's CA certificate {path}: {error.strerror}") from error
    return GatewayClient(gateway_endpoints(config), context, partial(cluster_authorization, signer))
