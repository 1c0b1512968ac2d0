"""The explanation of a job's wait for nodes on which it, or other jobs of its owner, have not failed."""

from collections.abc import Sequence

from flurm.core.jobs.copies import is_up, node_to_exclude, unmovable_directories
from flurm.core.records.cluster import Cluster
from flurm.core.records.copies import JobDirectory
from flurm.core.records.jobs import Job
from flurm.core.select.node_names import compress
from flurm.sched.avoidance import avoided_nodes, directory_nodes, nodes_without_restore, surviving_first_node
from flurm.sched.diagnostics.why_resources import pluralize


def describe_avoidance(cluster: Cluster, job: Job, excluded: int, now_s: int) -> str | None:
    """Describe why and for how long a job avoids the nodes in a mask, or return None if it no longer does."""
    if unmovable := unmovable_directories(cluster, job):
        names = [name for item in unmovable if (name := node_to_exclude(cluster, item))]
        return f"{_describe_unmovable(cluster, unmovable[0])}; {_how_to_start_afresh(job, names)}"
    if not excluded:
        return None
    if (previous := directory_nodes(cluster, job, now_s)) and not previous & excluded:
        listed = compress(sorted(job.runs[-1].nodes))
        return f"it returns to {listed}, where its directory is; {_how_to_move(job, job.runs[-1].nodes)}"
    for_job, for_user = avoided_nodes(cluster, job, now_s)
    for_user = {name: until_s for name, until_s in for_user.items() if name not in for_job}
    parts = []
    if too_old := excluded & nodes_without_restore(cluster, job):
        parts.append(
            f"{compress(sorted(cluster.names_in(too_old)))} because flurmd there is too old to restore its files"
        )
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
    return f"if it can, it keeps {name} as its first node, where its directory is; {_how_to_move(job, [name])}"


def _describe_unmovable(cluster: Cluster, directory: JobDirectory) -> str:
    if is_up(cluster, directory.node) and is_up(cluster, directory.holder):
        state = f"its copy is behind ({directory.problem})" if directory.problem else "its last files are being copied"
    elif directory.holder:
        state = f"its copy is on {directory.holder}, which cannot be reached"
    else:
        state = "it has no copy" + f" ({directory.problem})" * bool(directory.problem)
    return f"it waits for {directory.node}, where its directory is, because {state}"


def _how_to_move(job: Job, nodes: Sequence[str]) -> str:
    if job.directories and all(directory.holder for directory in job.directories):
        return f"to continue elsewhere from its copy, use {_exclusion_command(job, nodes)}"
    return _how_to_start_afresh(job, nodes)


def _how_to_start_afresh(job: Job, nodes: Sequence[str]) -> str:
    return f"to start afresh elsewhere, use {_exclusion_command(job, nodes)}"


def _exclusion_command(job: Job, nodes: Sequence[str]) -> str:
    """Return the command that adds nodes to those that the job excludes."""
    listed = ",".join(filter(None, [job.spec.excluded_nodes, compress(sorted(set(nodes)))]))
    return f"`flurm scontrol update JobId={job.id} ExcNodeList={listed}`"
