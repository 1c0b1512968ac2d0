"""`flurm wire proxy`: relay Slurm connections and record their messages."""

import asyncio
import contextlib
import os
import shlex
import signal
import sys
from pathlib import Path

import click

from flurm.client.wire.proxy import Proxy, Recorder


class AddressType(click.ParamType):  # type: ignore[type-arg]  # Not generic in click 8.1.
    """A click type for HOST:PORT, [IPv6]:PORT or a bare PORT on 127.0.0.1."""

    name = "host:port"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, int]:
        """Parse the address into (host, port)."""
        host, _, port = str(value).rpartition(":")
        if not port.isdecimal() or int(port) > 0xFFFF:
            self.fail(f"{value!r} is not a valid address; expected HOST:PORT", param, ctx)
        return host.strip("[]") or "127.0.0.1", int(port)


@click.command(name="proxy")
@click.option(
    "--listen", type=AddressType(), required=True, help="Address to listen on for clients. Port 0 selects a free port."
)
@click.option(
    "--to", "target", type=AddressType(), required=True, help="Address of the server to forward connections to."
)
@click.option(
    "--out", type=click.Path(file_okay=False, path_type=Path), help="Directory in which to save the recording."
)
def command(listen: tuple[str, int], target: tuple[str, int], out: Path | None) -> None:
    """Relay Slurm connections to a server and print a line for each message.

    With --out, the messages are also saved for `flurm wire decode` and `flurm wire check`. A recording contains
    credentials and job environments, so keep it private. Press Ctrl-C to stop.

    \b
    Example:
      flurm wire proxy --listen 7817 --to localhost:6817 --out recording
    """
    os.umask(0o077)  # Recordings contain credentials and job environments.
    try:
        recorder = None if out is None else Recorder(out, shlex.join(sys.argv))
    except FileExistsError as error:
        raise click.ClickException(f"{out} already contains a recording; choose a different directory") from error
    except OSError as error:
        raise click.ClickException(str(error)) from error
    asyncio.run(_serve_until_signal(Proxy(target, recorder, _print_line), listen, target))
    if out is not None:
        _print_line(f"recorded in {out}; view it with: flurm wire decode {shlex.quote(str(out))}")


async def _serve_until_signal(proxy: Proxy, listen: tuple[str, int], target: tuple[str, int]) -> None:
    """Run the Slurm protocol proxy on `listen` until SIGINT or SIGTERM; `target` is only printed."""
    stop_requested = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop_requested.set)
    try:
        host, port = await proxy.start(*listen)
    except OSError as error:
        raise click.ClickException(f"cannot listen on {listen[0]}:{listen[1]}: {error}") from error
    _print_line(f"listening on {host}:{port}, relaying to {target[0]}:{target[1]}")
    await stop_requested.wait()
    await proxy.stop()
    _print_line(f"relayed {proxy.messages} messages")


def _print_line(line: str) -> None:
    """Print a line, ignoring a closed pipe so that the relay keeps running."""
    with contextlib.suppress(BrokenPipeError):
        click.echo(line)
        sys.stdout.flush()
