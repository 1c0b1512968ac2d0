"""Validation of --tres-per-task, which lists the CPUs, GRES and licenses of each task.

Current clients write `cpu=2,gres/gpu:a100=1,license/a=1`. Older ones use `:` in place of `/` and `=`.
"""

import re
from collections.abc import Iterable

from flurm.bridge.context import Context
from flurm.core.effects import Rejected
from flurm.core.jobs import task_licenses
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.select.licenses import may_request

_COUNT = r"\+?[0-9]{1,15}(?i:[kmgtp](?:i?b)?)?"
_ITEM = re.compile(
    rf"""
      (?i:cpu) [:=] \+?0*[1-9][0-9]*
    | gres [:/] [^=]* (?: = (?:[^:=]+:)? {_COUNT} )?
    | license [:/] [^\s:=*|;]+ (?: [:=] (?:[0-9]{{1,9}} | [0-9]{{1,6}}[kKmM]) )?
    | (?!(?i:cpu)$) [^:=/]*  # Slurm ignores a word without a count, such as `none`.
    """,
    re.VERBOSE,
)


def check_syntax(text: str) -> Rejected | None:
    """Reject a malformed --tres-per-task of a job or step."""
    for item in text.split(","):
        if not _ITEM.fullmatch(item):
            expected = "expected cpu=COUNT, gres/NAME[:TYPE]=COUNT or license/NAME=COUNT"
            return Rejected(Refusal.INVALID_TRES, f"invalid --tres-per-task item {item!r}; {expected}")
    return None


def check_job_request(text: str, context: Context) -> Rejected | None:
    """Reject a job's --tres-per-task if it is malformed or names a license that cannot be requested per task."""
    if (refusal := check_syntax(text)) or not (names := task_licenses.parse(text)):
        return refusal
    if not may_request(context.cluster, ",".join(names)):
        return Rejected(Refusal.INVALID_LICENSES)
    return _check_tracked(names, context)


def check_step_licenses(text: str, job: JobSpec, context: Context) -> Rejected | None:
    """Reject the licenses in a step's --tres-per-task if they are malformed or unknown. Valid ones have no effect."""
    licenses = ",".join(item for item in text.split(",") if item.startswith(task_licenses.PREFIXES))
    if refusal := check_syntax(licenses):
        return refusal
    # srun repeats the job's own licenses, which may since have left the configuration.
    names = sorted(task_licenses.parse(licenses).keys() - task_licenses.parse(job.tres_per_task).keys())
    if names and not may_request(context.cluster, ",".join(names)):
        return Rejected(Refusal.INVALID_TRES, f"--tres-per-task names an unknown license: {','.join(names)}")
    return _check_tracked(names, context)


def _check_tracked(names: Iterable[str], context: Context) -> Rejected | None:
    """Reject licenses that a slurm.conf does not list as TRES."""
    tracked = context.config.accounting_storage_tres.lower().split(",")
    for name in names if context.config.slurm_conf else ():
        if f"license/{name.lower()}" not in tracked:
            reason = f"--tres-per-task needs license/{name} in AccountingStorageTRES; use --licenses instead"
            return Rejected(Refusal.INVALID_TRES, reason)
    return None


def check_license_totals(cluster: Cluster, spec: JobSpec) -> Rejected | None:
    """Reject a job whose tasks together need more licenses than exist, or that also has license alternatives."""
    if task_licenses.parse(spec.tres_per_task) and not may_request(cluster, spec.licenses):
        return Rejected(Refusal.INVALID_LICENSES)
    return None
