"""The host's side of a join: presents the token to each controller in it until the leader answers."""

import contextlib
import secrets
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from flurm.controller.join import messages
from flurm.controller.join.messages import JoinRequest, JoinResponse, MessageTooLongError
from flurm.controller.join.tokens import JoinClaims
from flurm.tls.names import is_same_cluster, parse_uri

TIMEOUT_S = 60.0
"""How long to wait for a controller, since all hosts of a site may boot at the same time."""
CALL_TIMEOUT_S = 15.0
CONNECT_TIMEOUT_S = 4.0
RETRY_DELAY_S = 1.0
MAX_ADDRESSES = 32
_CERTIFICATE_DATE_ERRORS = (9, 10)
"""OpenSSL's codes for a certificate that is not valid yet and for one that has expired."""


class JoinError(Exception):
    """No controller granted the request of a joining host. The message includes each controller's error."""


class JoinCancelledError(Exception):
    """The caller cancelled a node's joining of the cluster before the MUNGE key was obtained."""


class JoinRejectedError(JoinError):
    """A permanent rejection of a node's join request, which every other controller would repeat."""


class Answer(NamedTuple):
    """A controller's response, with its "host:port" and the local Unix time at which the request was sent."""

    response: JoinResponse
    address: str
    sent_s: float


def fetch_key(
    claims: JoinClaims,
    token: str,
    node: str,
    *,
    timeout_s: float = TIMEOUT_S,
    on_wait: Callable[[str], None] | None = None,
    is_wanted: Callable[[], bool] = lambda: True,
) -> bytes:
    """Fetch the cluster's MUNGE key from a controller, retrying for up to `timeout_s`.

    `on_wait` is called once with the reason for a delay. `is_wanted` is checked before each attempt. Raises JoinError,
    or JoinCancelledError if `is_wanted` returns False.
    """
    request = JoinRequest(token.strip(), node, secrets.token_urlsafe(24))
    return call(claims, request, timeout_s=timeout_s, on_wait=on_wait, is_wanted=is_wanted).response.munge_key


def call(
    claims: JoinClaims,
    request: JoinRequest,
    *,
    timeout_s: float,
    reply_timeout_s: float = CALL_TIMEOUT_S,
    on_wait: Callable[[str], None] | None = None,
    is_wanted: Callable[[], bool] = lambda: True,
    server_name: str | None = None,
) -> Answer:
    """Send a request to the controllers in turn until one grants it. The options and errors are as in `fetch_key`."""
    deadline_s = time.monotonic() + timeout_s
    addresses = list(claims.join_addresses)
    while True:
        errors = []
        for address in addresses:
            if not is_wanted():
                raise JoinCancelledError
            try:
                answer = _exchange(address, claims, request, reply_timeout_s, server_name)
            except (OSError, MessageTooLongError, msgspec.DecodeError) as error:
                errors.append(f"{address}: {_explain(error)}")
                continue
            if not answer.response.retry:
                return answer
            errors.append(f"{address}: {answer.response.error}")
            if answer.response.leader not in ("", *addresses) and len(addresses) < MAX_ADDRESSES:
                addresses.append(answer.response.leader)
        if time.monotonic() > deadline_s:
            raise JoinError("; ".join(errors) or "the join token contains no controller address")
        if on_wait is not None:
            on_wait(
                f"cannot get the MUNGE key from any controller yet; retrying for up to {timeout_s:.0f} s: "
                f"{'; '.join(errors)}"
            )
            on_wait = None
        time.sleep(RETRY_DELAY_S)


def _explain(error: Exception) -> str:
    """Describe a failed exchange with a controller, and name its likely cause."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in _CERTIFICATE_DATE_ERRORS:
            return f"{error.verify_message}; check this host's clock, which shows {time.strftime('%F %T %Z')}"
        return f"the server's certificate is not from the cluster that issued the token ({error.verify_message})"
    if isinstance(error, OSError) and not isinstance(error, ssl.SSLError | socket.gaierror):
        return f"{error} (the controller is down, or a firewall blocks its join_port)"
    return str(error)


def _exchange(
    address: str, claims: JoinClaims, request: JoinRequest, timeout_s: float, server_name: str | None = None
) -> Answer:
    """Present a join token over TLS to the controller at "host:port", and return its answer.

    Raises OSError if another attempt may succeed, or JoinRejectedError for a permanent rejection.
    """
    connection, answer = open_exchange(address, claims, request, timeout_s, server_name)
    connection.close()
    return answer


def open_exchange(
    address: str, claims: JoinClaims, request: JoinRequest, timeout_s: float, server_name: str | None = None
) -> tuple[ssl.SSLSocket, Answer]:
    """Do the same as `_exchange`, but also return the open connection."""
    host, _, port = address.rpartition(":")
    deadline_s = time.monotonic() + timeout_s
    sock = socket.create_connection((host.strip("[]"), int(port)), timeout=CONNECT_TIMEOUT_S)
    sock.settimeout(CALL_TIMEOUT_S)
    with sock, contextlib.ExitStack() as on_failure:
        connection = on_failure.enter_context(_tls_context(claims).wrap_socket(sock, server_hostname=server_name))
        _verify_controller(connection, claims.cluster)
        sent_s = time.time()
        messages.send(connection, request)
        response = msgspec.json.decode(
            messages.receive(connection, deadline_s, messages.MAX_RESPONSE_BYTES), type=JoinResponse
        )
        if response.error and not response.retry:
            raise JoinRejectedError(f"{address}: {response.error}")
        on_failure.pop_all()
    return connection, Answer(response, address, sent_s)


def _tls_context(claims: JoinClaims) -> ssl.SSLContext:
    """Create a TLS client context that trusts only the certificate authorities in the token."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # Certificates hold member names, not DNS names. See `_verify_controller`.
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_verify_locations(cadata=b"".join(claims.authorities))
    return context


def _verify_controller(connection: ssl.SSLSocket, cluster: str) -> None:
    """Raise OSError unless the server's certificate is that of a controller of `cluster`."""
    names: Any = (connection.getpeercert() or {}).get("subjectAltName", ())
    identities = [parse_uri(value) for kind, value in names if kind == "URI"]
    if not any(
        identity is not None and identity[1] == "controller" and is_same_cluster(identity[0], cluster)
        for identity in identities
    ):
        raise OSError(f"the server's certificate does not belong to a controller of cluster {cluster}")
