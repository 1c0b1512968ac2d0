"""The rules of machine version 6 that version 7 changed."""

from collections.abc import Container

from flurm.core.commands import QuarantineNode
from flurm.core.nodes.health.quarantine import quarantine_hold_time_s
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.nodes import Node
from flurm.core.records.steps import JobSteps, Step


def hold_time_s(cluster: Cluster, command: QuarantineNode) -> int | None:
    """Treat every drain as a quarantine, since there is no separate GPU health check."""
    return quarantine_hold_time_s(cluster, command)


def displace_other_nodes(cluster: Cluster, node: Node, now_s: int) -> Cluster:
    """Keep contacting a node at an address that another node has taken over."""
    return cluster


def can_hide_dead_node(cluster: Cluster, cause: RunCause) -> bool:
    """Probe nodes only after a script has failed."""
    return cause in (RunCause.EXIT, RunCause.STALL)


def record_step_end(cluster: Cluster, steps: JobSteps, step: Step) -> JobSteps:
    """Keep nothing of a step that has failed."""
    return steps


def is_removed(cluster: Cluster, name: str, nodes_before: Container[str]) -> bool:
    """Count a node that was deleted earlier too, so that a restart fails the pending jobs that require it."""
    return name not in cluster.nodes


def resume_activates_features(cluster: Cluster) -> bool:
    """Return False: ResumeProgram only powers nodes up."""
    return False


def replace_allocated_nodes(cluster: Cluster, now_s: int) -> Outcome:
    """Leave the replacement of a reservation's busy nodes to the next tick."""
    return Outcome(cluster)


def has_changed_runtime(cluster: Cluster, before: Node, node: Node) -> bool:
    """Return False: no job needs a container runtime."""
    return False
