"""Explanations of a job that its nodes have not cleaned up yet, and of the jobs that wait for those nodes.

The controller knows only that a node has not reported the end of its cleanup, not which part of it is still running.
"""

from flurm.core.fencing.lost_runs import unconfirmed_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.state_cache import StateCache
from flurm.core.select.demand import demand_of
from flurm.core.select.gres_request import InvalidGresError
from flurm.core.select.node_names import NodeListError, compress
from flurm.core.select.request import resource_request_of
from flurm.sched.diagnostics.why_resources import matching_nodes
from flurm.util.terminal_text import pluralize

SLOW_CLEANUP_S = 60
"""A cleanup that takes this long probably hangs."""
MAX_NODES_NAMED = 16
_CAUSES = "the Epilog is still running, or processes have not exited"
_NODES_IN_CLEANUP = StateCache[int, list[Node]]("nodes")
"""The nodes by partition mask, so that explaining many jobs scans a partition once."""


def describe_own_cleanup(cluster: Cluster, job: Job, now_s: int) -> str:
    """Describe what keeps a job COMPLETING, as a clause."""
    elapsed_s = now_s - _run_end_s(job)
    if job.completing:
        return _describe_cleanup(cluster.nodes_in(job.completing), "its run, which", elapsed_s)
    if job.epilog_run:
        return f"EpilogSlurmctld has not finished for its run, which ended {_format_duration(elapsed_s)} ago"
    return "the lease of its run has not been released and has not expired (--fence)"


def describe_lost_run(cluster: Cluster, job: Job, command_line_id: str) -> str | None:
    """Describe a requeued job that waits for the nodes that it has lost, as a predicate. Return None for any other."""
    if not (nodes := [cluster.nodes[name] for name in unconfirmed_nodes(cluster, job)]):
        return None
    return (
        f"was requeued, but its previous run may still be running: {_format_subject(nodes)} not confirmed its end. The "
        "job starts again once each such node answers, has rebooted or is deleted. If you know that the run is gone, "
        f"or accept two runs at once, run `flurm retry --force {command_line_id}`"
    )


def describe_silent_nodes(cluster: Cluster, job: Job) -> str | None:
    """Describe a running job with nodes that do not respond, as a predicate. Return None if all of them do."""
    nodes = filter(None, map(cluster.nodes.get, job.node_names))
    if not (silent := [node for node in nodes if node.flags & NodeFlag.NO_RESPOND]):
        return None
    return (
        f"is listed as RUNNING, but {_format_subject(silent)} stopped responding and may be off or cut off. Unless "
        "that changes soon, the run counts as lost, and `flurm why` then says how the job continues"
    )


def nodes_in_cleanup(cluster: Cluster, job: Job, partition: Partition) -> list[Node]:
    """Return the nodes in service that suit a pending job but have not finished cleaning up after earlier jobs."""
    cache = _NODES_IN_CLEANUP.for_state(cluster)
    if (nodes := cache.get(partition.node_mask)) is None:
        nodes = cache[partition.node_mask] = [
            node
            for node in cluster.nodes_in(partition.node_mask)
            if (node.completing_jobs or node.lost) and node.is_up and not node.is_out_of_service
        ]
    try:
        return nodes and matching_nodes(
            cluster, demand_of(cluster, resource_request_of(job.spec), partition), partition, nodes
        )
    except KeyError, NodeListError, InvalidGresError:  # The job requests what the cluster no longer has.
        return []


def describe_others_cleanup(cluster: Cluster, nodes: list[Node], now_s: int) -> str:
    """Describe the result of `nodes_in_cleanup`, as a clause."""
    if completing := [node for node in nodes if node.completing_jobs]:
        oldest_s = min(_run_end_s(cluster.jobs[job_id]) for node in completing for job_id in node.completing_jobs)
        return _describe_cleanup(completing, "a job that", now_s - oldest_s)
    return f"{_format_subject(nodes)} not finished cleaning up after jobs that were lost in an outage ({_CAUSES})"


def _describe_cleanup(nodes: list[Node], predecessor: str, elapsed_s: int) -> str:
    text = (
        f"{_format_subject(nodes)} not finished cleaning up after {predecessor} ended {_format_duration(elapsed_s)} ago"
    )
    if not any(node.is_up for node in nodes):
        return f"{text} (not responding)"
    advice = "; an administrator can kill a hung Epilog on the node, and limit its time with EpilogTimeout"
    text += f" ({_CAUSES})"
    return text + advice if elapsed_s >= SLOW_CLEANUP_S else text


def _run_end_s(job: Job) -> int:
    """Return when a completing job's run ended. A requeued job has that time only in its history."""
    return job.end_s if job.state.is_finished or not job.runs else job.runs[-1].end_s


def _format_subject(nodes: list[Node]) -> str:
    """Format the start of a clause, such as "n1 has" or "n[1-16] and 4 more have"."""
    others = len(nodes) - MAX_NODES_NAMED
    names = compress([node.name for node in nodes[:MAX_NODES_NAMED]]) + (f" and {others} more" if others > 0 else "")
    return f"{names} {'has' if len(nodes) == 1 else 'have'}"


def _format_duration(seconds: int) -> str:
    return pluralize(max(0, seconds), "second") if seconds < 120 else pluralize(seconds // 60, "minute")
