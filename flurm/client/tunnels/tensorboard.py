"""The user's TensorBoard behind a `guarded_port`.

TensorBoard has no login, and can only listen on a port that every user of the computer reaches. So it answers only
below a secret path, which the relay adds to each request. The secret is in no command line and in no shared file.
"""

import asyncio
import contextlib
import os
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from flurm.client.errors import CommandError
from flurm.client.tunnels.guarded_port import answer_unavailable

CHUNK_BYTES = 1 << 16


class TensorBoard:
    """A TensorBoard process."""

    def __init__(self, process: asyncio.subprocess.Process, prefix: str) -> None:
        """Take a process whose stderr is a pipe, and which serves below the path `prefix`."""
        self._process, self._prefix = process, prefix.encode()
        self._port: int | None = None

    async def watch(self) -> int:
        """Pass on what the process reports, except for its secret address, and return its exit status."""
        assert self._process.stderr is not None
        async for line in self._process.stderr:
            if address := re.search(rb"http://127\.0\.0\.1:([0-9]+)" + self._prefix, line):
                self._port = int(address[1])
            else:
                print(line.replace(self._prefix, b"").decode(errors="replace"), end="", file=sys.stderr, flush=True)
        return await self._process.wait()

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, head: bytes) -> None:
        """Relay one request. Raises OSError."""
        if self._port is None:
            writer.write(answer_unavailable(head, "TensorBoard is starting."))
            return
        method, _, rest = head.partition(b" ")
        response, request = await asyncio.open_connection("127.0.0.1", self._port)
        with contextlib.closing(request):
            request.write(method + b" " + self._prefix + rest)
            body = asyncio.create_task(_copy(reader, request))
            try:
                await _copy(response, writer)
            finally:
                body.cancel()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(ConnectionError):  # A browser drops the requests that it no longer needs.
        while data := await reader.read(CHUNK_BYTES):
            writer.write(data)
            await writer.drain()


def find_program() -> str:
    """Return the path of the user's TensorBoard. Raises CommandError."""
    if (program := shutil.which("tensorboard")) is None:
        raise CommandError("there is no tensorboard on your PATH; install it, as with `uv tool install tensorboard`")
    return program


@contextlib.asynccontextmanager
async def start(program: str, logdir: Path) -> AsyncIterator[TensorBoard]:
    """Run TensorBoard during a block. Raises OSError."""
    prefix = f"/{secrets.token_hex(24)}"
    with tempfile.TemporaryDirectory(prefix="flurm-tensorboard-") as private:
        (flags := Path(private, "flags")).write_text(f"--path_prefix={prefix}\n")
        process = await asyncio.create_subprocess_exec(
            program,
            f"--logdir={logdir}",
            f"--flagfile={flags}",
            "--host=127.0.0.1",
            "--port=0",
            "--load_fast=false",  # That would start a second server, which has no secret.
            "--reload_multifile=true",  # A job that has moved has several files, of which an older one can still grow.
            env=os.environ | {"TMPDIR": private},  # TensorBoard records its address there.
            stderr=subprocess.PIPE,
            limit=16 * CHUNK_BYTES,
        )
        try:
            yield TensorBoard(process, prefix)
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.terminate()
            await process.wait()
