"""Which cores, memory and cards a job has on each of its nodes, as `scontrol -d show job` tells it."""

from __future__ import annotations

import re

from flurm.bridge.shown.cores import on_nodes
from flurm.client.job_fields.row import View
from protocol.constants import NO_VAL
from protocol.hostlist import fold
from protocol.messages import JobInfo

__all__ = ["allocated_lines"]


def allocated_lines(job: JobInfo, view: View) -> list[str]:
    """The lines about GRES, CPUs and memory, for details alone; nodes that agree share a line."""
    held = job.job_resrcs
    if not view.details or held.nhosts in (0, NO_VAL):
        return []
    alike: list[tuple[list[str], str]] = []
    gres_on_each = iter(job.gres_detail_str or ())
    for node in on_nodes(held):
        per_core = view.threads.get(node.name, 1)
        cpus = [core * per_core + thread for core in node.cores for thread in range(per_core)]
        text = f"CPU_IDs={_ranges(cpus)} Mem={node.memory_allocated} GRES={next(gres_on_each, None) or ''}"
        if alike and alike[-1][1] == text:
            alike[-1][0].append(node.name)
        else:
            alike.append(([node.name], text))
    gres = "(null)" if job.gres_total is None else job.gres_total
    return [f"JOB_GRES={gres}", *(f"  Nodes={fold(names)} {text}" for names, text in alike)]


def _ranges(numbers: list[int]) -> str:
    return re.sub(r"[x\[\]]", "", fold(f"x{number}" for number in numbers))
