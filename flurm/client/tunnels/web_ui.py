"""Passing the requests to the `guarded_port` of `flurm ui` on to the web UI of any controller that works."""

import asyncio

from flurm.client.errors import CommandError
from flurm.client.tunnels.guarded_port import answer_unavailable
from flurm.client.tunnels.websocket import open_path
from flurm.net.gateway_client import GatewayClient
from protocol.gateway import UI_PATH


async def relay(
    gateway: GatewayClient, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, head: bytes
) -> None:
    """Relay one request as the user of the gateway's login. Raises CommandError after telling the browser."""
    try:
        async with open_path(gateway, UI_PATH, "the web UI") as tunnel:
            await tunnel.relay(reader, writer, head)
    except CommandError as error:
        text = f"The web UI is unavailable: {error}.\nIt needs a majority of the controllers, and a valid login."
        writer.write(answer_unavailable(head, text))
        raise
