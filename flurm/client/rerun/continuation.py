"""Continuing a job. A paused one runs again under its ID, and an ended one as a new job that starts with its files."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import NamedTuple

from flurm.client import jobs, pauses
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.job_targets import array_task_ids
from flurm.client.rerun.continuation_checks import ContinuationChecks
from flurm.client.rerun.resubmission import Log, Overrides, Resubmission, fetch_records
from flurm.client.sbatch.request import Script
from flurm.client.sweeps.parameters import Sweep
from flurm.client.sweeps.script import parse_sweep
from flurm.client.sync.expiry import directory_of
from flurm.core.records.enums import Reason
from flurm.slurm.provenance import CONTINUES, Link, Provenance, abbreviate_array_command
from protocol import earlier_nodes
from protocol.hostlist import expand
from protocol.job_inputs import Continuation
from protocol.job_options import SPANK_PREFIX, JobOptions, format_arguments, requested_options
from protocol.messages import JobDescription, JobInfo


class Changes(NamedTuple):
    """How the new job differs from the one that it continues."""

    overrides: Overrides
    build_script: Callable[[Sweep], Script] | None
    """Returns the script of a new command, given the parameters if the job is a sweep."""
    submit_line: str
    is_forced: bool = False


def continue_job(name: str, changes: Changes, controller: ControllerClient, log: Log) -> JobDescription | None:
    """Release a paused job and return None, or return the job to submit. Raises CommandError or RpcError."""
    if (request := prepare_continuation(name, changes, controller, log)) is None:
        pauses.continue_paused(name, controller)
    return request


def prepare_continuation(name: str, changes: Changes, controller: ControllerClient, log: Log) -> JobDescription | None:
    """Check a job, and return the job to submit, or None if it is to be released. Raises CommandError or RpcError."""
    if not (records := fetch_records(name, controller)):
        raise CommandError(f"job {name} does not exist, or is no longer known")
    if all(map(jobs.has_ended, records)):
        return _build_continuation(name, records, changes, controller, log)
    if changes.overrides.options or changes.overrides.variables or changes.build_script:
        raise CommandError(
            f"job {name} has not ended, so it continues as it is; to change it, first end it with `flurm cancel {name}`"
        )
    if not any(map(_may_be_paused, records)):
        raise CommandError(f"job {name} is not paused; see `flurm why {name}`")
    return None


def _may_be_paused(job: JobInfo) -> bool:
    """Return False unless a job is held. Only the controller knows whether a pause did that."""
    is_held_by_user = jobs.is_pending(job) and jobs.reason_name(job.state_reason) == Reason.HELD_USER
    is_plain_hold = is_held_by_user and not job.state_desc
    return not (jobs.has_ended(job) or job.priority or is_plain_hold)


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
    request = earlier.complete(changes.overrides)
    ContinuationChecks(request, controller, log, is_forced=changes.is_forced).check(name, started)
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
