"""`flurm clean`: list a user's job directories on all nodes, and delete those of finished jobs."""

import json
import re
import shlex
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.common import format_table
from flurm.cli.group import config_option
from flurm.client import caller, users
from flurm.client.connection import ControllerClient
from flurm.client.directory_cleanup import Found, Nodes, is_directory_name, select_named, sort_by_job
from flurm.client.errors import CommandError
from flurm.client.named_jobs import find_job_to_delete
from flurm.client.nodes import fetch_node, load_nodes
from flurm.client.source_jobs import find_dependents
from flurm.util.terminal_text import sanitize_text
from protocol import hostlist
from protocol.directory_cleanup import UvCache
from protocol.job_options import parse_duration_s
from protocol.sizes import format_size

MIN_SHOWN_CACHE_BYTES = 1 << 20
"""An empty cache of uv still has a few files."""


def _parse_age_s(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    if text is not None and re.fullmatch("[0-9]+[mM]", text):
        raise click.BadParameter(f"{text} could mean minutes or months; write {text[:-1]}min, or days as in 30d")
    if text is not None and parse_duration_s(text) is None:
        raise click.BadParameter(f"expected a time with a unit, such as 30d or 12h, not {text!r}")
    return None if text is None else parse_duration_s(text)


@click.command("clean")
@config_option
@click.option(
    "--older-than", "age_s", metavar="AGE", callback=_parse_age_s,
    help="Delete only the directories of jobs that ended this long ago, e.g. 30d or 12h.",
)  # fmt: skip
@click.option("-n", "--dry-run", is_flag=True, help="List what would be deleted, and delete nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask before deleting, as the command does on a terminal.")
@click.option("--node", metavar="NAME", help="Look only on this node.")
@click.option("--user", help="User whose directories to list or delete (default: you). Only root may name another.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with sizes in bytes and times in seconds.")
@click.argument("jobs", metavar="[JOB]...", nargs=-1)
def command(
    config_path: Path | None,
    age_s: int | None,
    dry_run: bool,
    yes: bool,
    node: str | None,
    user: str | None,
    as_json: bool,
    jobs: tuple[str, ...],
) -> int:
    """List the directories of your jobs on all nodes, or delete those of finished jobs.

    Each job with a snapshot (--sync) has a directory, which holds its results and output. Another node has a copy of it
    and of every job's output, which is deleted too. Without JOB or --older-than, the command only lists them. It never
    deletes the files of a job that is running or waiting to run again. A Python environment is deleted with the last
    directory of a job that used it. For uv's downloads, the command shows their size on each node and how to delete
    them. The exit status is 1 if a node is off or a selected directory stays.

    \b
    Examples:
      flurm clean
      flurm clean 12 '13_[1-4]'
      flurm clean --older-than 30d --dry-run
    """
    failures: list[str] = []
    is_selecting = bool(jobs) or age_s is not None
    is_deleting = is_selecting and not dry_run
    if is_asking := is_deleting and not yes and _is_on_terminal():
        caller.require_own_process()
    with job_commands.connect(config_path) as controller:
        jobs = tuple(job if is_directory_name(job) else find_job_to_delete(job, controller) for job in jobs)
        records = load_nodes(controller) if node is None else [fetch_node(controller, node)]
        uid = _find_uid(user, controller)
        nodes = Nodes(controller, [item.name or "" for item in records], uid, failures.append, measures_uv_cache=True)
        own = nodes.find(jobs)
        holders = Nodes(controller, sorted(nodes.answering), uid, failures.append, for_copies=True)
        chosen = sort_by_job([*own, *holders.find(jobs)])
        if is_selecting and (chosen := _select(chosen, jobs, age_s, failures.append)):
            chosen = _without_inputs(chosen, find_dependents(controller, uid), failures.append)
        if is_asking:
            _confirm(chosen)
            chosen = _without_inputs(chosen, find_dependents(controller, uid), failures.append)  # As they are now.
        shown = [item for item in (_delete(chosen, nodes, holders) if is_deleting else chosen) if item.exists]
    if as_json:
        click.echo(json.dumps([_to_json(item) for item in shown], indent=2))
    elif not is_asking:
        _print_table(shown)
    for text in failures:
        job_commands.print_notice(text)
    _print_uv_caches(nodes.uv_caches)
    verb = "deleted" if is_deleting else "would delete" if is_selecting else "found"
    advice = "; `flurm clean JOB` or --older-than deletes some" if shown and not is_selecting else ""
    job_commands.print_notice(f"{verb} {_describe_amounts(shown)}{advice}")
    return int(bool(failures))


def _print_uv_caches(caches: dict[str, UvCache]) -> None:
    alike = defaultdict[UvCache, list[str]](list)  # Nodes that share a home directory give the same answer.
    for node, cache in sorted(caches.items()):
        if cache.size is None or cache.size >= MIN_SHOWN_CACHE_BYTES:
            alike[cache].append(node)
    for cache, names in alike.items():
        amount = "could not be measured" if cache.size is None else f"has {format_size(cache.size)}"
        where = [f"--cache-dir={cache.path}"] if cache.path else []
        line = shlex.join(["flurm", "run", "--no-sync", "-w", names[0], "uv", "cache", "clean", *where])
        text = f"uv's cache on {hostlist.fold_sorted(names)} {amount}; `{line}` empties it on {names[0]}"
        job_commands.print_notice(sanitize_text(text))


def _is_on_terminal() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def _confirm(chosen: list[Found]) -> None:
    if existing := [item for item in chosen if item.exists]:
        _print_table(existing, err=True)
        click.confirm(f"Delete {_describe_amounts(existing)}?", abort=True, err=True)


def _delete(chosen: list[Found], nodes: Nodes, holders: Nodes) -> list[Found]:
    deleted = nodes.delete([item for item in chosen if not item.directory.is_copy])
    return sort_by_job([*deleted, *holders.delete([item for item in chosen if item.directory.is_copy])])


def _print_table(found: list[Found], *, err: bool = False) -> None:
    # Each batch job has a copy of its output, and a row for each would hide the directories.
    if rows := [_format_row(item) for item in found if not item.directory.name.endswith("-output")]:
        click.echo(format_table(rows), err=err)


def _describe_amounts(found: list[Found]) -> str:
    text = _describe_amount([item for item in found if not item.directory.is_copy], "directory", "directories")
    copies = [item for item in found if item.directory.is_copy]
    return f"{text}, and {_describe_amount(copies, 'copy', 'copies')}" if copies else text


def _describe_amount(found: list[Found], singular: str, plural: str) -> str:
    size = format_size(sum(item.directory.size for item in found))
    return f"{len(found):,} {singular if len(found) == 1 else plural}, {size}"


def _find_uid(user: str | None, controller: ControllerClient) -> int:
    if (uid := controller.uid if user is None else users.uid_of(user)) is None:
        raise CommandError(f"user {user!r} does not exist")
    if controller.uid not in (0, uid):
        raise CommandError("only root may list or delete another user's job directories")
    return uid


def _select(found: list[Found], jobs: Sequence[str], age_s: int | None, fail: Callable[[str], None]) -> list[Found]:
    """Return the directories to delete. Raises CommandError or RpcError, before anything is deleted."""
    if jobs:
        by_job = {job: select_named(found, job) for job in jobs}
        for job in (job for job, named in by_job.items() if not named):
            fail(f"found no directory of yours for job {job}")
        names = {item.directory.name for named in by_job.values() for item in named}
        found = [item for item in found if item.directory.name in names]
        for job in dict.fromkeys(item.job for item in found if item.directory.ended_s is None):
            fail(f"job {job} has not finished, so its directory stays; `flurm cancel {job}` ends it")
    # A job's directories stay or go together, although its nodes may have learned of its end at different times.
    latest_s = time.time() - age_s if age_s else float("inf")
    kept = {item.directory.name for item in found if (end_s := item.directory.ended_s) is None or end_s > latest_s}
    return [item for item in found if item.directory.name not in kept]


def _without_inputs(found: list[Found], dependents: dict[str, str], fail: Callable[[str], None]) -> list[Found]:
    """Leave out the directories from which unfinished jobs get their inputs, in every run on a new node."""
    by_job = {item.job: dependents.get(item.job) or dependents.get(item.job.partition("_")[0]) for item in found}
    for job, dependent in by_job.items():
        if dependent:
            fail(f"job {dependent} needs files of job {job} and has not finished, so its directory stays")
    return [item for item in found if not by_job[item.job]]


def _format_row(item: Found) -> dict[str, object]:
    directory, end_s = item.directory, item.directory.ended_s
    at_least = "at least " if directory.is_partial else ""
    copy_mark = " (copy)" if directory.is_copy else ""
    return {
        "job": item.job,
        "size": at_least + format_size(directory.size),
        "ended": "not yet" if end_s is None else time.strftime("%Y-%m-%d", time.localtime(end_s)),
        "nodes": hostlist.fold_sorted(item.nodes) + copy_mark,
        "directory": directory.name,
    }


def _to_json(item: Found) -> dict[str, object]:
    directory = item.directory
    return {
        "job": item.job,
        "size": directory.size,
        "is_size_partial": directory.is_partial,
        "end_s": None if directory.ended_s is None else int(directory.ended_s),
        "nodes": item.nodes,
        "is_copy": directory.is_copy,
        "directory": directory.name,
    }
