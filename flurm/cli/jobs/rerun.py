"""`flurm rerun`: submit a finished job again with its recorded code, environment, inputs and options."""

import os
import posixpath
from collections.abc import Mapping
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import batch_submit, fault_tolerance, job_monitor, job_variables
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.job_targets import array_task_ids, parse_job_target
from flurm.client.named_jobs import find_job
from flurm.client.options import ParsedOptions
from flurm.client.rerun.directories import Directories
from flurm.client.rerun.overrides import apply_overrides
from flurm.client.rerun.submission import Submission, fetch_submission_text
from flurm.client.sync import venv
from flurm.client.sync.upload import SnapshotGoneError, confirm_snapshot
from protocol import code_snapshots, venvs
from protocol.data_sets import ListData
from protocol.errno import Errno
from protocol.job_inputs import DataRef, describe_lost_version, pinned_versions
from protocol.job_options import requested_options
from protocol.job_variables import replace_spank_entry
from protocol.messages import JobDescription, JobInfo


@click.command("rerun", cls=job_commands.JobCommand, context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.option("--parsable", is_flag=True, help="Print only the new job ID.")
@click.argument("words", metavar="JOB", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, parsable: bool, words: tuple[str, ...]) -> None:
    """Submit a finished job, array or task again, as it was submitted then.

    The new job has the same code snapshot, Python environment, variables, inputs and options, but no dependencies or
    begin time. Job options override the recorded ones, and --sync replaces the code.

    This works for as long as the job's directory exists. Values that the job took from your shell are kept for seven
    days on a new cluster (job_retention), and then come from this shell. A job without a snapshot runs the files as
    they are now, and can be submitted again only within that time.

    \b
    Examples:
      flurm rerun 12
      flurm rerun --gpus 2 --time 8h 12_4
    """
    name, given = _parse_arguments(words, config_path)
    config_path = Path(path) if (path := dict(given).get("config")) else config_path
    with job_commands.connect(config_path) as controller:
        # Other controllers would ignore the request's flag and return the script, which could imitate the reply.
        fault_tolerance.require_support(controller, "`flurm rerun`")
        name = find_job(name, controller)
        records = _fetch_finished_records(name, controller)
        directories = Directories(name, records, controller)
        submission = _find_submission(records, directories, controller)
        request = submission.build_request(_select_tasks(name, records, directories, submission))
        names = job_variables.read_explicit_names(request).updated(job_commands.name_variables(given))
        given, variables = job_commands.split_variables(given)
        if expired := [each for each in submission.shell_names if each not in variables]:
            is_remote_login = controller.is_remote_login
            job_variables.supply_expired_variables(request, expired, names.required, is_remote_login=is_remote_login)
        given = fault_tolerance.interpret_extra(given, controller)
        options = apply_overrides(request, given)
        job_variables.set_explicit_variables(request, variables, names)
        # Without the entry, the supplied variables would count as explicit, because they come last.
        request.spank_job_env = replace_spank_entry(request.spank_job_env, names)
        _check_versions_without_ids(request, records, controller)
        if "sync" in options:
            _replace_code(request, options, given, controller)
        else:
            _override_venv(request, given)
            _provide_snapshot(request, directories, controller)
        job_id = job_commands.submit_job(request, controller)
    click.echo(job_id if parsable or "parsable" in options else f"Submitted job {job_id} to rerun {name}")


def _parse_arguments(words: tuple[str, ...], config_path: Path | None) -> tuple[str, ParsedOptions]:
    """Return the job and the options, which may also follow it."""
    job_commands.resolve_config_option(words, config_path)
    before, operands = job_commands.parse_job_args(words)
    if not operands:
        raise click.UsageError("Missing argument 'JOB'.")
    job_commands.resolve_config_option(operands[1:], config_path)
    after, rest = job_commands.parse_job_args(operands[1:])
    if after[-1:] == [("sync", None)] and len(rest) == 1 and Path(rest[0]).is_dir():
        after[-1] = ("sync", rest.pop())
    if rest:
        raise click.UsageError(f"`flurm rerun` takes one job and no command, but got {rest[0]!r}")
    return operands[0], [*before, *after]


def _fetch_finished_records(name: str, controller: ControllerClient) -> list[JobInfo]:
    """Return a batch job's records, or [] if there are none any more. Raises CommandError or RpcError."""
    parse_job_target(name)
    try:
        records = job_monitor.fetch_with_history(name, controller)
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            raise
        return []
    job_commands.require_ended_batch_job(name, records)
    return records


def _find_submission(records: list[JobInfo], directories: Directories, controller: ControllerClient) -> Submission:
    """Return the job's submission from the controllers, or else from its nodes."""
    # A single task may have been updated apart from its array.
    is_single = len(records) == 1 and not records[0].array_task_str
    job_id = records and (records[0].job_id if is_single else records[0].array_job_id or records[0].job_id)
    text = fetch_submission_text(job_id, controller) if job_id else None
    return Submission.parse(text) if text else directories.read_submission()


def _select_tasks(name: str, records: list[JobInfo], directories: Directories, submission: Submission) -> list[int]:
    if records:
        tasks = {task for job in records for task in array_task_ids(job)}
    else:
        tasks = {
            int(task) for item in (*directories.found, *directories.copies) if (task := item.job.partition("_")[2])
        }
    is_whole_array = name == str(records[0].array_job_id) if records else "_" not in name
    if is_whole_array and (unknown := submission.tasks - len(tasks)) > 0:
        job_commands.print_notice(f"nothing is left of {unknown} of the tasks, so they are left out")
    return sorted(tasks)


def _check_versions_without_ids(request: JobDescription, records: list[JobInfo], controller: ControllerClient) -> None:
    """Refuse a job of 0.4.0 if a data set's version is younger than the job, and so only has the name of its own."""
    chosen = {ref.name: ref.number for ref in requested_options(request.script, request.spank_job_env).data}
    pinned = (ref for ref, version_id in pinned_versions(request.spank_job_env).items() if not version_id)
    if doubtful := {ref for ref in pinned if chosen.get(ref.name) in (0, ref.number)}:
        submit_s = min((job.submit_time for job in records), default=0)
        for version in ask(controller.request, ListData()).versions:
            ref = DataRef(version.owner, version.name, version.number)
            if ref in doubtful and version.created_s > submit_s:
                raise CommandError(describe_lost_version(ref))


def _provide_snapshot(request: JobDescription, directories: Directories, controller: ControllerClient) -> None:
    if (snapshot := code_snapshots.requested_snapshot(request.spank_job_env)) is None:
        job_commands.print_notice("the job had no snapshot (--sync), so it runs the files as they are now")
        return
    try:
        confirm_snapshot(request, controller)
    except SnapshotGoneError:
        directories.restore_snapshot(snapshot[0], job_commands.print_notice)


def _override_venv(request: JobDescription, given: ParsedOptions) -> None:
    """Apply --no-venv, or --requirements with a file of the recorded snapshot."""
    name, value = venv.last_option(given)
    if name == "no_venv":
        venv.set_venv(request, "")
    elif name and not (snapshot := code_snapshots.requested_snapshot(request.spank_job_env)):
        raise CommandError(f"the job had no snapshot, so --{name} needs --sync")
    elif name and snapshot:
        path = posixpath.normpath(posixpath.join(snapshot[1], value or venvs.LOCK_NAME))
        earlier = venvs.requested_venv(request.spank_job_env) or ""
        is_same = path == earlier or (name == "venv" and posixpath.basename(earlier) == venvs.LOCK_NAME)
        if not is_same:  # Otherwise the job keeps its versions.
            venv.set_venv(request, path)


def _replace_code(
    request: JobDescription, options: Mapping[str, str | None], given: ParsedOptions, controller: ControllerClient
) -> None:
    """Give the job a new snapshot, in which it keeps its choice of a requirements file or of no environment."""
    directory, earlier = os.path.expanduser(options["sync"] or "."), venvs.requested_venv(request.spank_job_env)  # noqa: PTH111
    if earlier is not None and posixpath.basename(earlier) != venvs.LOCK_NAME:
        given = [("requirements", f"{directory}/{earlier}") if earlier else ("no_venv", None), *given]
    prefixes = code_snapshots.SPANK_PREFIX, venvs.SPANK_PREFIX, venvs.RESOLUTION_PREFIX
    request.spank_job_env = [entry for entry in request.spank_job_env if entry and not entry.startswith(prefixes)]
    notice = job_commands.print_notice
    requested = requested_options(request.script, request.spank_job_env)
    batch_submit.attach_project(request, requested, options, given, controller, notice, notice)
