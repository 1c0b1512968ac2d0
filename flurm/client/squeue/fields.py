"""squeue's job and step output fields, by `-o` letter and `-O` name, and the job sort keys of `-S`.

The job fields are derived from the job field table.
"""

from collections.abc import Callable
from typing import Any

from flurm.client.format_strings import FormatField, Truncation
from flurm.client.formatting import format_duration, format_time, user_name
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.formatters import or_empty, str_or_null
from flurm.client.job_fields.schema import Column, FormatContext, JobField
from flurm.client.job_fields.task_layout import format_cpu_freq
from flurm.slurm.state_names import format_job_state
from protocol.constants import BATCH_STEP, EXTERN_STEP, INFINITE, INTERACTIVE_STEP, NO_VAL, PENDING_STEP
from protocol.job_ids import format_het_suffix
from protocol.messages.job_info import JobInfo
from protocol.messages.steps import StepInfo
from protocol.versions import Version

__all__ = [
    "JOB_FIELDS_BY_LETTER",
    "JOB_FIELDS_BY_NAME",
    "JOB_SORT_KEYS",
    "STEP_FIELDS_BY_LETTER",
    "STEP_FIELDS_BY_NAME",
    "STEP_NAMES",
    "FormatContext",
    "format_step_info_id",
]


def _make_job_field(row: JobField, column: Column) -> FormatField:
    """Build the squeue output field that shows the job attribute `row` as `column` declares."""
    get_value, fmt = row.getter, column.fmt

    def format_value(job: JobInfo, view: FormatContext) -> str | None:
        """Format the job's attribute, or return None if it is missing and has no custom formatter."""
        raw = get_value(job)
        return None if raw is None and fmt is str_or_null else fmt(raw)

    text, reads = column.text or format_value, tuple((column.reads or row.info_field).split())
    return FormatField(column.header, text, column.truncation, min_version=column.min_version, reads=reads)


def _make_sort_key(row: JobField, column: Column) -> Callable[[JobInfo, FormatContext], Any]:
    """Return the `squeue -S` key of a job attribute: the column's own function, or else the value."""
    get_value = row.getter
    return column.sort_key if callable(column.sort_key) else lambda job, view: or_empty(get_value(job))


_COLUMNS = [(row, row.squeue, _make_job_field(row, row.squeue)) for row in JOB_FIELDS if row.squeue]
JOB_FIELDS_BY_LETTER = {column.letter: field for _, column, field in _COLUMNS if column.letter}
JOB_FIELDS_BY_NAME = {word: field for _, column, field in _COLUMNS for word in column.long_names()}
JOB_SORT_KEYS = {column.letter: _make_sort_key(row, column) for row, column, _ in _COLUMNS if column.sort_key}


STEP_NAMES = {
    BATCH_STEP: "batch",
    EXTERN_STEP: "extern",
    INTERACTIVE_STEP: "interactive",
    PENDING_STEP: "TBD",
}


def format_step_info_id(step: StepInfo) -> str:
    """Format a step's ID, such as `17.0`, `17.0+1`, `17.batch` or `17_3.batch`."""
    number = STEP_NAMES.get(step.step_id.step_id, str(step.step_id.step_id))
    job = f"{step.array_job_id}_{step.array_task_id}" if step.array_job_id else str(step.step_id.job_id)
    return f"{job}.{number}{format_het_suffix(step.step_id.step_het_comp)}"


def _step_field(header: str, text: Callable[[StepInfo], str | None], truncation: Truncation = "all") -> FormatField:
    """Define a field of `squeue -s` whose text is computed from the step alone."""
    return FormatField(header, lambda step, view: text(step), truncation)


def _attribute_field(header: str, name: str) -> FormatField:
    """Define a field that shows an optional string attribute of the step."""
    return _step_field(header, lambda step: getattr(step, name))


def _format_step_limit(step: StepInfo) -> str:
    """Format a step's time limit as a duration or `UNLIMITED`."""
    return "UNLIMITED" if step.time_limit == INFINITE else format_duration(step.time_limit * 60)


def _format_step_cpu_freq(step: StepInfo) -> str:
    """Format a step's requested CPU frequency as `MIN-MAX:GOVERNOR`."""
    low, high, governor = map(format_cpu_freq, (step.cpu_freq_min, step.cpu_freq_max, step.cpu_freq_gov))
    return f"{low}-{high}:{governor}"


STEP_FIELDS_BY_LETTER = {
    "A": _step_field("TASKS", lambda step: str(step.num_tasks)),
    "b": _attribute_field("TRES_PER_JOB", "tres_per_node"),
    "i": _step_field("STEPID", format_step_info_id),
    "j": _step_field("NAME", lambda step: step.name or ""),
    "l": _step_field("TIME_LIMIT", _format_step_limit, "heading"),
    "M": _step_field("TIME", lambda step: format_duration(step.run_time), "heading"),
    "N": _step_field("NODELIST", lambda step: step.nodes or "", "nothing"),
    "P": _step_field("PARTITION", lambda step: step.partition or ""),
    "S": _step_field("START_TIME", lambda step: format_time(step.start_time, "N/A")),
    "u": _step_field("USER", lambda step: user_name(step.user_id)),
    "U": _step_field("UID", lambda step: str(step.user_id)),
}
STEP_FIELDS_BY_NAME = {
    "arrayjobid": _step_field("ARRAY_JOB_ID", lambda step: str(step.array_job_id)),
    "arraytaskid": _step_field(
        "ARRAY_TASK_ID", lambda step: "N/A" if step.array_task_id == NO_VAL else str(step.array_task_id)
    ),
    "cluster": _attribute_field("CLUSTER", "cluster"),
    "container": _attribute_field("CONTAINER", "container"),
    "containerid": _attribute_field("CONTAINERID", "container_id")._replace(min_version=Version.V23_11),
    "cpufreq": _step_field("CPU_FREQ", _format_step_cpu_freq),
    "cpus-per-tres": _attribute_field("CPUS_PER_TRES", "cpus_per_tres"),
    "gres": STEP_FIELDS_BY_LETTER["b"],
    "jobid": _step_field("JOB_ID", lambda step: str(step.step_id.job_id)),
    "mem-per-tres": _attribute_field("MEM_PER_TRES", "mem_per_tres"),
    "network": _attribute_field("NETWORK", "network"),
    "nodes": STEP_FIELDS_BY_LETTER["N"],
    "numcpus": _step_field("NUM_CPUS", lambda step: str(step.num_cpus)),
    "numtasks": STEP_FIELDS_BY_LETTER["A"],
    "partition": STEP_FIELDS_BY_LETTER["P"],
    "resvports": _attribute_field("RESERVED_PORTS", "resv_ports"),
    "starttime": STEP_FIELDS_BY_LETTER["S"],
    "stepid": STEP_FIELDS_BY_LETTER["i"],
    "stepname": STEP_FIELDS_BY_LETTER["j"],
    "stepstate": _step_field("STATE", lambda step: format_job_state(step.state)),
    "timelimit": STEP_FIELDS_BY_LETTER["l"],
    "timeused": STEP_FIELDS_BY_LETTER["M"],
    "tres-bind": _attribute_field("TRES_BIND", "tres_bind"),
    "tres-freq": _attribute_field("TRES_FREQ", "tres_freq"),
    "tres-per-job": _attribute_field("TRES_PER_STEP", "tres_per_step"),
    "tres-per-node": STEP_FIELDS_BY_LETTER["b"],
    "tres-per-socket": _attribute_field("TRES_PER_SOCKET", "tres_per_socket"),
    "tres-per-step": _attribute_field("TRES_PER_STEP", "tres_per_step"),
    "tres-per-task": _attribute_field("TRES_PER_TASK", "tres_per_task"),
    "userid": STEP_FIELDS_BY_LETTER["U"],
    "username": STEP_FIELDS_BY_LETTER["u"],
}
