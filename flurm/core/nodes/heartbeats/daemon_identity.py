"""Decides whether a registration comes from the daemon at the node's address.

A registration only shows that some daemon uses the node's name. It is unverified if the daemon sent it because no
controller contacts it, or if a new daemon reports unprompted that it lacks the node's jobs. It must not keep an
unreachable node up or end another daemon's jobs, so `liveness` defers it and queries the node's address instead.
"""

from flurm.core.commands import RegisterNode
from flurm.core.effects import Done, Rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Refusal
from flurm.core.records.nodes import Node
from flurm.core.records.steps import NO_STEPS

_OFFLINE_FLAGS = NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN | NodeFlag.REBOOT_ISSUED


def needs_verification(command: RegisterNode, node: Node, *, was_requested: bool) -> bool:
    """Return whether a registration may be from a daemon other than the one at the node's address."""
    if node.state is NodeState.FUTURE:  # It is never pinged, which must not bring it back into service.
        return command.no_controller_contact and not command.startup
    if not is_awake_flurmd(node) or node.is_displaced:
        return False
    is_unsolicited = command.startup or not was_requested
    if _is_from_other_address(command, node):
        return (command.no_controller_contact or is_unsolicited) and _may_be_former_instance(command, node)
    return command.no_controller_contact or (is_unsolicited and _is_new_and_lacks_jobs(command, node))


def may_have_orphan_jobs(command: RegisterNode, node: Node) -> bool:
    """Return whether a daemon that no controller contacts, and that is new to the node, reports jobs.

    Such jobs run on a host that used to be the node. They were declared lost and no RPC reaches them, so the reply to
    that daemon waits until the node's address has been queried, and instructs it to end them.
    """
    return command.no_controller_contact and bool(command.jobs) and is_new_daemon(command, node)


def reply_to_unverified(other: RegisterNode, command: RegisterNode, cluster: Cluster) -> Done | Rejected:
    """Return the reply to `other`, a deferred registration that may be from a second daemon.

    `command` is the registration that was then requested from the node's address. The reply is a rejection if `other`
    is not from the node's daemon. Its text lists the jobs whose steps must keep running on that host.
    """
    node = cluster.nodes[command.name]
    if is_new_daemon(command, node) or not is_new_daemon(other, node):
        return Done()
    running_steps = {
        (job_id, step.id)
        for job_id in node.jobs
        if cluster.jobs[job_id].state in (JobState.RUNNING, JobState.SUSPENDED)
        for step in cluster.steps.get(job_id, NO_STEPS).running
        if any(share.node == node.name for share in step.shares)
    }
    # Spare a running step that the node's own daemon lacks: srun may have started it at the old address.
    spared = sorted({job_id for job_id, _ in running_steps.intersection(other.steps).difference(command.steps)})
    return Rejected(Refusal.DUPLICATE_JOB_ID, ",".join(map(str, spared)) or None)


def conflict_warning(other: RegisterNode | None, command: RegisterNode, node: Node) -> str | None:
    """Return a warning if two daemons use a node's name or slurmd replaced a busy flurmd, else None.

    `command` is the accepted registration, and `other` an earlier one that was deferred because its sender was in
    doubt.
    """
    if other is None or other.facts.daemon_start_s == command.facts.daemon_start_s or command.startup:
        return _slurmd_takeover_warning(command, node)
    sender = other.reached_at[0] if other.reached_at else other.sender
    location = f" at {sender}" if sender else ""
    return (
        f"a second daemon{location} is registering under this node name, which the daemon at "
        f"{format_address(node)} already uses"
    )


def is_replacement_instance(command: RegisterNode, node: Node) -> bool:
    """Return whether a registration is from a cloud instance that may take over the node once the old one is gone."""
    return bool(command.startup or node.flags & NodeFlag.NO_RESPOND) and _is_from_other_address(command, node)


def is_flurmd_startup(command: RegisterNode) -> bool:
    """Return whether a starting flurmd sent the registration. slurmd also sets the flag whenever it is asked."""
    return command.startup and command.facts.is_flurm


def is_new_daemon(command: RegisterNode, node: Node) -> bool:
    """Return whether the registration's daemon start time differs from the one on record."""
    return node.facts is not None and command.facts.daemon_start_s != node.facts.daemon_start_s


def is_awake_flurmd(node: Node) -> bool:
    """Return whether the node runs flurmd and is not asleep, rebooting or FUTURE."""
    return (
        node.facts is not None and node.facts.is_flurm and not is_offline(node) and node.state is not NodeState.FUTURE
    )


def is_offline(node: Node) -> bool:
    """Return whether power saving or a reboot has stopped the node's daemon."""
    return bool(node.sleep or node.is_booting_for_job or node.flags & _OFFLINE_FLAGS)


def format_address(node: Node) -> str:
    """Return the `host:port` at which the controller contacts the node's daemon."""
    return node.endpoint


def _is_from_other_address(command: RegisterNode, node: Node) -> bool:
    """Return whether a CLOUD node's registration gives an address other than the one on record."""
    return command.reached_at is not None and command.reached_at[0] != node.address


def _may_be_former_instance(command: RegisterNode, node: Node) -> bool:
    """Return whether a registration from another address may come from an earlier instance of a cloud node.

    The node follows its known daemon to a new address. It switches to a different daemon immediately only if no job is
    lost, and either the daemon is starting or the node is not responding.
    """
    is_expected = command.startup or node.flags & NodeFlag.NO_RESPOND
    return is_new_daemon(command, node) and not (is_expected and set(node.jobs) <= set(command.jobs))


def _is_new_and_lacks_jobs(command: RegisterNode, node: Node) -> bool:
    """Return whether a new flurmd registers without some of the node's jobs."""
    joins, facts = command.dynamic_node, command.facts
    # A dynamic node that has moved is exempt, because nothing may be left at its old address.
    if command.drain_reason or (joins is not None and (joins.address, joins.port) != (node.address, node.port)):
        return False
    return facts.is_flurm and is_new_daemon(command, node) and not set(node.jobs) <= set(command.jobs)


def _slurmd_takeover_warning(command: RegisterNode, node: Node) -> str | None:
    """Return a warning if a slurmd has replaced a flurmd that had jobs, otherwise None.

    Jobs outlive their flurmd. A slurmd can only end them, and only if it uses the same spool directory.
    """
    old_facts, new_facts = node.facts, command.facts
    if (
        not node.jobs
        or old_facts is None
        or not old_facts.is_flurm
        or new_facts.is_flurm
        or old_facts.boot_s != new_facts.boot_s
    ):
        return None
    jobs = ", ".join(map(str, node.jobs))
    return (
        f"the node now runs slurmd, which cannot take over jobs started by flurmd (job {jobs}); these jobs are "
        "lost, so check that their processes have exited"
    )
