"""The node's side of a join: presents the token to each controller in it until one returns the key."""

from __future__ import annotations

import secrets
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any

import msgspec

from flurm.controller.join import messages
from flurm.controller.join.messages import JoinRequest, JoinResponse, MessageTooLongError
from flurm.controller.join.tokens import JoinClaims
from flurm.tls.names import is_same_cluster, parse_uri

TIMEOUT_S = 60.0
"""How long to wait for a controller, since all hosts of a site may boot at the same time."""
CALL_TIMEOUT_S = 15.0
RETRY_DELAY_S = 1.0


class JoinError(Exception):
    """No controller gave a joining node the MUNGE key. The message includes each controller's error."""


class JoinCancelledError(Exception):
    """The caller cancelled a node's joining of the cluster before the MUNGE key was obtained."""


class _JoinRejectedError(Exception):
    """A permanent rejection of a node's join request, which every other controller would repeat."""


def fetch_key(
    claims: JoinClaims, token: str, node: str, *, timeout_s: float = TIMEOUT_S,
    on_wait: Callable[[str], None] | None = None,
    is_wanted: Callable[[], bool] = lambda: True,
) -> bytes:  # fmt: skip
    """Fetch the cluster's MUNGE key from a controller, retrying for up to `timeout_s`.

    `on_wait` is called once with the reason for a delay. `is_wanted` is checked before each attempt. Raises JoinError,
    or JoinCancelledError if `is_wanted` returns False.
    """
    request = JoinRequest(token.strip(), node, secrets.token_urlsafe(24))
    deadline_s = time.monotonic() + timeout_s
    while True:
        errors = []
        for address in claims.join_addresses:
            if not is_wanted():
                raise JoinCancelledError
            try:
                return _request_key(address, claims, request)
            except _JoinRejectedError as refusal:
                raise JoinError(f"{address}: {refusal}") from refusal
            except (OSError, MessageTooLongError, msgspec.DecodeError) as error:
                errors.append(f"{address}: {error}")
        if time.monotonic() > deadline_s:
            raise JoinError("; ".join(errors) or "the join token contains no controller address")
        if on_wait is not None:
            on_wait(
                f"cannot get the MUNGE key from any controller yet; retrying for up to {timeout_s:.0f} s: "
                f"{'; '.join(errors)}"
            )
            on_wait = None
        time.sleep(RETRY_DELAY_S)


def _request_key(address: str, claims: JoinClaims, request: JoinRequest) -> bytes:
    """Present a join token over TLS to the controller at "host:port", and return the MUNGE key.

    Raises OSError if another attempt may succeed, or _JoinRejectedError for a permanent rejection.
    """
    host, _, port = address.rpartition(":")
    deadline_s = time.monotonic() + CALL_TIMEOUT_S
    sock = socket.create_connection((host.strip("[]"), int(port)), timeout=CALL_TIMEOUT_S)
    with sock, _tls_context(claims).wrap_socket(sock) as connection:
        _verify_controller(connection, claims.cluster)
        messages.send(connection, request)
        response = msgspec.json.decode(
            messages.receive(connection, deadline_s, messages.MAX_RESPONSE_BYTES), type=JoinResponse
        )
    if response.retry:
        raise OSError(response.error)
    if not response.munge_key:
        raise _JoinRejectedError(response.error)
    return response.munge_key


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
