"""`flurm tensorboard`: run the user's TensorBoard on the event files of jobs."""

import asyncio
import contextlib
import signal
import socket
import tempfile
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.cli.jobs.forward import LOCAL_PORT
from flurm.client import caller
from flurm.client.errors import CommandError, RpcError
from flurm.client.event_files import EventMirror
from flurm.client.named_jobs import find_job
from flurm.client.tunnels import forwarding, guarded_port, tensorboard

DEFAULT_PORT, UPDATE_INTERVAL_S = 6006, 5.0


@click.command("tensorboard")
@config_option
@click.option("--port", type=LOCAL_PORT, metavar="N", help=f"The local port (default: {DEFAULT_PORT}, if it is free).")
@click.option(
    "--logdir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Keep the event files in this directory, instead of a temporary one.",
)
@click.argument("names", metavar="JOB...", nargs=-1, required=True)
def command(config_path: Path | None, port: int | None, logdir: Path | None, names: tuple[str, ...]) -> int:
    """Run your TensorBoard on the event files of jobs or sweeps, and keep them current until you press Ctrl-C.

    The command finds event files anywhere in each job's directory, which needs a snapshot (--sync). It fetches only
    what is new, and follows a job to another node. `tensorboard` must be on your PATH. Only you can open it, with
    the link that the command prints.

    \b
    Examples:
      flurm tensorboard 12 15
      flurm tensorboard --logdir runs 20
    """
    caller.prepare_long_wait()
    program = tensorboard.find_program()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with job_commands.connect(config_path) as controller, contextlib.ExitStack() as stack:
        root = logdir or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flurm-tensorboard-")))
        mirror = EventMirror(
            [find_job(name, controller) for name in names], root, controller, job_commands.print_notice
        )
        listener = stack.enter_context(
            forwarding.listen(DEFAULT_PORT if port is None else port, may_differ=port is None)
        )
        try:
            root.mkdir(0o700, parents=True, exist_ok=True)
            return asyncio.run(_serve(program, root, listener, mirror))
        except OSError as error:
            raise CommandError(f"{error.filename or root}: {error.strerror}") from error
        except KeyboardInterrupt:
            return 0


async def _serve(program: str, root: Path, listener: socket.socket, mirror: EventMirror) -> int:
    """Return TensorBoard's exit status. Raises CommandError, RpcError or OSError."""
    guard = guarded_port.RequestGuard(listener.getsockname()[1])
    async with tensorboard.start(program, root) as board:
        click.echo(guard.link("/"))
        job_commands.print_notice("serving TensorBoard; press Ctrl-C to stop")
        exited = asyncio.create_task(board.watch())
        serving = asyncio.create_task(guarded_port.serve(listener, guard, board.relay, job_commands.print_notice))
        updating = asyncio.create_task(_keep_updating(mirror))
        ended, _ = await asyncio.wait([exited, serving, updating], return_when=asyncio.FIRST_COMPLETED)
        for task in ended:
            task.result()
        return exited.result()


async def _keep_updating(mirror: EventMirror) -> None:
    last_problem = ""
    while True:
        try:
            await asyncio.to_thread(mirror.update)
        except RpcError as error:
            if not error.is_transient:
                raise
            if str(error) != last_problem:
                job_commands.print_notice(f"{(last_problem := str(error))}; trying again")
        await asyncio.sleep(UPDATE_INTERVAL_S)
