"""`flurm cp`: copy files to and from a job's directory."""

import contextlib
import re
import sys
from collections.abc import Iterable
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client.cp import fetched_files
from flurm.client.cp.array_download import prepare_downloads, task_destination
from flurm.client.cp.job_directories import JobDirectory, fetch_jobs
from flurm.client.cp.local_edits import EditGuard
from flurm.client.cp.transfer import Copier, Totals
from flurm.client.errors import CommandError
from flurm.client.named_jobs import find_job
from flurm.trees.calls import reuse_buffers
from flurm.util.terminal_text import inflect
from protocol.sizes import format_size

_JOB_PATH = re.compile(r"([0-9]+(?:[_+][^:/]+)?):(.*)", re.DOTALL)
_NAME_PATH = re.compile(r"([^:/]+):(.*)", re.DOTALL)


@click.command("cp")
@config_option
@click.option("--node", metavar="NAME", help="Use the job's directory on this node.")
@click.option("-f", "--force", is_flag=True, help="Replace local files that were changed both here and by the job.")
@click.option("--previous", is_flag=True, help="Fetch the files from the copy before the latest one.")
@click.option("-r", "-R", "--recursive", is_flag=True, expose_value=False, hidden=True)
@click.argument("sources", metavar="SOURCE...", nargs=-1, required=True)
@click.argument("destination")
def command(
    config_path: Path | None, node: str | None, force: bool, previous: bool, sources: tuple[str, ...], destination: str
) -> int:
    """Copy files and directories to or from a job, during or after its run.

    Either the sources or the destination have the form JOB:PATH, where PATH is relative to the job's working directory.
    The last component of a source may be a shell pattern. Each task of an array is copied into a directory of its own.
    If the job's node is off, the files come from the second copy of its directory.

    A download keeps your edits. A file of the snapshot that the job has not changed replaces no local file. If both you
    and the job have changed a file, yours stays and the exit status is 1.

    \b
    Examples:
      flurm cp 12:results .
      flurm cp '12:checkpoints/*.pt' models/
      flurm cp 13:metrics.json sweep
      flurm cp config.yaml 12:
    """
    # Beside a job's ID, any other word with a colon is a local file.
    pattern = _JOB_PATH if any(map(_JOB_PATH.fullmatch, (*sources, destination))) else _NAME_PATH
    target, origins = pattern.fullmatch(destination), [pattern.fullmatch(source) for source in sources]
    if any(bool(origin) == bool(target) for origin in origins) or not destination:
        raise click.UsageError("either all sources or the destination must be JOB:PATH, as in `flurm cp 12:results .`")
    if previous and target:
        raise click.UsageError("--previous applies only to a download")
    reuse_buffers()
    copier, is_directory = Copier(_print_notice, _show_progress), len(sources) > 1 or destination.endswith("/")
    fetched = fetched_files.FetchedFiles(fetched_files.default_path(), _print_notice)
    guard = EditGuard(fetched, is_forced=force)
    with job_commands.connect(config_path) as controller, contextlib.closing(fetched):
        for source, origin in zip(sources, origins, strict=True):
            remote = origin or target
            assert remote is not None
            records, is_array = fetch_jobs(find_job(remote[1], controller), controller)
            prepared: Iterable[JobDirectory | None] = [None] * len(records)
            if is_array and not (target or previous):
                prepared = prepare_downloads(records, remote[2], destination, controller, node)
            for job, known in zip(records, prepared, strict=True):
                try:
                    directory = known or JobDirectory(job, controller, node)
                    if target:
                        directory.upload(source, remote[2], copier, is_directory=is_directory)
                    else:
                        local = task_destination(destination, job) if is_array else destination
                        directory.download(
                            remote[2], local, copier, guard, is_directory=is_directory or is_array, is_previous=previous
                        )
                except CommandError as error:
                    copier.fail(str(error))
    if (totals := copier.totals).files or not totals.failures:
        _print_notice(_describe(totals))
    return int(bool(totals.failures))


def _describe(totals: Totals) -> str:
    unchanged = f"; {totals.unchanged:,} unchanged" if totals.unchanged else ""
    return f"copied {totals.files:,} {inflect('file', totals.files)}, {format_size(totals.size)}{unchanged}"


def _show_progress(totals: Totals) -> None:
    if sys.stderr.isatty():
        click.echo(f"flurm: {_describe(totals)}\x1b[K\r", nl=False, err=True)


def _print_notice(text: str) -> None:
    job_commands.print_notice(text + "\x1b[K" * sys.stderr.isatty())
