"""The MUNGE socket: libmunge's clients get from FLURM what they would get from munged."""

from __future__ import annotations

import socket
import time

from actors.net.credential_socket import PATIENCE_S, CredentialSocket, Peer
from protocol.auth.munge import MungeKey
from protocol.auth.munged import EncodeRequest, Munged, MungeError, Reader, decode_request, encode_answer

__all__ = ["MungeSocket"]


class MungeSocket(CredentialSocket):
    """Seals and opens with `key`, and counts its answers."""

    NAME = "MUNGE"

    def __init__(self, path: str, key: MungeKey, *, patience_s: float = PATIENCE_S) -> None:
        self._munged = Munged(key, addr=_own_address())
        super().__init__(path, patience_s=patience_s)

    def reader(self) -> Reader:
        return Reader()

    def answer(self, request: bytes, peer: Peer) -> bytes:
        asked = decode_request(request)
        answer = self._munged.answer(asked, peer, time.time())
        label = ("encode" if isinstance(asked, EncodeRequest) else "decode", MungeError(answer.error).name.lower())
        self.counters.answers[label] = self.counters.answers.get(label, 0) + 1
        return encode_answer(answer, asked.retry)


def _own_address() -> bytes:
    """The packed IPv4 address by which this host reaches others, without asking anybody; loopback where it has none."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))  # sends nothing: of a datagram socket it only chooses the route
            return socket.inet_aton(probe.getsockname()[0])
        except OSError:
            return b"\x7f\0\0\1"
