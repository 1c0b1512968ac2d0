"""Writes the text of a notification, with the causes and the output that `flurm why` shows.

The controller opens no file of a job. It asks the job's node, in the owner's name, and the node reads as the owner.
"""

from datetime import UTC, datetime

import msgspec

from flurm.bridge.jobs.copies import list_holders
from flurm.bridge.jobs.run_history import to_job_runs
from flurm.client.history.report import describe_cause
from flurm.client.output.sources import NODE_UNREACHABLE, Sources
from flurm.client.output.tail import read_run_output
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.node_queries import query_node
from flurm.controller.notifications.events import ArraySummary, Kind, Notification
from flurm.controller.notifications.transport import Message
from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.jobs.targets import format_tasks
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.notifications import Destination
from flurm.util.terminal_text import sanitize_text
from protocol.hostlist import fold
from protocol.job_copies import FindHolders
from protocol.schema import Record

MAX_NAME_CHARS, MAX_FACT_CHARS = 60, 250
READ_TIMEOUT_S = 10.0
"""The time for all reads of one notification. After that, it is sent without output."""


def compose(env: BaseEnvironment, notification: Notification, destination: Destination) -> Message:
    """Return the message for a notification. Blocks while a node reads the job's output."""
    if (job := notification.job) is None:
        message, run = (
            Message("Test message from FLURM", "info", (f"Jobs with --notify={destination.name} report here.",)),
            None,
        )
    elif notification.summary is not None:
        message, run = _describe_array(job, notification.summary)
    else:
        message, run = _describe_job(notification.kind, job, notification.time_s)
    footer = (
        f"Cluster {env.config.cluster_name}, {datetime.fromtimestamp(notification.time_s, UTC):%Y-%m-%d %H:%M} UTC."
    )
    facts = [*message.facts, footer]
    lines: tuple[str, ...] = ()
    if job is not None and run is not None and destination.sends_output:
        lines, note = _read_output(env, job, run)
        facts += ["Last lines of output:"] if lines else [note] if note else []
    return Message(message.title, message.level, tuple(_shorten(fact, MAX_FACT_CHARS) for fact in facts), lines)


def _describe_job(kind: Kind, job: Job, now_s: int) -> tuple[Message, JobRun | None]:
    """Return the message about a job, and the run whose output belongs in it."""
    subject = f"Job {job.id} ({_shorten(job.script.name, MAX_NAME_CHARS)})"
    if kind is Kind.START:
        again = f" again (run {job.restarts + 1})" if job.restarts else ""
        waited = _format_duration(max(0, job.start_s - job.resubmitted_s))
        return Message(
            f"{subject} started{again}", "info", (f"It runs on {fold(job.node_names)}, and waited for {waited}.",)
        ), None
    if kind is Kind.IDLE and job.idle_gpus is not None:
        so_far = JobRun(job.restarts, RunCause.IDLE_GPUS, job.start_s, now_s, job.node_names)
        return Message(f"{subject} is not using its GPUs", "warning", (f"{job.idle_gpus.warning(now_s)}.",)), so_far
    if kind is Kind.RETRY:
        run, retries = job.runs[-1] if job.runs else None, job.spec.fault_tolerance.retries
        plan = "is held" if job.hold else "will be retried" if run and run.cause.is_failure else "was requeued"
        budget = [f"It has used {job.retries_used} of {retries} retries."] if retries else []
        return Message(f"{subject} {plan}", "warning", (*_describe_run("It", run), *budget)), run
    run = _final_run(job)
    facts = _describe_run("It", run) or [f"It ended as {job.state.name} while it was waiting in the queue."]
    if job.state is JobState.COMPLETED:
        return Message(f"{subject} completed", "success", tuple(facts)), run
    if job.state is JobState.CANCELLED:
        return Message(f"{subject} was cancelled", "warning", (*facts, _refer_to_why(job.id))), run
    return Message(f"{subject} failed", "failure", (*facts, _refer_to_why(job.id))), run


def _describe_array(example: Job, summary: ArraySummary) -> tuple[Message, JobRun | None]:
    assert example.array is not None
    counts = ", ".join(f"{count} {state.name}" for state, count in sorted(summary.tasks_by_state.items()))
    total, completed = sum(summary.tasks_by_state.values()), summary.tasks_by_state.get(JobState.COMPLETED, 0)
    name = _shorten(example.script.name, MAX_NAME_CHARS)
    title = f"Array {example.array.job_id} ({name}) ended: {completed} of {total} tasks completed"
    facts = [f"Tasks: {counts}.", *([f"Tasks that ran more than once: {summary.retried}."] if summary.retried else [])]
    if not summary.failed_tasks:
        return Message(title, "success" if summary.has_succeeded else "warning", tuple(facts)), None
    run = _final_run(example)
    facts += [
        f"Failed tasks: {format_tasks(summary.failed_tasks)}.",
        *_describe_run(f"Task {format_squeue_id(example)}", run),
    ]
    return Message(title, "failure", (*facts, _refer_to_why(example.array.job_id))), run


def _final_run(job: Job) -> JobRun | None:
    """Return the run with which a job ended, or None if it ended while pending."""
    return next((run for run in to_job_runs(job).runs if run.number == job.restarts), None)


def _describe_run(subject: str, run: JobRun | None) -> list[str]:
    if run is None:
        return []
    cause = describe_cause(run.cause, run.exit_status, run.failed_nodes)
    if run.cause.is_interruption or run.cause is RunCause.IDLE_GPUS:
        cause = f"was {cause}"
    evidence = f": {run.idle_gpus}" if run.idle_gpus else ""
    return [f"{subject} {cause} after {_format_duration(run.end_s - run.start_s)} on {fold(run.nodes)}{evidence}."]


def _format_duration(seconds: int) -> str:
    minutes, seconds = divmod(seconds, 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes} min" if hours else f"{minutes} min {seconds} s" if minutes else f"{seconds} s"


def _refer_to_why(job_id: int) -> str:
    return f"For details, run: flurm why {job_id}"


def _shorten(text: str, limit: int) -> str:
    shown = sanitize_text(text[:limit])
    return f"{shown}..." if len(text) > limit else shown


def _read_output(env: BaseEnvironment, job: Job, run: JobRun) -> tuple[tuple[str, ...], str]:
    """Return the last lines that a run wrote, or a note that says why there are none."""
    current = env.published.cluster.jobs.get(job.id, job)
    later = next((item for item in current.runs if item.number == run.number), run)
    if later.stdout_end is not None:  # The next run has reported where this one's output ends.
        job, run = current, later
    runs = to_job_runs(job)
    if run not in runs.runs:  # It is still running.
        runs = msgspec.structs.replace(runs, runs=(*runs.runs, run), running_on=None)
    return read_run_output(_output_sources(env, job), runs, run, job.spec.user_id)


def _output_sources(env: BaseEnvironment, job: Job) -> Sources:
    """Return the nodes that are up, which are asked as the job's owner until READ_TIMEOUT_S have passed."""
    deadline_s = env.clock.monotonic() + READ_TIMEOUT_S

    def call_node(name: str, msg_type: int, request: Record) -> Record | int:
        node, remaining_s = env.published.cluster.nodes.get(name), deadline_s - env.clock.monotonic()
        if node is None or not node.is_up or remaining_s <= 0:
            return NODE_UNREACHABLE
        return query_node(env, name, msg_type, request, job, remaining_s)

    return Sources(call_node, find_holders=lambda name: list_holders(env.published.cluster, FindHolders(name)))
