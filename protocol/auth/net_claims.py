"""Node addresses as the JSON claims of an auth/slurm "net" token.

Slurm reads the `netcred` claim. The first releases of 23.11 and 24.05 know only the older `net` claim.
"""

import socket

import msgspec

from protocol.hostlist import fold
from protocol.wire import Address

_UNRESOLVED = "0.0.0.0"  # noqa: S104 Slurm rejects the whole token if one entry has no IP address.


class NodeAddress(msgspec.Struct, frozen=True):
    """One node's name, IP address and port in the `netcred` claim of an auth/slurm token."""

    name: str
    ip: str
    port: int


class NetClaim(msgspec.Struct, frozen=True):
    """The `netcred` claim of an auth/slurm token, which lists the addresses of nodes."""

    addrs: list[NodeAddress]

    @classmethod
    def from_nodes(cls, nodes: list[tuple[str, Address]]) -> NetClaim:
        """Build an auth/slurm token's `netcred` claim from pairs of node name and address."""
        return cls([NodeAddress(name, address.host or _UNRESOLVED, address.port) for name, address in nodes])

    def decode(self) -> tuple[str, list[Address]]:
        """Return the token claim's nodes as a hostlist, and their addresses in order. Raises ValueError."""
        return fold([entry.name for entry in self.addrs]), [_to_address(entry.ip, entry.port) for entry in self.addrs]


class LegacyNetClaim(msgspec.Struct, frozen=True):
    """The older `net` claim of an auth/slurm token, which lists the addresses of nodes.

    It has a hostlist and, in the same order, a map from IP address to port in network byte order.
    """

    nodes: str
    addrs: dict[str, int]

    @classmethod
    def from_claim(cls, claim: NetClaim) -> LegacyNetClaim:
        """Convert an auth/slurm `netcred` claim to the older `net` form, which holds one node per IP."""
        by_ip = {entry.ip: entry for entry in claim.addrs}
        entries = [by_ip[ip] for ip in sorted(by_ip)]  # Tokens are serialised with sorted keys.
        return cls(fold([entry.name for entry in entries]), {entry.ip: socket.htons(entry.port) for entry in entries})

    def decode(self) -> tuple[str, list[Address]]:
        """Return the token claim's hostlist, and the nodes' addresses in its order. Raises ValueError."""
        return self.nodes, [_to_address(ip, socket.ntohs(port & 0xFFFF)) for ip, port in self.addrs.items()]


def _to_address(ip: str, port: int) -> Address:
    """Convert a token claim's IP and port to an `Address`, which is empty for 0.0.0.0 (unresolved)."""
    return Address() if ip == _UNRESOLVED else Address(ip, port)
