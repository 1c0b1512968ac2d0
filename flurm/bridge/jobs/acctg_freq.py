"""Validation of --acctg-freq.

slurmd monitors memory by sampling tasks. A job with a memory limit may therefore neither disable sampling nor make it
less frequent than JobAcctGatherFrequency (see sbatch(1)).
"""

import re

from flurm.bridge.context import Context
from flurm.core.jobs.defaults import partition_names, with_defaults
from flurm.core.records.jobs import JobSpec
from protocol.constants import NO_VAL16


def is_sampling_too_rare(spec: JobSpec, context: Context) -> bool:
    """Return whether a job with a memory limit samples its tasks less often than the site allows."""
    job_s, site_s = _task_interval_s(spec.acctg_freq or ""), _task_interval_s(context.config.job_acct_gather_frequency)
    if job_s is None or site_s == 0 or 0 < job_s <= (site_s or NO_VAL16):
        return False
    if all(name in context.cluster.partitions for name in partition_names(context.cluster, spec)):
        spec = with_defaults(context.cluster, spec)
    return bool(spec.memory_per_cpu_mib or spec.memory_per_node_mib)


def _task_interval_s(text: str) -> int | None:
    """Return the task interval in an --acctg-freq value such as `30` or `energy=5,task=30`, or None."""
    match = re.search(r"(?:^|task=)([0-9]{1,18})", text, re.IGNORECASE)
    return int(match[1]) if match else None
