"""The explanation of a job's wait for nodes on which it, or other jobs of its owner, have not failed."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.select.node_names import compress
from flurm.sched.avoidance import avoided_nodes, directory_nodes, surviving_first_node
from flurm.sched.diagnostics.why_resources import pluralize


def describe_avoidance(cluster: Cluster, job: Job, excluded: int, now_s: int) -> str | None:
    """Describe why and for how long a job avoids the nodes in a mask, or return None if it no longer does."""
    if (previous := directory_nodes(cluster, job, now_s)) and not previous & excluded:
        listed = compress(sorted(job.runs[-1].nodes))
        return f"it returns to {listed}, where its directory is; {_how_to_start_afresh(job, listed)}"
    for_job, for_user = avoided_nodes(cluster, job, now_s)
    for_user = {name: until_s for name, until_s in for_user.items() if name not in for_job}
    parts = []
    for times_s, cause in ((for_job, "it failed there"), (for_user, "its owner's jobs keep failing there")):
        if names := [name for name in times_s if name in cluster.nodes and excluded >> cluster.nodes[name].index & 1]:
            left_s = max(times_s[name] for name in names) - now_s
            duration = pluralize(left_s, "second") if left_s < 120 else pluralize(left_s // 60, "minute")
            parts.append(f"{compress(sorted(names))} for another {duration} because {cause}")
    return f"it avoids {', and '.join(parts)}" if parts else None


def describe_first_node(cluster: Cluster, job: Job, now_s: int) -> str | None:
    """Describe the busy node for which a job waits after the loss of another one, or return None."""
    name = surviving_first_node(cluster, job, now_s)
    if name is None or not cluster.nodes[name].jobs:
        return None
    return f"if it can, it keeps {name} as its first node, where its directory is; {_how_to_start_afresh(job, name)}"


def _how_to_start_afresh(job: Job, nodes: str) -> str:
    return f"to start afresh elsewhere, use `flurm scontrol update JobId={job.id} ExcNodeList={nodes}`"
