"""The table of a job's tasks with their parameters, states and metrics, for the command, Python and the web UI."""

import contextlib
import json
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.history.last_nodes import with_last_hosts
from flurm.client.history.later_jobs import with_latest_retries
from flurm.client.job_targets import array_task_ids
from flurm.client.rerun.stored import find_submission
from flurm.client.sweeps.curves import CurveFile, CurveReader, JobCurves, locate_curve_files
from flurm.client.sweeps.metrics import MAX_VALUES, Metrics, Value, read_metrics
from flurm.client.sweeps.parameters import Sweep
from flurm.client.sweeps.script import parse_sweep
from flurm.client.sweeps.task_result import TaskResult
from flurm.slurm import state_names
from flurm.util.terminal_text import sanitize_text
from protocol import messages as wire
from protocol.constants import MessageType, ShowFlag
from protocol.errno import Errno

MAX_CELL_CHARS = 80
_OWN_COLUMNS = ("task", "state", "note")
ReadLastValues = Callable[[Sequence[CurveFile]], Mapping[int, JobCurves]]


class ResultTable(NamedTuple):
    """The results of a job's tasks. All text in it is the user's, and `notes` concern the whole table."""

    parameter_names: list[str]
    metric_names: list[str]
    tasks: list[TaskResult]
    notes: list[str]
    curve_files: Mapping[str, CurveFile] = frozendict()
    """The `metrics.jsonl` behind each row that has started, by its `task`."""

    @property
    def columns(self) -> list[str]:
        """The names of the `cells`. A name that is taken gets a prefix."""
        parameters = [f"parameters.{name}" if name in _OWN_COLUMNS else name for name in self.parameter_names]
        taken = {*_OWN_COLUMNS, *parameters}
        metrics = [f"metrics.{name}" if name in taken else name for name in self.metric_names]
        return ["task", *parameters, "state", *metrics, "note"]

    def cells(self, row: TaskResult) -> list[Value]:
        """Return a row's value in each column."""
        parameters, metrics = map(row.parameters.get, self.parameter_names), map(row.metrics.get, self.metric_names)
        return [row.task, *parameters, row.state, *metrics, row.note]

    def sorted_by(self, column: str, *, descending: bool = False) -> ResultTable:
        """Return the table ordered by a column: numbers, then text, then rows without a value. Raises CommandError."""
        names = self.columns
        if column not in names:  # The header is printed in capitals.
            column = next((name for name in names if name.lower() == column.lower()), column)
        if column == "task":
            return self._replace(tasks=self.tasks[:: -1 if descending else 1])
        if column not in names:
            if not self.metric_names:  # No task has reported yet.
                return self
            raise CommandError(f"there is no column {column!r}; the columns are {', '.join(names)}")
        position = names.index(column)
        keyed = [(_sort_key(self.cells(row)[position]), row) for row in self.tasks]
        keyed.sort(key=lambda pair: pair[0], reverse=descending)
        return self._replace(tasks=[row for _, row in sorted(keyed, key=lambda pair: pair[0][0])])


def format_value(value: Value) -> str:
    """Format a cell for display."""
    text = "-" if value in (None, "") else f"{value:.6g}" if isinstance(value, float) else sanitize_text(str(value))
    return text if len(text) <= MAX_CELL_CHARS else f"{text[: MAX_CELL_CHARS - 3]}..."


def _sort_key(value: Value) -> tuple[int, float, str]:
    if value in (None, ""):
        return 2, 0, ""
    with contextlib.suppress(ValueError, OverflowError):
        if value is not None and not math.isnan(number := float(value)):
            return 0, number, ""
    return 1, 0, str(value)


def build_table(records: Iterable[wire.JobInfo], sweep: Sweep | None, metrics: Mapping[int, Metrics]) -> ResultTable:
    """Return the table of a job's records in task order. `sweep` is None if the job's script is gone."""
    numbered = [(task, job) for job in records for task in array_task_ids(job) or [-1]]
    rows, size = [], sweep.size if sweep else 0
    for task, job in sorted(numbered, key=lambda pair: pair[0]):
        name = f"{job.array_job_id}_{task}" if task >= 0 else jobs.format_job_id(job)
        parameters = sweep.parameters_of(task) if sweep and 0 < task <= size else {}
        state = state_names.format_job_state(jobs.base_state(job))
        rows.append(TaskResult(name, state, parameters, *metrics.get(job.job_id, Metrics({}))))
    names = list(dict.fromkeys(name for row in rows for name in row.metrics))
    notes = [f"only the first {MAX_VALUES} metrics are shown"] if len(names) > MAX_VALUES else []
    if sweep is None:
        notes.append("the job's script is no longer stored or cannot be reached, so its parameters are unknown")
    return ResultTable(sweep.names if sweep else [], names[:MAX_VALUES], rows, notes)


def fetch_results(name: str, controller: ControllerClient) -> ResultTable:
    """Return the table for an ID such as `12` or `12_[1-4]`. Raises CommandError or RpcError."""
    records = job_monitor.fetch_all_tasks(name, controller)
    if not any(job.batch_flag or job.array_job_id for job in records):
        raise CommandError(f"job {name} is not a batch job, so it has no results")
    if records[0].user_id != controller.uid and controller.uid != 0:
        raise CommandError(f"job {name} belongs to another user")
    return fetch_latest_table(records, controller)


def fetch_latest_table(
    records: Sequence[wire.JobInfo], controller: ControllerClient, read_last_values: ReadLastValues | None = None
) -> ResultTable:
    """Return the same as `fetch_table`, with each task that has been retried replaced by its latest retry."""
    return fetch_table(with_latest_retries(records, controller), controller, read_last_values)


def fetch_table(
    records: Sequence[wire.JobInfo], controller: ControllerClient, read_last_values: ReadLastValues | None = None
) -> ResultTable:
    """Return the table for some of the records of one of the caller's jobs. Raises CommandError or RpcError.

    Without `read_last_values`, this waits until the nodes have read each `metrics.jsonl` to its end.
    """
    records = with_last_hosts(records, controller)
    sweep = fetch_sweep(records, controller) if records[0].array_job_id else Sweep()
    metrics, files = read_metrics(records, controller), locate_curve_files(records)
    curves = (read_last_values or CurveReader(controller).read_last_values)([*files.values()])
    for job_id, (content, note) in curves.items():
        metrics[job_id] = metrics.get(job_id, Metrics({})).with_last_values(content.values, note)
    return build_table(records, sweep, metrics)._replace(curve_files=files)


def fetch_sweep(records: Sequence[wire.JobInfo], controller: ControllerClient) -> Sweep | None:
    """Return the parameters of an array, or None if its script is gone. Raises CommandError or RpcError."""
    for flags in (0, int(ShowFlag.SUBMISSION)):  # Only the submission is kept after the job has been purged.
        request = wire.JobIdRequest(job_id=records[0].array_job_id, show_flags=flags)
        try:
            text = controller.fetch(wire.BatchScript, MessageType.REQUEST_BATCH_SCRIPT, request).data or ""
        except RpcError as error:
            if error.number not in (Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_JOB_SCRIPT_MISSING):
                raise
        else:
            return parse_sweep(json.loads(text)["description"]["script"] if flags else text)
    submission = find_submission(records, controller)
    return submission and parse_sweep(submission.description.get("script") or "")
