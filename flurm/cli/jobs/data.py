"""`flurm data`: store data sets on the cluster for `--data`."""

import contextlib
import functools
import json
import os
import re
import resource
import shlex
import signal
import time
from pathlib import Path

import click
import msgspec

from flurm.cli import job_commands
from flurm.cli.common import format_table
from flurm.cli.group import config_option
from flurm.cli.jobs import run
from flurm.client.data_sets import transfer
from flurm.client.data_sets.listing import format_holders, sort_versions
from flurm.client.data_sets.source import inspect_source
from flurm.client.extensions import ask
from flurm.client.progress import ProgressLine
from flurm.trees.calls import reuse_buffers
from flurm.util.terminal_text import inflect
from protocol.data_sets import DataListing, RemoveData, VersionInfo
from protocol.job_inputs import NAME_PATTERN, NAME_RULE, DataRef, choose_version, parse_data_ref, parse_job_path
from protocol.sizes import format_size

MIN_OPEN_FILES = 1024
"""An upload keeps many large files open, and macOS allows only 256 by default."""


@click.group("data")
def command() -> None:
    """Store data sets on the cluster, for jobs with --data.

    A data set has numbered versions, which never change. Each is kept on two machines. Write NAME for the current
    version, NAME@2 for an earlier one, and OWNER/NAME if several users share a data set of that name.

    \b
    Example:
      flurm data put corpus ./corpus
      flurm run --data corpus python train.py
    """


@command.command("put")
@config_option
@click.option(
    "--shared/--private",
    "is_shared",
    default=None,
    help="Whether all users of the cluster may read this version (default: like the previous one, or else private).",
)
@click.option("-L", "--dereference", is_flag=True, help="Upload what the symbolic links that leave PATH lead to.")
@click.argument("name")
@click.argument("path")
def put(config_path: Path | None, is_shared: bool | None, dereference: bool, name: str, path: str) -> None:
    """Upload a directory or file as the new version of a data set.

    Only what has changed since the last upload is sent, so repeating the command resumes an interrupted one.

    If PATH is JOB:PATH of a job, a short job makes the data set inside the cluster.

    \b
    Examples:
      flurm data put --shared imagenet /mnt/usb/imagenet
      flurm data put --shared best 12:out/checkpoint-900
    """
    if not re.fullmatch(NAME_PATTERN, name):
        raise click.UsageError(f"invalid name {name[:80]!r}: {NAME_RULE}")
    if re.match("[^:/]+:", path) and not os.path.lexists(path):
        if dereference:
            raise click.UsageError("--dereference does not apply to a job's files")
        _put_from_job(config_path, is_shared, name, path)
        return
    reuse_buffers()
    signal.signal(signal.SIGIO, signal.SIG_IGN)  # See `walking.is_open_for_writing`.
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < MIN_OPEN_FILES:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(MIN_OPEN_FILES, hard) if hard >= 0 else MIN_OPEN_FILES, hard))
    with job_commands.connect(config_path) as controller:
        source = inspect_source(path, dereferences=dereference)
        with contextlib.closing(ProgressLine(f"uploading {name}", job_commands.print_notice)) as line:
            sent_id = transfer.upload(controller, name, source, is_shared, lambda done: line.show(done, source.size))
        current = _choose(transfer.list_data(controller), DataRef("", name))
        announce = functools.cache(lambda node: job_commands.print_notice(f"copying it to {node}"))
        transfer.await_second_copy(controller, current.id, announce)
        known = transfer.list_data(controller)
    version = _choose(known, DataRef(current.owner, name, current.number))
    facts = f"{_count_files(version)}, {format_size(version.size)}, {'shared' if version.is_shared else 'private'}"
    outcome = "Stored" if version.id == sent_id else "Nothing has changed since"
    click.echo(f"{outcome} {name}@{version.number} ({facts}) on {format_holders(version)}")
    if len(version.holders) == 1 and known.machines > 1:
        job_commands.print_notice("there is only one copy until another node has room for it")


def _put_from_job(config_path: Path | None, is_shared: bool | None, name: str, text: str) -> None:
    """Run `flurm data put` in a job that gets the files with --from."""
    try:
        source = parse_job_path("1:" + text.partition(":")[2])
    except ValueError as error:
        raise click.UsageError(f"{text[:80]!r} is no file here, nor one of a job: {error}") from None
    if source.target:
        raise click.UsageError("a data set takes JOB:PATH, without a target")
    sharing = [] if is_shared is None else ["--shared" if is_shared else "--private"]
    local = f"./{source.path}"
    # The copy in the job's directory has served its purpose, whether or not the upload succeeds.
    cleanup = shlex.join(["trap", shlex.join(["rm", "-rf", local]), "EXIT"])
    line = f"{cleanup}; {shlex.join(['flurm', 'data', 'put', *sharing, name, local])}"
    words = ("--no-sync", "--no-requeue", "--job-name=data-put", f"--from={text}", "--now", line)
    if status := click.get_current_context().invoke(run.command, config_path=config_path, words=words):
        click.get_current_context().exit(status)


@command.command("list")
@config_option
@click.option("--all", "of_all_users", is_flag=True, help="List the data sets of all users (administrators only).")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_(config_path: Path | None, of_all_users: bool, as_json: bool) -> None:
    """List your data sets and the shared ones, with the nodes that keep them.

    \b
    Example:
      flurm data list
    """
    with job_commands.connect(config_path) as controller:
        known = transfer.list_data(controller, of_all_users=of_all_users)
    versions = sort_versions(known)
    if as_json:
        rows = [msgspec.structs.asdict(each) | {"holders": [item.node for item in each.holders]} for each in versions]
        click.echo(json.dumps(rows, indent=2))
    elif versions:
        click.echo(format_table([_format_row(version) for version in versions]))
    else:
        job_commands.print_notice("there are no data sets; `flurm data put NAME PATH` stores one")


@command.command("get")
@config_option
@click.argument("name")
@click.argument("directory", required=False)
def get(config_path: Path | None, name: str, directory: str | None) -> None:
    """Download a data set into a new directory, by default one of its name.

    Repeating the command resumes an interrupted download.

    \b
    Example:
      flurm data get corpus@2 old-corpus
    """
    ref = _parse(name)
    reuse_buffers()
    with job_commands.connect(config_path) as controller:
        version, destination = _choose(transfer.list_data(controller), ref), Path(directory or ref.name)
        with contextlib.closing(ProgressLine(f"downloading {ref.name}", job_commands.print_notice)) as line:
            transfer.download(controller, version, destination, lambda done: line.show(done, version.size))
    facts = f"{_count_files(version)}, {format_size(version.size)}"
    click.echo(f"Downloaded {version.name}@{version.number} ({facts}) to {destination}")


@command.command("rm")
@config_option
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
def remove(config_path: Path | None, names: tuple[str, ...]) -> None:
    """Delete all versions of a data set, or one.

    Jobs that have been submitted can still use it. Its space is freed when the last of them ends.

    \b
    Example:
      flurm data rm corpus@1
    """
    refs = [_parse(name) for name in names]
    with job_commands.connect(config_path) as controller:
        for ref in refs:
            ask(controller.request, RemoveData(ref.owner, ref.name, ref.number))
            click.echo(f"Removed {ref}")


def _parse(text: str) -> DataRef:
    try:
        return parse_data_ref(text)
    except ValueError as error:
        raise click.UsageError(f"invalid name {text[:80]!r}: {error}") from None


def _choose(known: DataListing, ref: DataRef) -> VersionInfo:
    try:
        return choose_version(known.versions, ref, known.user)
    except ValueError as error:
        raise click.ClickException(str(error)) from None


def _count_files(version: VersionInfo) -> str:
    return f"{version.files:,} {inflect('file', version.files)}"


def _format_row(version: VersionInfo) -> dict[str, object]:
    return {
        "name": version.name,
        "version": version.number or "incomplete",
        "owner": version.owner,
        "access": "shared" if version.is_shared else "private",
        "size": format_size(version.size),
        "files": f"{version.files:,}",
        "created": time.strftime("%Y-%m-%d %H:%M", time.localtime(version.created_s)),
        "nodes": format_holders(version),
    }
