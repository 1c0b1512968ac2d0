"""A local port whose connections each get their own tunnel, so that it outlasts a failover or a closed laptop."""

import asyncio
import contextlib
import os
import socket
import sys
from collections.abc import Callable
from pathlib import Path

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.tunnels.websocket import open_tunnel
from flurm.net.ports import local_peer_uid_by_address
from protocol import tunnels
from protocol.messages.job_info import JobInfo

POLL_INTERVAL_S = 5.0
KERNEL_RELEASE = Path("/proc/sys/kernel/osrelease")


def listen(port: int, *, may_differ: bool) -> socket.socket:
    """Listen on the loopback. With `may_differ`, a free port replaces one that is unavailable. Raises CommandError."""
    try:
        return socket.create_server(("127.0.0.1", port))
    except OSError as error:
        if may_differ:
            return listen(0, may_differ=False)
        reason = os.strerror(error.errno or 0)
        raise CommandError(f"cannot listen on local port {port}: {reason}; choose another with --port") from error


async def forward(
    listener: socket.socket, controller: ControllerClient, job_id: int, service: str, log: Callable[[str], None]
) -> JobInfo:
    """Forward connections until the job has ended, and return its record. Raises CommandError or RpcError."""
    gateway, last_problem = await asyncio.to_thread(controller.gateway), ""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal last_problem
        with contextlib.closing(writer), contextlib.suppress(asyncio.CancelledError):
            try:
                require_own_user(writer)
                async with open_tunnel(gateway, job_id, service) as tunnel:
                    last_problem = ""
                    await tunnel.relay(reader, writer)
            except CommandError as error:
                if str(error) != last_problem:
                    log(last_problem := str(error))

    with contextlib.closing(await asyncio.start_server(serve, sock=listener, limit=tunnels.CHUNK_BYTES)):
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            try:
                records = await asyncio.to_thread(job_monitor.fetch_with_history, str(job_id), controller)
            except RpcError as error:
                if not error.is_transient:
                    raise
            else:
                if jobs.is_finished(job := min(records, key=lambda record: record.job_id != job_id)):
                    return job


def require_own_user(writer: asyncio.StreamWriter) -> None:
    """Refuse the other users of this host. Only Linux tells who owns a TCP connection."""
    if sys.platform == "linux":
        peer, local = writer.get_extra_info("peername"), writer.get_extra_info("sockname")
        if not peer or not is_own_connection(local_peer_uid_by_address(peer, local)):
            raise CommandError("refused a connection to the forwarded port, because it is not from your user")


def is_own_connection(uid: int | None) -> bool:
    """Return whether a connection to the loopback is the user's, given the owner of its other end if Linux has one."""
    # Under WSL, Windows connects through a relay that runs as root, or with mirrored networking from outside Linux.
    return uid == os.getuid() or (uid in (0, None) and _is_wsl())


def _is_wsl() -> bool:
    with contextlib.suppress(OSError):
        return "microsoft" in KERNEL_RELEASE.read_text().lower()
    return False
