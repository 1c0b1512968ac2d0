"""TLS for the gateway's tunnels to nodes. Unlike anyio's own stream, it can end one direction only."""

from collections.abc import Callable, Mapping
from typing import Any

from anyio.abc import ByteStream

from flurm.util.tls_socket import Session


class TlsStream(ByteStream):
    """A client's TLS session on a stream."""

    def __init__(self, stream: ByteStream, session: Session) -> None:
        """Use a connected stream. Call `handshake` next."""
        self._stream, self._session = stream, session

    async def handshake(self) -> TlsStream:
        """Complete the handshake and return this stream. Raises OSError or one of anyio's stream errors."""
        await self._stream.send(self._session.shake_hands(b""))
        while not self._session.is_established:
            if reply := self._session.shake_hands(await self._stream.receive()):
                await self._stream.send(reply)
        return self

    async def receive(self, max_bytes: int = 65536) -> bytes:
        """Return the next decrypted data, which may exceed `max_bytes` by one record."""
        while not (data := self._session.decrypt(await self._stream.receive(max_bytes))):
            pass
        return data

    async def send(self, item: bytes) -> None:
        """Encrypt and send data."""
        await self._stream.send(self._session.encrypt(item))

    async def send_eof(self) -> None:
        """End the direction to the node."""
        await self._stream.send_eof()

    async def aclose(self) -> None:
        """Close the connection."""
        await self._stream.aclose()

    @property
    def extra_attributes(self) -> Mapping[Any, Callable[[], Any]]:
        """The attributes of the connection, such as its socket."""
        return self._stream.extra_attributes
