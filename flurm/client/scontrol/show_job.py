"""`scontrol show job` and `show step`: everything about a job, line by line."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from flurm.bridge.states import job_state
from flurm.bridge.times import full_span
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.layout import speeds_asked
from flurm.client.job_fields.row import View
from flurm.client.squeue.fields import step_id_text
from flurm.client.texts import moment, or_null
from protocol.constants import INFINITE, JobState
from protocol.hostlist import count
from protocol.messages import JobInfo, NodeInfo, StepInfo

__all__ = ["job_text", "join_lines", "step_text"]

_INDENT = "\n   "


def join_lines(lines: Sequence[str], *, one_line: bool) -> str:
    """One record's lines as scontrol prints them: indented below the first, or all on one."""
    return " ".join(lines) + "\n" if one_line else _INDENT.join(lines) + "\n\n"


def job_text(job: JobInfo, now_s: float, *, one_line: bool, details: bool, threads: Mapping[str, int]) -> str:
    """A job; `threads` has the threads per core of nodes, for the CPU numbers that `details` shows."""
    view = View(now_s, details, threads)
    lines: list[list[str]] = []
    for field in JOB_FIELDS:
        if (part := field.show) is None:
            continue
        if part.begins_line:
            lines.append([])
        text = part.text(job, view) if part.text else part.write(field.value(job))
        if isinstance(text, list):
            lines += [[each] for each in text]
        elif text is not None:
            lines[-1].append(f"{part.title}={text}" if part.title else text)
    return join_lines([*(" ".join(parts) for parts in lines if parts), ""], one_line=one_line)


def threads_per_core(nodes: Sequence[NodeInfo | None]) -> dict[str, int]:
    """Node name -> threads per core."""
    return {node.name: node.threads or 1 for node in nodes if node is not None and node.name}


_DISTRIBUTIONS = {1: "Cyclic", 2: "Block", 3: "Arbitrary", 4: "Plane"}


_ONLY_ASKED = (
    ("CpusPerTres", "cpus_per_tres"),
    ("MemPerTres", "mem_per_tres"),
    ("TresBind", "tres_bind"),
    ("TresFreq", "tres_freq"),
    ("TresPerStep", "tres_per_step"),
    ("TresPerNode", "tres_per_node"),
    ("TresPerSocket", "tres_per_socket"),
    ("TresPerTask", "tres_per_task"),
    ("Container", "container"),
)
"""Lines that are there only for a step that has the value."""


def step_text(step: StepInfo, *, one_line: bool) -> str:
    """A step."""
    limit = "UNLIMITED" if step.time_limit == INFINITE else full_span(step.time_limit * 60)
    dist = _DISTRIBUTIONS.get(step.task_dist & 0xF)
    lines = [
        f"StepId={step_id_text(step)} UserId={step.user_id} StartTime={moment(step.start_time)} TimeLimit={limit}",
        f"State={job_state(step.state or JobState.PENDING)} Partition={or_null(step.partition)}"
        f" NodeList={or_null(step.nodes)}",
        f"Nodes={count(step.nodes)} CPUs={step.num_cpus} Tasks={step.num_tasks} Name={or_null(step.name)}"
        f" Network={or_null(step.network)}",
        f"TRES={or_null(step.tres_fmt_alloc_str)}",
        f"ResvPorts={or_null(step.resv_ports)}",
        (speeds_asked(step) or "CPUFreqReq=Default") + (f" Dist={dist}" if dist else ""),
        f"SrunHost:Pid={or_null(step.srun_host)}:{step.srun_pid}",
        *(f"{title}={value}" for title, name in _ONLY_ASKED if (value := getattr(step, name))),
    ]
    return join_lines(lines, one_line=one_line)
