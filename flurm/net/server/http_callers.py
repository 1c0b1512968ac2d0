"""Identifies whose share of an HTTP server a request uses. This never grants a permission.

A caller is a path of ever smaller groups, and resources are divided equally at each level:

    (1001,)                               A user who has presented a credential.
    (VISITORS, 1001, "")                  A visitor on this host, by the UID that owns the connection.
    (VISITORS, "192.0.2.1", "")           A remote visitor, by address.
    (VISITORS, "192.0.2.1", "10.0.0.7")   A visitor behind a proxy, by the last address in X-Forwarded-For.

X-Forwarded-For only divides the share of the peer that sends it, so a forged one takes nothing from other peers.
"""

import asyncio
import ipaddress
import socket
from collections import defaultdict
from collections.abc import Mapping
from functools import cached_property
from typing import Any

from flurm.net.ports import local_peer_uid_by_address
from flurm.net.server.peer_credentials import peer_credentials

Caller = tuple[int | str, ...]
ACCOUNT = "account"
"""The request state key for the connection's `Account`."""
VISITORS = "visitors"
MAX_LEVELS = 3
_MAX_ADDRESS_LENGTH = 64


class Account:
    """The caller of one connection's latest request. A proxy reuses a connection for several callers."""

    def __init__(self, transport: asyncio.BaseTransport) -> None:
        """Start as a visitor from the other end of `transport`."""
        self._transport = transport
        self._forwarded_for = ""
        self.uid: int | None = None
        """Set once the request's credential has been verified."""

    def begin_request(self, headers: list[tuple[bytes, bytes]]) -> None:
        """Forget the previous request's caller."""
        forwarded = next((value for name, value in reversed(headers) if name == b"x-forwarded-for"), b"")
        self._forwarded_for = forwarded.rpartition(b",")[2].strip()[:_MAX_ADDRESS_LENGTH].decode("latin-1")
        self.uid = None

    @property
    def caller(self) -> Caller:
        """The authenticated user, or else the visitor."""
        return (VISITORS, self._peer, self._forwarded_for) if self.uid is None else (self.uid,)

    @cached_property
    def _peer(self) -> int | str:
        """The UID of a local peer, or the address of a remote one. An IPv6 host can use its whole /64 network."""
        sock, peer, local = map(self._transport.get_extra_info, ("socket", "peername", "sockname"))
        if sock is None or self._transport.is_closing():
            return ""
        if sock.family == socket.AF_UNIX:
            return peer_credentials(sock).uid
        if not peer:  # The client reset the connection before it was accepted.
            return ""
        address = ipaddress.ip_address(peer[0].removeprefix("::ffff:"))
        if address.is_loopback or peer[0] == local[0]:
            return "" if (uid := local_peer_uid_by_address(peer, local)) is None else uid
        return str(address if address.version == 4 else ipaddress.IPv6Address(int(address) >> 64 << 64))


def caller_of(scope: Mapping[str, Any]) -> Caller:
    """Return the caller of an ASGI request."""
    account: Account | None = scope.get("state", {}).get(ACCOUNT)
    return account.caller if account else (VISITORS,)


def groups_of(caller: Caller) -> list[Caller]:
    """Return the caller and the groups that contain it, smallest first."""
    return [caller[:length] for length in range(len(caller), 0, -1)]


def heaviest[T](callers: Mapping[T, Caller]) -> list[T]:
    """Return the items of the caller who holds the most, by choosing the largest group at each level."""
    items = list(callers)
    for length in range(1, MAX_LEVELS + 1):
        groups = defaultdict(list)
        for item in items:
            groups[callers[item][:length]].append(item)
        items = max(groups.values(), key=len)
    return items
