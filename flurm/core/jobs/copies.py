"""Where the files of jobs are, as their nodes report it, and what follows for their next runs.

Nodes make the copies (`flurm.node.copies`). The state has only the place and generation of each job directory's copy.
A directory belongs to a rank, so a later run finds the first node's files on its own first node.
"""

from collections.abc import Container, Iterator
from itertools import chain, islice

from flurm.core.commands import RecordCopies
from flurm.core.effects import ScheduleSoon
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.copies import CopyCount, JobDirectory
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_job
from flurm.core.select.node_names import existing_node_mask


def record(cluster: Cluster, command: RecordCopies) -> Outcome:
    """Store a node's report. What it says about an earlier run than the recorded one is ignored."""
    counts = cluster.copy_counts.set(command.node, command.count)
    for job_id, reported in command.directories:
        if (job := cluster.jobs.get(job_id)) is None:
            continue
        known = {directory.rank: directory for directory in job.directories}
        earlier = known.get(reported.rank)
        if earlier is not None and earlier.run > reported.run:
            continue
        if earlier is not None and earlier.node != reported.node and (count := counts.get(earlier.node)):
            counts = counts.set(earlier.node, count.with_(jobs=max(0, count.jobs - 1)))
        known[reported.rank] = _with_earlier_copy(reported, earlier)
        cluster = put_job(cluster, job.with_(directories=tuple(known[rank] for rank in sorted(known))))
    for name in [name for name in counts if name not in cluster.nodes]:
        counts = counts.delete(name)
    effects = (ScheduleSoon(),) if _may_release_job(cluster, command) else ()
    return Outcome(cluster.with_(copy_counts=counts), effects=effects)


def _may_release_job(cluster: Cluster, command: RecordCopies) -> bool:
    """Return whether a report is about a pending job, which may have been waiting for its copy."""
    return any((job := cluster.jobs.get(job_id)) is not None and job.is_pending for job_id, _ in command.directories)


def _with_earlier_copy(reported: JobDirectory, earlier: JobDirectory | None) -> JobDirectory:
    """Keep the copy from which a run has started until it has its own, unless it cannot make one."""
    if reported.holder or earlier is None or (reported.problem and earlier.node != reported.node):
        return reported
    if reported.problem and earlier.holder == reported.node:
        return reported
    return reported.with_(holder=earlier.holder, generation=earlier.generation, made_s=earlier.made_s)


def is_up(cluster: Cluster, name: str) -> bool:
    """Return whether a node exists and responds. A drained one still serves its files."""
    return name in cluster.nodes and cluster.nodes[name].is_up


def find_holders(cluster: Cluster, origin: str, limit: int, in_use: Container[str] = ()) -> list[Node]:
    """Return the next nodes after `origin` that are up, and those `in_use`. If none is up, return one that is not.

    A cluster under a slurm.conf has none, and so has one whose nodes all run on one machine.
    """
    if not cluster.settings.has_lab_defaults:
        return []
    up = list(islice((node for node in _other_machines(cluster, origin) if node.is_up), limit))
    if up and not in_use:
        return up
    others = [node for node in _other_machines(cluster, origin) if node not in up]
    return [*up, *(node for node in others if node.name in in_use)] or others[:1]


def _other_machines(cluster: Cluster, origin: str) -> Iterator[Node]:
    own, order = cluster.nodes.get(origin), cluster.node_order
    start = own.index + 1 if own else 0
    for node in filter(None, map(cluster.nodes.get, chain(order[start:], order[:start]))):
        if node.facts and node.facts.is_flurm and not (own and _machine_of(node) == _machine_of(own)):
            yield node


def _machine_of(node: Node) -> str:
    return node.address or node.hostname or node.name


def node_to_exclude(cluster: Cluster, directory: JobDirectory) -> str | None:
    """Return the node by whose exclusion the owner gives up a directory, or None if no node can have it any more."""
    # If both have left the cluster, a machine that is off may have been given the copy.
    silent = (node.name for node in _other_machines(cluster, directory.node) if directory.holder and not node.is_up)
    return next(chain((name for name in (directory.node, directory.holder) if name in cluster.nodes), silent), None)


def is_given_up(cluster: Cluster, job: Job, directory: JobDirectory) -> bool:
    """Return whether a job may start without a directory if its copy cannot be restored."""
    name = node_to_exclude(cluster, directory)
    excluded = existing_node_mask(cluster, job.spec.excluded_nodes) if job.spec.excluded_nodes else 0
    return name is None or bool(excluded >> cluster.nodes[name].index & 1)


def unmovable_directories(cluster: Cluster, job: Job) -> list[JobDirectory]:
    """Return the directories whose newest files that can be had are not in a copy that can be reached."""

    def can_move(directory: JobDirectory) -> bool:
        has_newer_files = is_up(cluster, directory.node) and not directory.is_final
        return directory.is_shared or (is_up(cluster, directory.holder) and not has_newer_files)

    return [item for item in job.directories if not (can_move(item) or is_given_up(cluster, job, item))]


def count_single_copies(cluster: Cluster) -> dict[str, CopyCount]:
    """Return the count of each node with jobs that have one copy. A holder counts those whose node is down."""
    counts = {name: count for name, count in sorted(cluster.copy_counts.items()) if name in cluster.nodes}
    return {name: count for name, count in counts.items() if count.single > 0}
