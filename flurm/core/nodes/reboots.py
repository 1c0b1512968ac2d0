"""Node reboots (`scontrol reboot`).

    REBOOT_REQUESTED  jobs still run; ASAP drains the node, otherwise new jobs may start
    REBOOT_ISSUED     no jobs run; the node is DOWN and the reboot request is sent
    complete          the node registers with a later boot time and enters `next_state`
    timed out         the node did not return within ResumeTimeout and stays DOWN

`RebootTick` is proposed when `is_tick_due` is true. An unsent request stays in the state (`Reboot.is_delivered`) across
leader changes. If the controller runs RebootProgram, it is queued in `flurm.core.scripts.prolog_epilog` instead.
Node reasons match slurmctld 22.05.
"""

from flurm.core.commands import RebootNodes, RebootSent, RebootTick
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, RebootNode, ScheduleSoon
from flurm.core.failover_grace import is_in_grace_period
from flurm.core.jobs import copies
from flurm.core.nodes.drain import is_drained_or_failing
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from flurm.core.records.nodes import Node, Reboot
from flurm.core.records.tables import put_node
from flurm.core.scripts.prolog_epilog import REBOOT, queue_program
from flurm.core.select.node_names import known_nodes

PROGRAM_TIMEOUT_S = 300
_FLAGS = NodeFlag.REBOOT_REQUESTED | NodeFlag.REBOOT_ISSUED
_NO_REBOOT = Reboot()
_UNPOWERED = NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN | NodeFlag.POWERING_UP


def request(cluster: Cluster, command: RebootNodes) -> Outcome:
    """Mark nodes to reboot once they are idle. Skip FUTURE, unpowered and already marked nodes."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.PERMISSION)
    names = known_nodes(cluster, command.names)
    if names is None:
        return rejected(cluster, Refusal.INVALID_NODE_NAME)
    for name in names:
        node = cluster.nodes[name]
        if node.reboot is None and node.state is not NodeState.FUTURE and not node.flags & _UNPOWERED:
            cluster = put_node(cluster, _mark_requested(node, command))
    return Outcome(cluster.with_(nodes_changed_s=command.now_s), effects=(ScheduleSoon(),))


def _mark_requested(node: Node, command: RebootNodes) -> Node:
    """Set REBOOT_REQUESTED and a reason on a node, and drain it for ASAP."""
    drains = command.asap and not node.flags & NodeFlag.DRAIN
    reboot = Reboot(
        asap=drains, next_state=command.next_state, action=command.action, controller_program=command.controller_program
    )
    flags = node.flags | NodeFlag.REBOOT_REQUESTED | (NodeFlag.DRAIN if drains else NodeFlag.NONE)
    node = node.with_(flags=flags, reboot=reboot)
    reason = command.reason or node.reason
    if not reason:
        reason = "Reboot ASAP" if command.asap else "reboot requested"
    if reason == node.reason:
        return node
    return node.with_(reason=reason, reason_s=command.now_s, reason_uid=command.user_id)


def cancel(cluster: Cluster, node: Node) -> Node | None:
    """Return the node without its pending reboot, or None if there is none or it was already issued."""
    if not node.flags & NodeFlag.REBOOT_REQUESTED or node.reboot is None:
        return None
    cleared = _FLAGS | (NodeFlag.DRAIN if node.reboot.asap else NodeFlag.NONE)
    node = node.with_(flags=node.flags & ~cleared, reboot=None)
    return _clear_reason_if_in_service(cluster, node)


def _clear_reason_if_in_service(cluster: Cluster, node: Node) -> Node:
    """Clear the node's reason unless it is drained, failing or DOWN."""
    if is_drained_or_failing(cluster, node) or node.state is NodeState.DOWN:
        return node
    return node.without_reason()


def without_reboot(node: Node) -> Node:
    """Return the node without any requested or issued reboot, for an administrative state change."""
    return node if node.reboot is None else node.with_(flags=node.flags & ~_FLAGS, reboot=None)


@versioned
def on_set_down(cluster: Cluster, node: Node) -> Node:
    """Adjust the reboot of a node that an administrator sets DOWN.

    A requested reboot still happens. An issued one is dropped, so that it does not return the node to service.
    """
    is_waiting = node.flags & NodeFlag.REBOOT_REQUESTED
    return node if is_waiting else without_reboot(node)


def is_tick_due(cluster: Cluster, now_s: int, leader_since_s: int = 0, *, has_other_work: bool = False) -> bool:
    """Return whether a node is ready for its requested reboot or has not returned from one in time.

    The result is False if a reboot would time out during the grace period after a leader change.
    """
    nodes = [cluster.nodes[name] for name in cluster.rebooting if name in cluster.nodes]
    late = [node.reboot for node in nodes if _is_reboot_overdue(cluster, node, now_s)]
    if any(reboot is not None and is_in_grace_period(reboot.issued_s, leader_since_s, now_s) for reboot in late):
        return False
    return has_other_work or bool(late) or any(_is_ready_to_reboot(cluster, node) for node in nodes)


def _is_ready_to_reboot(cluster: Cluster, node: Node) -> bool:
    """Return whether the node has a requested reboot, no jobs left and no copy to wait for."""
    is_idle = bool(node.flags & NodeFlag.REBOOT_REQUESTED) and not node.jobs and node.job_boot is None
    return is_idle and not jobs_awaited_for_copies(cluster, node)


def jobs_awaited_for_copies(cluster: Cluster, node: Node) -> list[int]:
    """Return the IDs of the jobs whose last files a node has to copy before its reboot."""
    if node.reboot is None or not node.reboot.awaits_copies:
        return []
    is_forced = node.reboot.is_forced
    if is_forced and not any(holder.is_up for holder in copies.find_holders(cluster, node.name, limit=1)):
        return []
    return [
        job.id
        for job in cluster.jobs.values()
        for directory in job.directories
        if directory.node == node.name and not (directory.is_final or directory.is_shared)
        if not (is_forced and directory.problem)
    ]


def _is_reboot_overdue(cluster: Cluster, node: Node, now_s: int) -> bool:
    """Return whether the node's reboot was issued more than ResumeTimeout, and its own timeout, ago."""
    reboot = node.reboot or _NO_REBOOT
    timeout_s = max(cluster.settings.resume_timeout_s, reboot.min_timeout_s)
    return bool(node.flags & NodeFlag.REBOOT_ISSUED) and now_s > reboot.issued_s + timeout_s


def tick(cluster: Cluster, command: RebootTick) -> Outcome:
    """Issue requested reboots to idle nodes, and set nodes DOWN that exceeded ResumeTimeout."""
    now_s, effects = command.now_s, []
    by_program: dict[str, list[str]] = {}
    for name in sorted(cluster.rebooting, key=lambda name: cluster.nodes[name].index):
        node = cluster.nodes[name]
        if _is_ready_to_reboot(cluster, node):
            assert node.reboot is not None
            program = node.reboot.controller_program if node.reboot.action else cluster.settings.reboot_program
            cluster = put_node(cluster, _mark_issued(cluster, node, now_s, is_sent=program is not None))
            if program is not None:
                by_program.setdefault(program, []).append(name)
            else:
                effects.append(RebootNode(name))
        elif _is_reboot_overdue(cluster, node, now_s):
            cluster = put_node(cluster, _mark_timed_out(node, now_s))
    for program, names in by_program.items():
        cluster = queue_program(
            cluster, REBOOT, (program,), now_s,
            arguments=(",".join(names),), limit_s=PROGRAM_TIMEOUT_S,
        )  # fmt: skip
    reboot_effects: tuple[Effect, ...] = tuple(effects)
    return Outcome(cluster.with_(nodes_changed_s=now_s), effects=(*reboot_effects, ScheduleSoon()))


def _mark_issued(cluster: Cluster, node: Node, now_s: int, *, is_sent: bool) -> Node:
    """Move a node from REBOOT_REQUESTED to REBOOT_ISSUED and set it DOWN."""
    node = node.with_(reason=reason_before_reboot(cluster, node))
    assert node.reboot is not None
    return node.with_(
        state=NodeState.DOWN,
        flags=node.flags & ~NodeFlag.REBOOT_REQUESTED | NodeFlag.REBOOT_ISSUED,
        reboot=node.reboot.with_(issued_s=now_s, is_delivered=is_sent),
        reason=_append_to_reason(node, "reboot issued"),
        reason_s=now_s,
    )


@versioned
def reason_before_reboot(cluster: Cluster, node: Node) -> str | None:
    """Return the reason that a node keeps through a reboot, without the notes of an earlier reboot."""
    return (node.reason or "").partition(" : reboot issued")[0]


def _mark_timed_out(node: Node, now_s: int) -> Node:
    """Abandon a node's reboot and leave it DOWN with "reboot timed out"."""
    asap = node.reboot is not None and node.reboot.asap
    cleared = _FLAGS | (NodeFlag.DRAIN if asap else NodeFlag.NONE)
    return node.with_(
        state=NodeState.DOWN,
        flags=node.flags & ~cleared,
        reboot=None,
        reason=_append_to_reason(node, "reboot timed out"),
        reason_s=now_s,
    )


def _append_to_reason(node: Node, note: str) -> str:
    """Return the node's reason with " : " and the note appended, or just the note if it has none."""
    return f"{node.reason} : {note}" if node.reason else note


def handle_sent(cluster: Cluster, command: RebootSent) -> Outcome:
    """Record that a reboot request was sent to a node. A report for an earlier reboot is ignored."""
    node = cluster.nodes.get(command.name)
    if node is not None and node.job_boot is not None and node.job_boot.issued_s == command.issued_s:
        return Outcome(put_node(cluster, node.with_(job_boot=node.job_boot.with_(is_delivered=True))))
    if node is None or node.reboot is None or node.reboot.issued_s != command.issued_s:
        return Outcome(cluster)
    return Outcome(put_node(cluster, node.with_(reboot=node.reboot.with_(is_delivered=True))))


def has_unsent_reboot(node: Node) -> bool:
    """Return whether the node's reboot is issued but the request has not been sent."""
    if node.job_boot is not None:
        return node.is_booting_for_job and not node.job_boot.is_delivered
    return node.reboot is not None and node.reboot.issued_s > 0 and not node.reboot.is_delivered


def is_awaiting_boot(node: Node, boot_s: int) -> bool:
    """Return whether the node has an issued reboot and has not booted since."""
    return node.reboot is not None and node.reboot.issued_s > 0 and boot_s <= node.reboot.issued_s


def complete_reboot(cluster: Cluster, node: Node, now_s: int) -> Node:
    """Clear the reboot of a node that has returned, and apply its `next_state`."""
    if node.reboot is None or not node.reboot.issued_s:
        return node
    reboot = node.reboot
    node = node.with_(flags=node.flags & ~_FLAGS, reboot=None)
    if reboot.next_state == "down":
        return node.with_(
            state=NodeState.DOWN,
            flags=node.flags & ~NodeFlag.DRAIN,
            reason=_append_to_reason(node, "reboot complete"),
            reason_s=now_s,
        )
    if reboot.asap or reboot.next_state == "resume":
        node = node.with_(flags=node.flags & ~NodeFlag.DRAIN)
    return _clear_reason_if_in_service(cluster, node.with_(state=NodeState.IDLE))
