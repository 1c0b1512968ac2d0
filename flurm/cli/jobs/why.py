"""`flurm why`: explain why a job is pending, and how its runs ended."""

import json
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.cli.jobs.array_summary import format_summary, is_summarized
from flurm.client import job_monitor, jobs
from flurm.client.cancelled_array_tasks import PLACEHOLDER_JOB_ID
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.hints import for_laptop
from flurm.client.job_targets import array_task_ids
from flurm.client.named_jobs import find_job
from flurm.client.parallel_queries import start_query
from flurm.client.steps.node_client import NodeClient
from flurm.client.tunnels.targets import idle_reason
from flurm.config.discovery import has_lab_defaults
from flurm.slurm import state_names
from protocol.constants import SELECT_CONS_TRES, JobState, MessageType
from protocol.container_images import IMAGE_COMMENT
from protocol.errno import Errno
from protocol.extensions import encode_request
from protocol.hostlist import expand, fold_sorted
from protocol.job_options import reported_inputs
from protocol.job_output import JobOutputRequest
from protocol.messages import ForwardData, JobDescription, JobInfo, WillRunResponse

_WAITING = (JobState.PENDING, JobState.SUSPENDED)
_MAX_NODES_ASKED = 16


@click.command("why")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with times in seconds.")
@click.argument("names", metavar="JOB...", nargs=-1, required=True)
def command(config_path: Path | None, as_json: bool, names: tuple[str, ...]) -> None:
    """Explain why one of your jobs is pending or has failed.

    For each run that has ended, the report shows the nodes, the cause and the last lines of output, followed by advice.
    For a job array, it counts the tasks by state and the failures by cause.

    \b
    Example:
      flurm why 12
    """
    has_failed, documents = False, []
    with job_commands.connect(config_path) as controller:
        for name in [find_job(name, controller) for name in names]:
            try:
                records = job_monitor.fetch_all_tasks(name, controller)
                if as_json:
                    documents.append(_to_json(name, records, controller))
                else:
                    _print_explanation(name, records, controller)
            except RpcError as error:
                if error.number not in (Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_ACCESS_DENIED):
                    raise
                is_foreign, has_failed = error.number == Errno.ESLURM_ACCESS_DENIED, True
                foreign = f"job {name} belongs to another user; `flurm queue` shows its pending reason"
                click.ClickException(foreign if is_foreign else error.message or str(error)).show()
    if as_json:
        click.echo(json.dumps(documents, indent=2, default=lambda time: int(time.timestamp())))
    if has_failed:
        click.get_current_context().exit(1)


def _print_explanation(name: str, records: list[JobInfo], controller: ControllerClient) -> None:
    """Print the job's current state, followed by the history of its runs."""
    get_history = None
    if _has_runs(records):
        from flurm.client.history.query import history_of_records  # Slow to import.

        get_history = start_query(controller, partial(history_of_records, records, controller))
    for line in _describe_state(name, records, controller):
        click.echo(line)
    if get_history and (report := str(get_history())):
        click.echo(f"\n{report}".encode(errors="replace"))


def _to_json(name: str, records: list[JobInfo], controller: ControllerClient) -> dict[str, object]:
    from dataclasses import asdict

    from flurm.client.history.query import history_of_records  # Slow to import.
    from flurm.client.history.report import JobHistory

    states = Counter[str]()
    for job in records:
        states[state_names.format_job_state(jobs.base_state(job))] += max(1, len(array_task_ids(job)))
    explanation = "\n".join(_describe_state(name, records, controller))
    history = history_of_records(records, controller) if _has_runs(records) else JobHistory()
    return {"job": name, "states": states, "explanation": explanation, **asdict(history)}


def _has_runs(records: list[JobInfo]) -> bool:
    return any(job.restart_cnt or jobs.is_finished(job) for job in records)


def _describe_state(name: str, records: list[JobInfo], controller: ControllerClient) -> Iterator[str]:
    """Yield why the job or each of its array tasks is waiting, or else its state."""
    waiting = sorted((record for record in records if jobs.base_state(record) in _WAITING), key=array_task_ids)
    if is_summarized(name, records):
        yield format_summary(name, records)
        if all(map(jobs.is_finished, records)):
            return
        first_by_reason: dict[int, JobInfo] = {}
        for job in waiting:
            first_by_reason.setdefault(job.state_reason, job)
        waiting = list(first_by_reason.values())
    for job in waiting or [min(records, key=jobs.is_finished)]:
        explanation = _explain_job(job, controller)
        yield for_laptop(explanation) if controller.is_remote_login else explanation
        if jobs.base_state(job) == JobState.RUNNING:
            for image, nodes in _find_pulls(job, controller).items():
                yield f"It is waiting for the image {image}, which is being pulled on {fold_sorted(nodes)}."
            if reported_inputs(job.system_comment).data:
                from flurm.client.data_sets.fetches import describe_fetches  # Slow to import.

                yield from describe_fetches(job, controller)


def _find_pulls(job: JobInfo, controller: ControllerClient) -> dict[str, list[str]]:
    """Ask a job's nodes which images they are pulling for it, and return the nodes by image."""
    pulls: dict[str, list[str]] = {}
    if not has_lab_defaults(controller.config) and IMAGE_COMMENT not in (job.system_comment or ""):
        return pulls  # A site's nodes may be out of this host's reach.
    nodes = NodeClient(controller, list(expand(job.nodes))[:_MAX_NODES_ASKED])
    request = encode_request(JobOutputRequest(job.job_id, "pulls", 0))
    for node, reply in nodes.request_all(MessageType.REQUEST_FORWARD_DATA, request).items():
        for image in {*reply.data.decode(errors="replace").splitlines()} if isinstance(reply, ForwardData) else ():
            pulls.setdefault(image, []).append(node)
    return pulls


def _explain_job(job: JobInfo, controller: ControllerClient) -> str:
    """Return the controller's explanation of why a job is waiting, or else its reason or state.

    Slurm's controller gives no explanation, and rejects the request for a job that is not pending.
    """
    if reason := idle_reason(job, controller):
        return f"Job {jobs.format_job_id(job)} was ended by `flurm dev --idle`: {reason}."
    request = JobDescription(job_id=job.job_id, select_jobinfo=SELECT_CONS_TRES)
    try:
        if job.job_id != PLACEHOLDER_JOB_ID:  # With this ID, the request would test a new job.
            response = controller.fetch(WillRunResponse, MessageType.REQUEST_JOB_WILL_RUN, request)
            if response.job_submit_user_msg:
                return response.job_submit_user_msg
    except RpcError as error:
        is_purged = error.number == Errno.ESLURM_INVALID_JOB_ID and jobs.is_finished(job)
        if not is_purged and error.number != Errno.ESLURM_DISABLED:
            raise
    if jobs.is_pending(job):
        from flurm.slurm.reason_phrases import describe_reason  # Slow to import.

        return f"Job {jobs.format_job_id(job)} is pending: {describe_reason(jobs.format_reason(job))}."
    if jobs.is_finished(job):
        return f"Job {jobs.format_job_id(job)} has ended as {state_names.format_job_state(jobs.base_state(job))}."
    return f"Job {jobs.format_job_id(job)} is not pending: it is {state_names.format_job_state(job.job_state)}."
