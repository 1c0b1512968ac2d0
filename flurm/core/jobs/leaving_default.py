"""The usage and the jobs of a user who leaves the account `default` follow to the user's own default account.

`flurm.accounting.registry.default_account` decides who leaves.
"""

from collections.abc import Sequence
from functools import cache, partial

from flurm.core.compat.dispatch import versioned
from flurm.core.policy import usage
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.policy.quotas import DEFAULT_ACCOUNT
from flurm.core.records.cluster import Cluster
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import JobSpec
from flurm.core.records.registry import Association, Row
from flurm.core.records.tables import put_changed_jobs


@versioned
def move_usage_and_jobs(cluster: Cluster, rows: Sequence[Row], now_s: int) -> Cluster:
    """Move what belongs to the users whom these rows, which `cluster` already has, take out of `default`."""
    if not cluster.settings.fair_sharing:
        return cluster
    left = [row for row in rows if isinstance(row, Association) and row.deleted and row.account == DEFAULT_ACCOUNT]
    moves = [(row, target) for row in left if (target := _find_successor(cluster, row))]
    if not moves:
        return cluster
    for row, target in moves:
        cluster = usage.move_usage(cluster, row.id, target.id)
    relabel = cache(partial(in_present_account, cluster))
    jobs = (cluster.jobs[job_id] for job_id in sorted((*cluster.pending, *cluster.active)))
    changed = [
        intern_job(job.with_(spec=spec, revision=job.revision + 1))
        for job in jobs
        if not job.state.is_finished and (spec := relabel(job.spec)) != job.spec
    ]
    return put_changed_jobs(cluster, changed).with_(jobs_changed_s=now_s)


@versioned
def in_present_account(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Return the spec of a job in `default` with its user's default account instead, if the user has left."""
    if spec.account != DEFAULT_ACCOUNT or not cluster.settings.fair_sharing:
        return spec
    if effective_limits_of(cluster, spec, spec.partitions[0]).lineage:
        return spec
    lineage = effective_limits_of(cluster, spec.with_(account=None), spec.partitions[0]).lineage
    return spec.with_(account=lineage[0].account) if lineage else spec


def _find_successor(cluster: Cluster, row: Association) -> Association | None:
    user = cluster.registry.users.get(row.user)
    account = user.default_accounts.get(row.cluster, DEFAULT_ACCOUNT) if user else DEFAULT_ACCOUNT
    return None if account == DEFAULT_ACCOUNT else cluster.registry.association(row.cluster, account, row.user)
