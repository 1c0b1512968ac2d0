"""The explanation of a job's wait for nodes on which it, or other jobs of its owner, have not failed."""

from collections.abc import Sequence

from flurm.core.jobs.copies import find_holders, is_up, node_to_exclude, unmovable_directories
from flurm.core.records.cluster import Cluster
from flurm.core.records.copies import JobDirectory
from flurm.core.records.jobs import Job
from flurm.core.select.node_names import compress, existing_node_mask
from flurm.sched.avoidance import (
    avoided_nodes,
    directory_nodes,
    has_last_state_copied,
    surviving_first_node,
)
from flurm.util.terminal_text import pluralize


def describe_avoidance(cluster: Cluster, job: Job, excluded: int, now_s: int) -> str | None:
    """Describe why and for how long a job avoids the nodes in a mask, or return None if it no longer does."""
    if unmovable := unmovable_directories(cluster, job):
        if copying := describe_awaited_copy(cluster, job):
            return f"it can use other nodes {copying}"
        names = [name for item in unmovable if (name := node_to_exclude(cluster, item))]
        stuck = next(directory for directory in unmovable if not _is_being_copied(cluster, directory))
        return f"{_describe_unmovable(cluster, stuck)}; {_how_to_start_afresh(job, names)}"
    if not excluded:
        return None
    previous = 0 if has_last_state_copied(cluster, job) else directory_nodes(cluster, job, now_s)
    if previous and not previous & excluded:
        nodes = job.runs[-1].nodes
        return f"it returns to {compress(sorted(nodes))}, where its directory is{_how_to_move(cluster, job, nodes)}"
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
    if name is None or not cluster.nodes[name].jobs or has_last_state_copied(cluster, job):
        return None
    return f"if it can, it keeps {name} as its first node, where its directory is{_how_to_move(cluster, job, [name])}"


def describe_awaited_copy(cluster: Cluster, job: Job) -> str | None:
    """Describe the copies that are under way and alone keep a job on its nodes, as a clause, or return None."""
    unmovable = unmovable_directories(cluster, job)
    if not unmovable or not all(_is_being_copied(cluster, directory) for directory in unmovable):
        return None
    nodes = compress(sorted({directory.node for directory in unmovable}))
    problem = next((f" (so far: {directory.problem})" for directory in unmovable if directory.problem), "")
    return f"once its last files on {nodes} have been copied to another machine{problem}"


def _is_being_copied(cluster: Cluster, directory: JobDirectory) -> bool:
    """Return whether a directory's node can be expected to complete a copy. It replaces a holder that is down."""
    if not is_up(cluster, directory.node):
        return False
    has_lost_holder = bool(directory.holder) and not is_up(cluster, directory.holder)
    has_candidate = any(node.is_up for node in find_holders(cluster, directory.node, limit=1))
    return has_candidate and (has_lost_holder or not directory.problem)


def _describe_unmovable(cluster: Cluster, directory: JobDirectory) -> str:
    if is_up(cluster, directory.node) and is_up(cluster, directory.holder):
        state = "its copy is behind"
        if directory.problem:
            state += f" ({directory.problem})"
    elif directory.holder:
        state = f"its copy is on {directory.holder}, which cannot be reached"
    else:
        state = "it has no copy"
        if directory.problem:
            state += f" ({directory.problem})"
    return f"it waits for {directory.node}, where its directory is, because {state}"


def _how_to_move(cluster: Cluster, job: Job, nodes: Sequence[str]) -> str:
    """Return a further clause on how a job stops waiting for these nodes, or "" if too few others would remain."""
    # The job no longer returns to its nodes as soon as it excludes one of them.
    name = next((name for name in nodes if not is_up(cluster, name) or cluster.nodes[name].jobs), nodes[0])
    excluded = existing_node_mask(cluster, job.spec.excluded_nodes) if job.spec.excluded_nodes else 0
    others = (node for node in cluster.nodes.values() if node.name != name and not excluded >> node.index & 1)
    if sum(node.is_up and not node.is_out_of_service for node in others) < len(job.runs[-1].nodes):
        return ""
    if job.directories and all(directory.holder for directory in job.directories):
        return f"; to continue elsewhere from its copy, use {_exclusion_command(job, [name])}"
    return f"; {_how_to_start_afresh(job, [name])}"


def _how_to_start_afresh(job: Job, nodes: Sequence[str]) -> str:
    return f"to start afresh elsewhere, use {_exclusion_command(job, nodes)}"


def _exclusion_command(job: Job, nodes: Sequence[str]) -> str:
    """Return the command that adds nodes to those that the job excludes."""
    listed = ",".join(filter(None, [job.spec.excluded_nodes, compress(sorted(set(nodes)))]))
    return f"`flurm scontrol update JobId={job.id} ExcNodeList={listed}`"
