"""The per-node CPUs, memory and GRES that `scontrol -d show job` prints."""

import re

from flurm.client.job_fields.schema import FormatContext
from flurm.slurm.cores import iter_job_nodes
from protocol.constants import NO_VAL
from protocol.hostlist import fold
from protocol.messages.job_info import JobInfo


def allocation_detail_lines(job: JobInfo, view: FormatContext) -> list[str]:
    """Return the per-node CPU, memory and GRES lines of `scontrol -d show job`, or [] without -d.

    Identical adjacent nodes share a line.
    """
    resources = job.job_resrcs
    if not view.details or resources.nhosts in (0, NO_VAL):
        return []
    groups: list[tuple[list[str], str]] = []
    gres_per_node = iter(job.gres_detail_str or ())
    for node in iter_job_nodes(resources):
        per_core = view.threads.get(node.name, 1)
        cpus = [core * per_core + thread for core in node.cores for thread in range(per_core)]
        text = f"CPU_IDs={_format_ranges(cpus)} Mem={node.memory_allocated} GRES={next(gres_per_node, None) or ''}"
        if groups and groups[-1][1] == text:
            groups[-1][0].append(node.name)
        else:
            groups.append(([node.name], text))
    gres = "(null)" if job.gres_total is None else job.gres_total
    return [f"JOB_GRES={gres}", *(f"  Nodes={fold(names)} {text}" for names, text in groups)]


def _format_ranges(numbers: list[int]) -> str:
    """Format numbers as comma-separated ranges, such as `0-3,8`."""
    return re.sub(r"[x\[\]]", "", fold(f"x{number}" for number in numbers))
