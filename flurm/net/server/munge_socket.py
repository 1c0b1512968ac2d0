"""A munged-compatible socket for libmunge clients."""

import socket
import time

from flurm.net.server.credential_socket import TIMEOUT_S, CredentialSocket, PeerProcess
from protocol.auth.identity import UserNameLookup
from protocol.auth.munge import MungeKey
from protocol.auth.munged import EncodeRequest, Munged, MungeErrno, MungeReader, decode_request, encode_response
from protocol.auth.realm import LocalHost


class MungeSocket(CredentialSocket):
    """A server that encodes and decodes MUNGE credentials with `key` and counts its responses."""

    NAME = "MUNGE"

    def __init__(
        self,
        path: str,
        key: MungeKey,
        *,
        timeout_s: float = TIMEOUT_S,
        user_names: UserNameLookup | None = None,
        host: LocalHost | None = None,
    ) -> None:
        """Start serving munged's protocol with `key` at the Unix socket `path`, with `timeout_s` per client.

        With `user_names`, each new credential states its user's login name, and with `host` this host's name.
        """
        self._munged = Munged(key, addr=_local_ipv4_address(), user_names=user_names, host=host)
        super().__init__(path, timeout_s=timeout_s)

    def make_reader(self) -> MungeReader:
        """Return a new parser for the munged request of one connection."""
        return MungeReader()

    def handle_request(self, request: bytes, peer: PeerProcess) -> bytes:
        """Encode or decode a MUNGE credential for the process `peer`, count it, and return the response."""
        decoded = decode_request(request)
        response = self._munged.handle(decoded, peer, time.time())
        label = ("encode" if isinstance(decoded, EncodeRequest) else "decode", MungeErrno(response.error).name.lower())
        self.counters.responses[label] = self.counters.responses.get(label, 0) + 1
        return encode_response(response, decoded.retry)


def _local_ipv4_address() -> bytes:
    """Return this host's packed outbound IPv4 address, or loopback if it has none, without a DNS lookup."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))  # On a datagram socket this only selects a route and sends nothing.
            return socket.inet_aton(probe.getsockname()[0])
        except OSError:
            return b"\x7f\0\0\1"
