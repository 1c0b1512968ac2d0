"""A TCP proxy to one server that records traffic in the format of `flurm.client.wire.recordings`.

Bytes are forwarded before they are parsed (`protocol.traffic_parser`), so the peers notice only a small delay even if
parsing fails. Each message is recorded when it is complete. Any remainder at the end of a connection is recorded as a
stream.
"""

import asyncio
import contextlib
import getpass
import json
import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO

from flurm.client.wire.recordings import COLUMNS
from protocol import versions
from protocol.traffic_parser import Direction, TrafficParser, TrafficSegment

_CHUNK = 1 << 16
_SERVICES = {6817: "slurmctld", 6818: "slurmd", 6819: "slurmdbd", 6820: "slurmrestd"}


class Recorder:
    """A recorder of Slurm messages that appends them to frames.bin and writes meta.json when closed.

    The files are private to their owner because they contain credentials and users' environments.
    """

    def __init__(self, directory: Path, command: str) -> None:
        """Start a traffic recording by creating frames.bin, which must not exist, in `directory`.

        `command` is the command line to note in the recording's metadata.
        """
        directory.mkdir(parents=True, exist_ok=True)
        self._meta = directory / "meta.json"
        self._frames = _create_private_file(directory / "frames.bin")
        self._offset = 0
        self._rows: list[list[Any]] = []
        self._metadata = {
            "name": "proxy", "argv": command, "user": getpass.getuser(), "host": socket.gethostname(),
            "exit": 0, "stdout": "", "stderr": "", "columns": COLUMNS,
        }  # fmt: skip

    def add(self, message: TrafficSegment, elapsed_s: float, conn: int, client: str, server: str, port: int) -> None:
        """Record one message. `elapsed_s` is measured from the start of the recording."""
        self._frames.write(message.data)
        version = None if message.version is None else versions.name(message.version)
        self._rows.append(
            [
                self._offset, len(message.data), round(elapsed_s, 3), conn, message.direction, client, server, port,
                _SERVICES.get(port), message.kind, message.name, message.number, version,
            ]
        )  # fmt: skip
        self._offset += len(message.data)
        self._frames.flush()

    def close(self) -> None:
        """Close frames.bin and write meta.json."""
        self._frames.close()
        with _create_private_file(self._meta) as meta:
            meta.write(json.dumps({**self._metadata, "frames": self._rows}, indent=1).encode())


def _create_private_file(path: Path) -> BinaryIO:
    """Create and open a file that only its owner can access. Raises OSError if it already exists."""
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb")


class Proxy:
    """A TCP proxy that relays Slurm traffic to `target` and calls `log` with one line per message."""

    def __init__(self, target: tuple[str, int], recorder: Recorder | None, log: Callable[[str], None]) -> None:
        """Set up a TCP proxy to the (host, port) `target`, without listening yet.

        Each Slurm message is described to `log` in one line, and saved by `recorder` if there is one.
        """
        self._target, self._recorder, self._log = target, recorder, log
        self._server: asyncio.Server | None = None
        self._connections: set[asyncio.Task[None]] = set()
        self._connection_count = self.messages = 0
        self._started_s = 0.0

    async def start(self, host: str, port: int) -> tuple[str, int]:
        """Start listening and return the bound address."""
        self._started_s = asyncio.get_running_loop().time()
        self._server = await asyncio.start_server(self._serve, host, port)
        bound: tuple[str, int] = self._server.sockets[0].getsockname()[:2]
        return bound

    async def stop(self) -> None:
        """Close all connections and finish the recording."""
        assert self._server is not None
        self._server.close()
        for task in tuple(self._connections):
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)
        if self._recorder is not None:
            self._recorder.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Relay one client connection to the target, logging and recording the messages in its traffic."""
        task = asyncio.current_task()
        assert task is not None
        self._connections.add(task)
        self._connection_count += 1
        conn_id = self._connection_count
        client = str(writer.get_extra_info("peername")[0])
        conversation = TrafficParser()

        def record_all(messages: list[TrafficSegment]) -> None:
            """Log and record messages that were parsed from this connection."""
            for message in messages:
                self._record_message(message, conn_id, client)

        try:
            await self._relay(
                conn_id, reader, writer, lambda direction, data: record_all(conversation.feed(direction, data))
            )
        except asyncio.CancelledError:
            pass
        finally:
            record_all(conversation.finish())
            self._connections.discard(task)

    async def _relay(
        self,
        conn_id: int,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        on_data: Callable[[Direction, bytes], None],
    ) -> None:
        """Connect to the target and copy bytes both ways until both sides have finished.

        `on_data` gets each chunk with its direction. A failure to connect is logged and closes the client's connection.
        """
        try:
            server_reader, server_writer = await asyncio.open_connection(*self._target)
        except OSError as error:
            self._log(f"#{conn_id} cannot reach {self._target[0]}:{self._target[1]}: {error}")
            writer.close()
            return
        try:
            await asyncio.gather(
                _pump(reader, server_writer, lambda data: on_data("c2s", data)),
                _pump(server_reader, writer, lambda data: on_data("s2c", data)),
            )
        finally:
            server_writer.close()
            writer.close()

    def _record_message(self, message: TrafficSegment, conn: int, client: str) -> None:
        """Count and log a relayed message, and save it if recording. `conn` numbers its connection."""
        elapsed_s = asyncio.get_running_loop().time() - self._started_s
        self.messages += 1
        version = "-" if message.version is None else versions.name(message.version)
        arrow = "->" if message.direction == "c2s" else "<-"
        name = message.name or "?"
        self._log(f"{elapsed_s:9.3f} #{conn} {arrow} {name} {version} {message.kind} {len(message.data)} bytes")
        if self._recorder is not None:
            self._recorder.add(message, elapsed_s, conn, client, *self._target)


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, on_data: Callable[[bytes], None]) -> None:
    """Copy data in one direction until EOF or a connection error."""
    with contextlib.suppress(ConnectionError):
        while data := await reader.read(_CHUNK):
            writer.write(data)
            on_data(data)
            await writer.drain()
    with contextlib.suppress(OSError):
        writer.write_eof()
