"""Multi-Category Security: the labels of jobs and nodes.

A job that selects nodes by its label gives them that label. Two jobs share a node only if they give it the same label,
or both give it none. Node labels are derived from the jobs and are not stored.

`Settings.mcs` is None before machine version 3. Labels of mcs/group need the host's group database, so the leader
resolves them before it proposes a command (`flurm.bridge.jobs.mcs`).
"""

from functools import cache, partial

from flurm.core.records.cluster import Cluster
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.mcs import Mcs
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_changed_jobs

EXCLUSIVE_MCS = 3
"""The value of `JobSpec.exclusive` for --exclusive=mcs."""
DECIDING_FIELDS = frozenset({"mcs_label", "account", "exclusive"})
"""An update of one of these fields checks the label again."""
_DERIVING_PLUGINS = ("account", "user")
"""The plugins under which a job has only one possible label."""


def needs_label(mcs: Mcs, spec: JobSpec) -> bool:
    """Return whether a job gets a default MCS label if it requests none."""
    has_default = bool(mcs.groups) if mcs.plugin == "group" else mcs.plugin in _DERIVING_PLUGINS
    return has_default and (mcs.enforced or spec.exclusive == EXCLUSIVE_MCS)


def with_default_label(mcs: Mcs | None, spec: JobSpec) -> JobSpec:
    """Give a job its account or user name as its MCS label, if it needs one and requests none."""
    return spec if spec.mcs_label else with_derived_label(mcs, spec)


def with_derived_label(mcs: Mcs | None, spec: JobSpec) -> JobSpec:
    """Make a job's MCS label follow its account or user name, if it has a label or needs one."""
    if mcs is None or mcs.plugin not in _DERIVING_PLUGINS or not (spec.mcs_label or needs_label(mcs, spec)):
        return spec
    label = ascii_lower(spec.account or "") if mcs.plugin == "account" else spec.user_name or str(spec.user_id)
    return spec.with_(mcs_label=label or None)


def has_valid_label(mcs: Mcs | None, spec: JobSpec) -> bool:
    """Return whether a job has an MCS group label if needed, and no label of another account or user."""
    if mcs is None:
        return True
    if not spec.mcs_label:
        return mcs.plugin != "group" or not needs_label(mcs, spec)
    return spec.mcs_label == with_derived_label(mcs, spec).mcs_label


def relabel_jobs(cluster: Cluster) -> Cluster:
    """Derive the labels of jobs that were accepted under other MCS settings. Ended jobs count: they can be requeued."""
    relabel = cache(partial(with_derived_label, cluster.settings.mcs))
    changed = [
        intern_job(job.with_(spec=spec, revision=job.revision + 1))
        for job in cluster.jobs.values()
        if (spec := relabel(job.spec)).mcs_label != job.spec.mcs_label
    ]
    return put_changed_jobs(cluster, changed)


def label_for_nodes(mcs: Mcs | None, spec: JobSpec) -> str | None:
    """Return the MCS label that a job gives its nodes, or None if it does not select nodes by label."""
    if mcs is None or mcs.select == "noselect":
        return None
    return (spec.mcs_label or None) if mcs.select == "select" or spec.exclusive == EXCLUSIVE_MCS else None


def node_label(cluster: Cluster, node: Node) -> str | None:
    """Return the MCS label that a node has from its jobs, or None."""
    if (mcs := cluster.settings.mcs) is None:
        return None
    return next(filter(None, (label_for_nodes(mcs, cluster.jobs[job_id].spec) for job_id in node.jobs)), None)


def may_share_nodes(cluster: Cluster, spec: JobSpec, allocation: Allocation) -> bool:
    """Return whether the MCS labels of the jobs on an allocation's nodes allow this job beside them."""
    if (mcs := cluster.settings.mcs) is None:
        return True
    label = label_for_nodes(mcs, spec)
    others = (cluster.jobs[job_id] for share in allocation.shares for job_id in cluster.node_at(share.node).jobs)
    return all(label_for_nodes(mcs, other.spec) == label for other in others)
