"""`flurm ls`: list the files in a job's directory."""

import json
import time
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.common import format_table
from flurm.cli.group import config_option
from flurm.client.job_listing import describe_kind, list_job_path
from flurm.client.named_jobs import find_job
from flurm.trees.listing import DIRECTORY, LINK, Entry
from flurm.util.terminal_text import sanitize_text
from protocol.sizes import format_size


@click.command("ls")
@config_option
@click.option("--node", metavar="NAME", help="Use the job's directory on this node.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with sizes in bytes and times in seconds.")
@click.argument("place", metavar="JOB[:PATH]", required=False)
def command(config_path: Path | None, node: str | None, as_json: bool, place: str | None) -> None:
    """List a job's files with their sizes and times, during or after its run.

    PATH is relative to the job's working directory, and its last component may be a shell pattern. If the job's node is
    off, the list comes from the second copy of its directory.

    \b
    Examples:
      flurm ls 12
      flurm ls '12:checkpoints/*.pt'
    """
    if place is None:
        raise click.UsageError("`flurm ls JOB` lists a job's files. To list jobs, run `flurm queue`.")
    name, _, path = place.partition(":")
    with job_commands.connect(config_path) as controller:
        job = find_job(name, controller)
        entries = list_job_path(job, path, controller, node, job_commands.print_notice)
    if as_json:
        click.echo(json.dumps([_to_json(entry) for entry in entries], indent=2))
    elif entries:
        click.echo(format_table([_format_row(entry) for entry in entries]))
    else:
        job_commands.print_notice(f"{path or 'the directory'} of job {job} is empty")


def _to_json(entry: Entry) -> dict[str, object]:
    return {
        "name": entry.path,
        "kind": describe_kind(entry),
        "size": entry.size if entry.has_content else None,
        "modified_s": entry.mtime_ns // 10**9 or None,
    }


def _format_row(entry: Entry) -> dict[str, object]:
    suffix = {DIRECTORY: "/", LINK: f" -> {entry.target}"}.get(entry.kind, f" ({entry.target})" if entry.target else "")
    return {
        "size": format_size(entry.size) if entry.has_content else None,
        "modified": time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(entry.mtime_ns // 10**9))
        if entry.mtime_ns
        else None,
        "name": sanitize_text(entry.path if entry.has_content else entry.path + suffix),
    }
