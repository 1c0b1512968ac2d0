"""--acctg-freq: slurmd watches a job's memory by looking at its tasks, so one with a limit may not have it look less
often than JobAcctGatherFrequency says, nor never (sbatch(1))."""

from __future__ import annotations

import re

from flurm.bridge.context import Context
from flurm.core.jobs.defaults import partition_names, with_defaults
from flurm.core.records.jobs import JobSpec
from protocol.constants import NO_VAL16

__all__ = ["is_too_seldom"]


def is_too_seldom(spec: JobSpec, context: Context) -> bool:
    """Whether the job is to be refused for that."""
    asked_s, usual_s = _of_tasks(spec.acctg_freq or ""), _of_tasks(context.config.job_acct_gather_frequency)
    if asked_s is None or usual_s == 0 or 0 < asked_s <= (usual_s or NO_VAL16):
        return False
    if all(name in context.cluster.partitions for name in partition_names(context.cluster, spec)):
        spec = with_defaults(context.cluster, spec)
    return bool(spec.memory_per_cpu_mib or spec.memory_per_node_mib)


def _of_tasks(text: str) -> int | None:
    """The seconds of `30` or `energy=5,task=30`; None where tasks are not named."""
    found = re.search(r"(?:^|task=)([0-9]{1,18})", text, re.IGNORECASE)
    return int(found[1]) if found else None
