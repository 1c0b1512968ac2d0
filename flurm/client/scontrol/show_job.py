"""The output of `scontrol show job` and `scontrol show step`."""

from collections.abc import Mapping, Sequence

from flurm.client.formatting import format_time, or_null
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.schema import FormatContext
from flurm.client.job_fields.task_layout import format_cpu_freq_request
from flurm.client.squeue.fields import format_step_info_id
from flurm.slurm.state_names import format_job_state
from flurm.slurm.times import format_full_duration
from protocol.constants import INFINITE, JobState
from protocol.hostlist import count
from protocol.messages.job_info import JobInfo
from protocol.messages.nodes import NodeInfo
from protocol.messages.steps import StepInfo

_INDENT = "\n   "


def join_lines(lines: Sequence[str], *, one_line: bool) -> str:
    """Join a record's lines as scontrol does: indented below the first, or all on one line."""
    return " ".join(lines) + "\n" if one_line else _INDENT.join(lines) + "\n\n"


def format_job(job: JobInfo, now_s: float, *, one_line: bool, details: bool, threads: Mapping[str, int]) -> str:
    """Format a job for `scontrol show job`.

    `threads` maps nodes to threads per core, for the CPU IDs shown with `details`.
    """
    view = FormatContext(now_s, details, threads)
    lines: list[list[str]] = []
    for field in JOB_FIELDS:
        if (item := field.show) is None:
            continue
        if item.begins_line:
            lines.append([])
        text = item.text(job, view) if item.text else item.fmt(field.getter(job))
        if isinstance(text, list):
            lines += [[extra_line] for extra_line in text]
        elif text is not None:
            lines[-1].append(f"{item.title}={text}" if item.title else text)
    return join_lines([*(" ".join(items) for items in lines if items), ""], one_line=one_line)


def threads_per_core(nodes: Sequence[NodeInfo | None]) -> dict[str, int]:
    """Map each node name to its threads per core."""
    return {node.name: node.threads or 1 for node in nodes if node is not None and node.name}


_DISTRIBUTIONS = {1: "Cyclic", 2: "Block", 3: "Arbitrary", 4: "Plane"}


_OPTIONAL_STEP_FIELDS = (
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
"""Fields that are printed only if the step has a value for them."""


def format_step(step: StepInfo, *, one_line: bool) -> str:
    """Format a step for `scontrol show step`."""
    limit = "UNLIMITED" if step.time_limit == INFINITE else format_full_duration(step.time_limit * 60)
    dist = _DISTRIBUTIONS.get(step.task_dist & 0xF)
    lines = [
        f"StepId={format_step_info_id(step)} UserId={step.user_id} StartTime={format_time(step.start_time)} "
        f"TimeLimit={limit}",
        f"State={format_job_state(step.state or JobState.PENDING)} Partition={or_null(step.partition)}"
        f" NodeList={or_null(step.nodes)}",
        f"Nodes={count(step.nodes)} CPUs={step.num_cpus} Tasks={step.num_tasks} Name={or_null(step.name)}"
        f" Network={or_null(step.network)}",
        f"TRES={or_null(step.tres_fmt_alloc_str)}",
        f"ResvPorts={or_null(step.resv_ports)}",
        (format_cpu_freq_request(step) or "CPUFreqReq=Default") + (f" Dist={dist}" if dist else ""),
        f"SrunHost:Pid={or_null(step.srun_host)}:{step.srun_pid}",
        *(f"{title}={value}" for title, name in _OPTIONAL_STEP_FIELDS if (value := getattr(step, name))),
    ]
    return join_lines(lines, one_line=one_line)
