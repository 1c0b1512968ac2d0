"""Tunnels as WebSockets to a cluster's gateways."""

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator
from typing import Any
from urllib.parse import urlencode

import msgspec
from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed, InvalidStatus, WebSocketException

from flurm.client.errors import CommandError
from flurm.net import gateway_client, gateway_connections
from flurm.net.gateway_client import GatewayClient
from protocol import tunnels
from protocol.gateway import SERVER_NAME

PING_TIMEOUT_S = 120.0


class UnsupportedError(CommandError):
    """The job's node cannot provide the service, so trying again would not help."""


class Tunnel:
    """An open tunnel, and the greeting of its service."""

    def __init__(self, connection: ClientConnection, greeting: tunnels.Greeting) -> None:
        """Take a WebSocket whose first message has been read."""
        self._connection, self.greeting = connection, greeting

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, first: bytes = b"") -> bool:
        """Copy a local stream in both directions. Return False if the tunnel broke before the service had finished.

        `first` is sent before what `reader` still has.
        """
        sending = asyncio.create_task(self._send(reader, first))
        closed = asyncio.create_task(self._connection.wait_closed())
        try:
            while data := await self._connection.recv(decode=False):
                writer.write(data)
                await writer.drain()
            writer.write_eof()
            await asyncio.wait([sending, closed], return_when=asyncio.FIRST_COMPLETED)
        except ConnectionClosed:
            return sending.done() and sending.result()
        except OSError:  # The local program has hung up.
            pass
        finally:
            sending.cancel()
            closed.cancel()
        return True

    async def _send(self, reader: asyncio.StreamReader, first: bytes) -> bool:
        """Send the local stream and then its end. Return False if the tunnel has closed meanwhile."""
        try:
            if first:
                await self._connection.send(first)
            while data := await reader.read(tunnels.CHUNK_BYTES):
                await self._connection.send(data)
            await self._connection.send(b"")
        except ConnectionClosed:
            return False
        except OSError:
            await self._connection.close()
        return True


def open_tunnel(
    gateway: GatewayClient, job_id: int, service: str, key: str = ""
) -> contextlib.AbstractAsyncContextManager[Tunnel]:
    """Open a tunnel to a service in a job. Raises CommandError."""
    path = tunnels.PATH.format(job=job_id, service=service) + (f"?{urlencode({'key': key})}" if key else "")
    return open_path(gateway, path, f"job {job_id}")


@contextlib.asynccontextmanager
async def open_path(gateway: GatewayClient, path: str, description: str) -> AsyncIterator[Tunnel]:
    """Open a tunnel through the first gateway that can serve it. Raises CommandError."""
    async with await _connect_to_any(gateway, path) as connection:
        try:
            greeting = msgspec.json.decode(await connection.recv(), type=tunnels.Greeting)
        except (ConnectionClosed, msgspec.DecodeError) as error:
            raise CommandError(f"the gateway closed the tunnel to {description}") from error
        yield Tunnel(connection, greeting)


def probe(gateway: GatewayClient, job_id: int, service: str, key: str = "") -> tunnels.Greeting:
    """Open and close a tunnel, which starts its service, and return the greeting. Raises CommandError."""
    return asyncio.run(_greet(open_tunnel(gateway, job_id, service, key)))


def probe_path(gateway: GatewayClient, path: str, description: str) -> None:
    """Open and close a tunnel of `open_path`. Raises CommandError."""
    asyncio.run(_greet(open_path(gateway, path, description)))


async def _greet(opening: contextlib.AbstractAsyncContextManager[Tunnel]) -> tunnels.Greeting:
    async with opening as tunnel:
        return tunnel.greeting


def require_reachable(gateway: GatewayClient) -> None:
    """Raise CommandError if the gateway is a Unix socket that this host does not have."""
    if gateway.context is None and not any(map(os.path.exists, gateway.endpoints)):
        raise CommandError(
            "the cluster has no gateway_port, so this command works only on the controller's host, for users who can "
            f"reach {' '.join(gateway.endpoints)}; use `srun --jobid JOB --overlap --pty bash` instead"
        )


async def _connect_to_any(gateway: GatewayClient, path: str) -> ClientConnection:
    require_reachable(gateway)
    problems = []
    for endpoint in sorted(gateway.endpoints, key=lambda endpoint: endpoint != gateway.last_endpoint):
        try:
            connection = await _connect(gateway, endpoint, path)
        except InvalidStatus as error:
            failure = gateway_client.parse_failure(error.response.status_code, bytes(error.response.body))
            if failure.status not in (503, 504):
                raise (UnsupportedError if failure.status in (424, 501) else CommandError)(str(failure)) from failure
            problems.append(f"{endpoint}: {failure}")
        except (OSError, WebSocketException, UnicodeError) as error:
            problems.append(f"{endpoint}: {gateway_client.describe_network_error(error)}")
        else:
            gateway.last_endpoint = endpoint
            return connection
    raise CommandError(f"no gateway is available ({'; '.join(problems)})")


async def _connect(gateway: GatewayClient, endpoint: str, path: str) -> ClientConnection:
    sock = await asyncio.to_thread(_open_socket, endpoint)
    tls = {"ssl": gateway.context, "ssl_handshake_timeout": gateway_connections.HANDSHAKE_TIMEOUT_S}
    options: dict[str, Any] = {} if gateway.context is None else tls
    with contextlib.ExitStack() as on_failure:
        on_failure.callback(sock.close)
        connection = await connect(
            f"{'wss' if options else 'ws'}://{SERVER_NAME}{path}", sock=sock, proxy=None, compression=None,
            additional_headers=gateway.credential_headers("GET", path), open_timeout=2.5 * tunnels.START_TIMEOUT_S,
            ping_timeout=PING_TIMEOUT_S, **options,
        )  # fmt: skip
        on_failure.pop_all()
    return connection


def _open_socket(endpoint: str) -> socket.socket:
    if not endpoint.startswith("/"):
        host, _, port = endpoint.rpartition(":")
        return socket.create_connection((host.strip("[]"), int(port)), gateway_connections.CONNECT_TIMEOUT_S)
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(gateway_connections.CONNECT_TIMEOUT_S)
        sock.connect(endpoint)
        return sock.dup()
