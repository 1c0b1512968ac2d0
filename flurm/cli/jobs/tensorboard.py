"""`flurm tensorboard`: run the user's TensorBoard on the event files of jobs."""

import contextlib
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import caller
from flurm.client.errors import CommandError, RpcError
from flurm.client.event_files import EventMirror
from flurm.client.named_jobs import find_job

UPDATE_INTERVAL_S = 5.0


@click.command("tensorboard")
@config_option
@click.option("--port", type=click.IntRange(0, 65535), metavar="N", help="TensorBoard's port (default: its own).")
@click.option(
    "--logdir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Keep the event files in this directory, instead of a temporary one.",
)
@click.argument("names", metavar="JOB...", nargs=-1, required=True)
def command(config_path: Path | None, port: int | None, logdir: Path | None, names: tuple[str, ...]) -> int:
    """Run your TensorBoard on the event files of jobs or sweeps, and keep them current until you press Ctrl-C.

    The command finds event files anywhere in each job's directory, which needs a snapshot (--sync). It fetches only
    what is new, and follows a job to another node. `tensorboard` must be on your PATH.

    \b
    Examples:
      flurm tensorboard 12 15
      flurm tensorboard --logdir runs 20
    """
    caller.prepare_long_wait()
    if (program := shutil.which("tensorboard")) is None:
        raise CommandError("there is no tensorboard on your PATH; install it, as with `uv tool install tensorboard`")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with job_commands.connect(config_path) as controller, contextlib.ExitStack() as stack:
        root = logdir or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flurm-tensorboard-")))
        mirror = EventMirror(
            [find_job(name, controller) for name in names], root, controller, job_commands.print_notice
        )
        # A job that has moved has several files in one directory, of which an older one can still grow.
        options = [f"--logdir={root}", "--reload_multifile=true", *([] if port is None else [f"--port={port}"])]
        try:
            root.mkdir(parents=True, exist_ok=True)
            tensorboard = stack.enter_context(subprocess.Popen([program, *options]))
            stack.callback(tensorboard.terminate)
            return _update_until_exit(mirror, tensorboard)
        except OSError as error:
            raise CommandError(f"{error.filename or root}: {error.strerror}") from error
        except KeyboardInterrupt:
            return 0


def _update_until_exit(mirror: EventMirror, tensorboard: subprocess.Popen[bytes]) -> int:
    """Return TensorBoard's exit status. Raises CommandError, RpcError or OSError."""
    last_problem = ""
    while True:
        try:
            mirror.update()
        except RpcError as error:
            if not error.is_transient:
                raise
            if str(error) != last_problem:
                job_commands.print_notice(f"{(last_problem := str(error))}; trying again")
        with contextlib.suppress(subprocess.TimeoutExpired):
            return tensorboard.wait(UPDATE_INTERVAL_S)
