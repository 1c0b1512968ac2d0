"""Which cores and how much memory a job has on each of its nodes, as `scontrol -d show job` and `--json` tell it."""

from __future__ import annotations

import re
from typing import Any

from flurm.bridge.shown.cores import on_nodes
from flurm.client.job_fields.row import View
from protocol.constants import NO_VAL
from protocol.hostlist import fold
from protocol.messages import JobInfo
from protocol.messages.common import JobResources

__all__ = ["allocated_document", "allocated_lines"]

_SCHEDULED_BY_CORE = 4


def allocated_lines(job: JobInfo, view: View) -> list[str]:
    """The lines about GRES, CPUs and memory, for details alone; nodes that agree share a line."""
    held = job.job_resrcs
    if not view.details or held.nhosts in (0, NO_VAL):
        return []
    alike: list[tuple[list[str], str]] = []
    for node in on_nodes(held):
        per_core = view.threads.get(node.name, 1)
        cpus = [core * per_core + thread for core in node.cores for thread in range(per_core)]
        text = f"CPU_IDs={_ranges(cpus)} Mem={node.memory_allocated} GRES="
        if alike and alike[-1][1] == text:
            alike[-1][0].append(node.name)
        else:
            alike.append(([node.name], text))
    gres = "(null)" if job.gres_total is None else job.gres_total
    return [f"JOB_GRES={gres}", *(f"  Nodes={fold(names)} {text}" for names, text in alike)]


def _ranges(numbers: list[int]) -> str:
    return re.sub(r"[x\[\]]", "", fold(f"x{number}" for number in numbers))


def allocated_document(held: JobResources) -> dict[str, Any]:
    """The same for JSON; empty for a job that has nothing."""
    if held.nhosts in (0, NO_VAL):
        return {}
    # 22.05 calls the count cores where cores are scheduled and cpus else.
    counted = "allocated_cores" if held.cr_type & _SCHEDULED_BY_CORE else "allocated_cpus"
    return {
        "nodes": held.nodes or "",
        counted: held.ncpus,
        "allocated_hosts": held.nhosts,
        "allocated_nodes": [node.document() for node in on_nodes(held)],
    }
