"""The description with which an ended job is submitted again, for `flurm rerun` and `flurm continue`."""

import os
import posixpath
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from flurm.client import batch_submit, fault_tolerance, job_monitor, job_variables
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.job_targets import array_task_ids, parse_job_target
from flurm.client.options import ParsedOptions
from flurm.client.rerun.directories import Directories
from flurm.client.rerun.overrides import apply_overrides
from flurm.client.rerun.submission import Submission, fetch_submission_text
from flurm.client.source_jobs import with_source_ids
from flurm.client.sync import venv
from flurm.client.sync.expiry import directory_of
from flurm.client.sync.upload import SnapshotGoneError, confirm_snapshot
from flurm.slurm.provenance import RETRIES, Provenance, with_link
from protocol import code_snapshots, venvs
from protocol.data_sets import ListData
from protocol.errno import Errno
from protocol.job_inputs import DataRef, describe_lost_version, pinned_versions
from protocol.job_options import requested_options
from protocol.job_variables import ExplicitNames, replace_spank_entry
from protocol.messages import JobDescription, JobInfo

Log = Callable[[str], None]


class Overrides(NamedTuple):
    """The job options and variables that replace the recorded ones."""

    options: ParsedOptions
    variables: Mapping[str, str]
    names: ExplicitNames


class Resubmission:
    """An ended job as it was submitted. Methods raise CommandError or RpcError."""

    def __init__(self, name: str, records: list[JobInfo], controller: ControllerClient, log: Log) -> None:
        """Get the submission of a job, an array or tasks. `records` is empty if even the history has dropped it."""
        # Other controllers would ignore the request's flag and return the script, which could imitate the reply.
        fault_tolerance.require_support(controller, "submitting a job again")
        self._records, self._controller, self._log = records, controller, log
        self._directories = Directories(name, records, controller)
        self._submission = _find_submission(records, self._directories, controller)
        self.request = self._submission.build_request(
            _select_tasks(name, records, self._directories, self._submission, log)
        )
        if (link := Provenance.parse(self.request.submit_line).link) and link.kind == RETRIES:
            self.request.submit_line = with_link(self.request.submit_line, None)

    def complete(self, overrides: Overrides) -> JobDescription:
        """Apply the overrides, make sure that the controllers have the code, and return the description."""
        request, controller = self.request, self._controller
        names = job_variables.read_explicit_names(request).updated(overrides.names)
        if expired := [each for each in self._submission.shell_names if each not in overrides.variables]:
            is_remote_login = controller.is_remote_login
            job_variables.supply_expired_variables(request, expired, names.required, is_remote_login=is_remote_login)
        given = with_source_ids(fault_tolerance.interpret_extra(overrides.options, controller), controller)
        options = apply_overrides(request, given)
        job_variables.set_explicit_variables(request, overrides.variables, names)
        # Without the entry, the supplied variables would count as explicit, because they come last.
        request.spank_job_env = replace_spank_entry(request.spank_job_env, names)
        _check_versions_without_ids(request, self._records, controller)
        if "sync" in options:
            _replace_code(request, options, given, controller, self._log)
        else:
            _override_venv(request, given)
            _provide_snapshot(request, self._directories, controller, self._log)
        return request


def fetch_records(name: str, controller: ControllerClient) -> list[JobInfo]:
    """Return a job's records, or [] if there are none any more. Raises RpcError."""
    parse_job_target(name)
    try:
        return job_monitor.fetch_with_history(name, controller)
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            raise
        return []


def describe_fresh_start(name: str, records: Sequence[JobInfo]) -> str:
    """Return the notice that a retry or rerun does not get a job's files, or "" if it has left none."""
    if not any(map(directory_of, records)):
        return ""
    return (
        f"the new job starts afresh, without the files that job {name} wrote; `flurm continue {name}` starts with them"
    )


def _find_submission(records: list[JobInfo], directories: Directories, controller: ControllerClient) -> Submission:
    """Return the job's submission from the controllers, or else from its nodes."""
    # A single task may have been updated apart from its array.
    is_single = len(records) == 1 and not records[0].array_task_str
    job_id = records and (records[0].job_id if is_single else records[0].array_job_id or records[0].job_id)
    text = fetch_submission_text(job_id, controller) if job_id else None
    return Submission.parse(text) if text else directories.read_submission()


def _select_tasks(
    name: str, records: list[JobInfo], directories: Directories, submission: Submission, log: Log
) -> list[int]:
    if records:
        tasks = {task for job in records for task in array_task_ids(job)}
    else:
        tasks = {
            int(task) for item in (*directories.found, *directories.copies) if (task := item.job.partition("_")[2])
        }
    is_whole_array = name == str(records[0].array_job_id) if records else "_" not in name
    if is_whole_array and (unknown := submission.tasks - len(tasks)) > 0:
        log(f"nothing is left of {unknown} of the tasks, so they are left out")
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


def _provide_snapshot(
    request: JobDescription, directories: Directories, controller: ControllerClient, log: Log
) -> None:
    if (snapshot := code_snapshots.requested_snapshot(request.spank_job_env)) is None:
        log("the job had no snapshot (--sync), so it runs the files as they are now")
        return
    try:
        confirm_snapshot(request, controller)
    except SnapshotGoneError:
        directories.restore_snapshot(snapshot[0], log)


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
    request: JobDescription,
    options: Mapping[str, str | None],
    given: ParsedOptions,
    controller: ControllerClient,
    log: Log,
) -> None:
    """Give the job a new snapshot, in which it keeps its choice of a requirements file or of no environment."""
    directory, earlier = os.path.expanduser(options["sync"] or "."), venvs.requested_venv(request.spank_job_env)  # noqa: PTH111
    if earlier is not None and posixpath.basename(earlier) != venvs.LOCK_NAME:
        given = [("requirements", f"{directory}/{earlier}") if earlier else ("no_venv", None), *given]
    prefixes = code_snapshots.SPANK_PREFIX, venvs.SPANK_PREFIX, venvs.RESOLUTION_PREFIX
    request.spank_job_env = [entry for entry in request.spank_job_env if entry and not entry.startswith(prefixes)]
    requested = requested_options(request.script, request.spank_job_env)
    batch_submit.attach_project(request, requested, options, given, controller, log, log)
