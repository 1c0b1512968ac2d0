"""Continuing a job. A paused one runs again under its ID, and an ended one as a new job that starts with its files."""

import re
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import NamedTuple

from flurm.client import jobs, pauses
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.job_listing import find_directory_with_number
from flurm.client.job_targets import array_task_ids
from flurm.client.rerun.resubmission import Log, Overrides, Resubmission, fetch_records
from flurm.client.sbatch.request import Script
from flurm.client.sweeps.parameters import Sweep
from flurm.client.sweeps.script import parse_sweep
from flurm.client.sync.expiry import directory_of
from flurm.slurm.provenance import CONTINUES, Link, Provenance, abbreviate_array_command
from flurm.util.terminal_text import sanitize_text
from protocol import earlier_nodes
from protocol.hostlist import expand
from protocol.job_inputs import FIRST_JOB_VARIABLE, Continuation
from protocol.job_options import SPANK_PREFIX, JobOptions, format_arguments, requested_options
from protocol.messages import JobDescription, JobInfo

MAX_EXAMINED_TASKS = 4
_ID_VARIABLE = re.compile(r"SLURM_(ARRAY_)?JOB_?ID")


class Changes(NamedTuple):
    """How the new job differs from the one that it continues."""

    overrides: Overrides
    build_script: Callable[[Sweep], Script] | None
    """Returns the script of a new command, given the parameters if the job is a sweep."""
    submit_line: str
    is_forced: bool = False


def continue_job(name: str, changes: Changes, controller: ControllerClient, log: Log) -> JobDescription | None:
    """Release a paused job and return None, or return the job to submit. Raises CommandError or RpcError."""
    if not (records := fetch_records(name, controller)):
        raise CommandError(f"job {name} does not exist, or is no longer known")
    if all(map(jobs.has_ended, records)):
        return _build_continuation(name, records, changes, controller, log)
    if changes.overrides.options or changes.overrides.variables or changes.build_script:
        raise CommandError(
            f"job {name} has not ended, so it continues as it is; to change it, first end it with `flurm cancel {name}`"
        )
    pauses.continue_paused(name, controller)
    return None


def _build_continuation(
    name: str, records: list[JobInfo], changes: Changes, controller: ControllerClient, log: Log
) -> JobDescription:
    if records[0].user_id != controller.uid:
        raise CommandError(f"job {name} belongs to another user, and only its owner can use its files")
    if not (started := [*filter(directory_of, records)]):
        raise CommandError(
            f"job {name} has no directory to continue from, because it had no snapshot (--sync) or never started; "
            f"`flurm rerun {name}` runs it again"
        )
    if "array" in dict(changes.overrides.options):
        raise CommandError("--array cannot be changed; name the tasks to continue, as in 12_[1-3]")
    earlier = Resubmission(name, records, controller, log)
    request, job_id = earlier.request, started[0].array_job_id or started[0].job_id
    if left_out := sorted(task for job in records if not directory_of(job) for task in array_task_ids(job)):
        log(f"tasks {jobs.format_id_ranges(left_out)} never started, so they are left out; `flurm rerun` runs them")
        throttle = "".join((request.array_inx or "").partition("%")[1:])
        request.array_inx = jobs.format_id_ranges(sorted(job.array_task_id for job in started)) + throttle
    recorded = requested_options(request.script, request.spank_job_env)
    first_job_id = recorded.continues.first_job_id if recorded.continues else job_id
    # The options of the script's #FLURM lines must outlive the script.
    _set_options(request, recorded.merge(JobOptions(continues=Continuation(job_id, first_job_id))))
    _name_earlier_nodes(request, started)
    if changes.build_script is not None:
        script = changes.build_script(parse_sweep(request.script or ""))
        request.script, request.argv = script.text, [*script.argv]
    if not changes.is_forced:
        _check_directory_names(request.script or "", started, controller)
    request = earlier.complete(changes.overrides)
    command = abbreviate_array_command(changes.submit_line) if request.array_inx else changes.submit_line
    request.submit_line = Provenance(
        command, Provenance.parse(request.submit_line).git, Link(CONTINUES, job_id)
    ).format()
    return request


def _set_options(request: JobDescription, options: JobOptions) -> None:
    others = (entry for entry in request.spank_job_env if entry and not entry.startswith(SPANK_PREFIX))
    request.spank_job_env = [*others, SPANK_PREFIX + format_arguments(options.given())]


def _name_earlier_nodes(request: JobDescription, records: Sequence[JobInfo]) -> None:
    tasks_by_node = defaultdict[str, list[int]](list)
    for job in records:
        for node in expand(job.nodes):
            tasks_by_node[node] += array_task_ids(job)
    ranges = {node: jobs.format_id_ranges(sorted(tasks)) for node, tasks in tasks_by_node.items()}
    others = (entry for entry in request.spank_job_env if entry and not entry.startswith(earlier_nodes.PREFIX))
    request.spank_job_env = [*others, earlier_nodes.format_entry(ranges)]


def _check_directory_names(script: str, records: Sequence[JobInfo], controller: ControllerClient) -> None:
    """Refuse a job that would look for its checkpoints under its new ID, and so silently start from the beginning."""
    if FIRST_JOB_VARIABLE in script:  # Its directories rightly have the first job's ID.
        return
    variables = {match[0]: bool(match[1]) for match in _ID_VARIABLE.finditer(script)}
    for job in records[:MAX_EXAMINED_TASKS]:
        for variable, is_of_array in variables.items():
            number = job.array_job_id if is_of_array else job.job_id
            if number and (path := find_directory_with_number(job, number, controller)):
                raise CommandError(
                    f"the script uses {variable}, and job {jobs.format_job_id(job)} made {sanitize_text(path)}, which "
                    f"a job with another ID would not find. Use ${FIRST_JOB_VARIABLE} instead, which `flurm continue` "
                    "keeps, and give the changed script or command after --. --force continues nevertheless"
                )
