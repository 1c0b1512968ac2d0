"""Everything that squeue can show about a job or a step: `-o` letters and `-O` words, and what `-S` sorts by.

What there is about jobs stands in the table of job fields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from flurm.bridge.states import job_state
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.layout import speed_text
from flurm.client.job_fields.row import Column, JobField, View
from flurm.client.job_fields.writing import or_empty, plain
from flurm.client.layout import Cut, Field
from flurm.client.texts import moment, span, user_name
from protocol.constants import BATCH_STEP, EXTERN_STEP, INFINITE, INTERACTIVE_STEP, NO_VAL, PENDING_STEP
from protocol.job_ids import part_text
from protocol.messages import JobInfo, StepInfo
from protocol.versions import Version

__all__ = ["JOB_LETTERS", "JOB_ORDERS", "JOB_WORDS", "STEP_LETTERS", "STEP_NAMES", "STEP_WORDS", "View", "step_id_text"]


def _field(row: JobField, column: Column) -> Field:
    value, write = row.value, column.write

    def text(job: JobInfo, view: View) -> str | None:
        found = value(job)
        return None if found is None and write is plain else write(found)

    return Field(column.header, column.text or text, column.cut, since=column.since)


def _order(row: JobField, column: Column) -> Callable[[JobInfo, View], Any]:
    value = row.value
    return column.order if callable(column.order) else lambda job, view: or_empty(value(job))


_COLUMNS = [(row, row.squeue, _field(row, row.squeue)) for row in JOB_FIELDS if row.squeue]
JOB_LETTERS = {column.letter: field for _, column, field in _COLUMNS if column.letter}
JOB_WORDS = {word: field for _, column, field in _COLUMNS for word in column.all_words()}
JOB_ORDERS = {column.letter: _order(row, column) for row, column, _ in _COLUMNS if column.order}


STEP_NAMES = {
    BATCH_STEP: "batch",
    EXTERN_STEP: "extern",
    INTERACTIVE_STEP: "interactive",
    PENDING_STEP: "TBD",
}


def step_id_text(step: StepInfo) -> str:
    """`17.0`, `17.0+1`, `17.batch`, `17_3.batch`."""
    number = STEP_NAMES.get(step.step_id.step_id, str(step.step_id.step_id))
    job = f"{step.array_job_id}_{step.array_task_id}" if step.array_job_id else str(step.step_id.job_id)
    return f"{job}.{number}{part_text(step.step_id.step_het_comp)}"


def _step(header: str, text: Callable[[StepInfo], str | None], cut: Cut = "all") -> Field:
    return Field(header, lambda step, view: text(step), cut)


def _there(header: str, name: str) -> Field:
    """A text that need not be there."""
    return _step(header, lambda step: getattr(step, name))


def _step_limit(step: StepInfo) -> str:
    return "UNLIMITED" if step.time_limit == INFINITE else span(step.time_limit * 60)


def _speeds(step: StepInfo) -> str:
    return f"{speed_text(step.cpu_freq_min)}-{speed_text(step.cpu_freq_max)}:{speed_text(step.cpu_freq_gov)}"


STEP_LETTERS = {
    "A": _step("TASKS", lambda step: str(step.num_tasks)),
    "b": _there("TRES_PER_JOB", "tres_per_node"),
    "i": _step("STEPID", step_id_text),
    "j": _step("NAME", lambda step: step.name or ""),
    "l": _step("TIME_LIMIT", _step_limit, "heading"),
    "M": _step("TIME", lambda step: span(step.run_time), "heading"),
    "N": _step("NODELIST", lambda step: step.nodes or "", "nothing"),
    "P": _step("PARTITION", lambda step: step.partition or ""),
    "S": _step("START_TIME", lambda step: moment(step.start_time, "N/A")),
    "u": _step("USER", lambda step: user_name(step.user_id)),
    "U": _step("UID", lambda step: str(step.user_id)),
}
STEP_WORDS = {
    "arrayjobid": _step("ARRAY_JOB_ID", lambda step: str(step.array_job_id)),
    "arraytaskid": _step(
        "ARRAY_TASK_ID", lambda step: "N/A" if step.array_task_id == NO_VAL else str(step.array_task_id)
    ),
    "cluster": _there("CLUSTER", "cluster"),
    "container": _there("CONTAINER", "container"),
    "containerid": _there("CONTAINERID", "container_id")._replace(since=Version.V23_11),
    "cpufreq": _step("CPU_FREQ", _speeds),
    "cpus-per-tres": _there("CPUS_PER_TRES", "cpus_per_tres"),
    "gres": STEP_LETTERS["b"],
    "jobid": _step("JOB_ID", lambda step: str(step.step_id.job_id)),
    "mem-per-tres": _there("MEM_PER_TRES", "mem_per_tres"),
    "network": _there("NETWORK", "network"),
    "nodes": STEP_LETTERS["N"],
    "numcpus": _step("NUM_CPUS", lambda step: str(step.num_cpus)),
    "numtasks": STEP_LETTERS["A"],
    "partition": STEP_LETTERS["P"],
    "resvports": _there("RESERVED_PORTS", "resv_ports"),
    "starttime": STEP_LETTERS["S"],
    "stepid": STEP_LETTERS["i"],
    "stepname": STEP_LETTERS["j"],
    "stepstate": _step("STATE", lambda step: job_state(step.state)),
    "timelimit": STEP_LETTERS["l"],
    "timeused": STEP_LETTERS["M"],
    "tres-bind": _there("TRES_BIND", "tres_bind"),
    "tres-freq": _there("TRES_FREQ", "tres_freq"),
    "tres-per-job": _there("TRES_PER_STEP", "tres_per_step"),
    "tres-per-node": STEP_LETTERS["b"],
    "tres-per-socket": _there("TRES_PER_SOCKET", "tres_per_socket"),
    "tres-per-step": _there("TRES_PER_STEP", "tres_per_step"),
    "tres-per-task": _there("TRES_PER_TASK", "tres_per_task"),
    "userid": STEP_LETTERS["U"],
    "username": STEP_LETTERS["u"],
}
