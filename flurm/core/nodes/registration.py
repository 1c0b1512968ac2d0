"""Node registration, unresponsive nodes, and the handling of jobs on failed nodes."""

from flurm.core.commands import NodesMissing, NodesResponded, RegisterNode
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import (
    Effect,
    LaunchBatch,
    PingNodes,
    RequestRegistrationLater,
    ScheduleSoon,
    SrunEvent,
    TerminateJob,
)
from flurm.core.fencing import leases, lost_runs
from flurm.core.jobs import expedite, hetjob, interactive, lifecycle, resize, retries
from flurm.core.nodes import architecture, gres_validation, job_boots, reboots
from flurm.core.nodes import dynamic as dynamic_nodes
from flurm.core.nodes.drain import is_drained_or_failing, is_quarantined
from flurm.core.nodes.numbering import is_dynamic
from flurm.core.nodes.power import jobs as power_jobs
from flurm.core.nodes.power import states as power
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Reason, Refusal
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.occupancy import vacate_node
from flurm.core.records.tables import put_job, put_node
from flurm.core.scripts import mail
from flurm.core.steps import completion
from flurm.core.steps import lifecycle as step_lifecycle

NOT_RESPONDING = "Not responding"
AUTOMATIC_DOWN_REASONS = (NOT_RESPONDING, "Node unexpectedly rebooted")
"""The reasons that the controller sets by itself and clears when the node returns."""
_MAX_RECHECK_DELAY_S = 60
"""The longest delay before a node is asked to register again, regardless of its clock."""


def register(cluster: Cluster, command: RegisterNode) -> Outcome:
    """Validate a node's registration, update its state and reconcile its jobs.

    A DOWN node that still runs jobs it lost stays DOWN until they are gone, so that a requeued job cannot meet its
    earlier run. Registrations from nodes that are powering down are ignored.
    """
    if command.name in cluster.nodes and cluster.nodes[command.name].flags & NodeFlag.POWERING_DOWN:
        return Outcome(cluster)
    joined = (
        dynamic_nodes.join(cluster, command.dynamic_node, command.now_s)
        if command.dynamic_node is not None
        else cluster
    )
    node = joined.nodes.get(command.name) if joined is not None else None
    if joined is None or node is None:
        return rejected(cluster, Refusal.NO_SUCH_NODE)
    before, cluster = cluster.nodes.get(command.name), joined
    has_powered_up, node = bool(node.sleep), _with_reported_facts(node, command)
    if command.topology not in (None, node.topology):
        node, cluster = node.with_(topology=command.topology), cluster.with_(shape_version=cluster.shape_version + 1)
    node = job_boots.on_registration(cluster, cluster.nodes[node.name], node)
    cluster, node = architecture.on_registration(cluster, cluster.nodes[node.name], node, command.now_s)
    if _changes_matching_jobs(cluster, cluster.nodes[node.name], node):
        cluster = cluster.with_(shape_version=cluster.shape_version + 1)
    fault, drain_reason = (
        command.topology_fault
        or _check_resources(cluster, node.with_(used_gres=()) if has_powered_up else node, command),
        command.drain_reason,
    )
    if (
        fault is None
        and command.reported_gres not in (None, node.reported_gres)
        and (command.reported_gres or node.reported_gres or node.gres)
    ):
        drain_reason = drain_reason or gres_validation.lost_devices_reason(node, command.reported_gres or ())
        node, cluster = (
            node.with_(reported_gres=command.reported_gres),
            cluster.with_(shape_version=cluster.shape_version + 1),
        )
    node = (
        _apply_valid_registration(cluster, node, command)
        if fault is None
        else mark_invalid(cluster, node, fault, command.now_s)
    )
    if before is not None and before.facts is None:
        node = clear_configured_reason(cluster, node)
    if drain_reason is not None:
        node = lifecycle.with_drain(cluster, node, drain_reason, command.now_s)
    if not node.last_busy_s:
        node = node.with_(last_busy_s=command.now_s)
    if _has_claimed_address(before, node, command):
        cluster = displace_other_nodes(cluster, node, command.now_s)
    outcome = _store_and_reconcile(cluster, before, node, command, has_powered_up)
    outcome = _complete_backdating(outcome, command)
    if has_changed_runtime(outcome.cluster, joined.nodes[node.name], node):
        outcome = outcome._replace(cluster=outcome.cluster.with_(daemons_version=outcome.cluster.daemons_version + 1))
    if node.lacks_supervision == joined.nodes[node.name].lacks_supervision:
        return outcome
    cluster, effects = handle_daemon_change(outcome.cluster, node.name, command.now_s)
    return outcome._replace(cluster=cluster, effects=(*outcome.effects, *effects))


@versioned
def has_changed_runtime(cluster: Cluster, before: Node, node: Node) -> bool:
    """Return whether a registration changes which jobs with a container image a node can run."""
    return node.image_support != before.image_support


def _has_claimed_address(before: Node | None, node: Node, command: RegisterNode) -> bool:
    """Return whether a registration's connection gave the node an address that it did not hold until now."""
    if command.reached_at is None and not (command.dynamic_node is not None and is_dynamic(node)):
        return False
    return before is None or before.facts is None or before.is_displaced or before.endpoint != node.endpoint


@versioned
def displace_other_nodes(cluster: Cluster, node: Node, now_s: int) -> Cluster:
    """Mark the nodes that used to have this node's address as not responding, and stop contacting them.

    Such a node keeps its jobs if it registers from a new address. Otherwise heartbeats set it DOWN.
    """
    endpoint = node.endpoint
    names = sorted(
        other.name
        for other in cluster.nodes.values()
        if other.facts is not None and not other.sleep and other.name != node.name and other.endpoint == endpoint
    )
    for name in names:
        cluster = put_node(cluster, cluster.nodes[name].with_(displaced_from=endpoint))
    return handle_not_responding(cluster, NodesMissing(tuple(names), now_s=now_s)).cluster if names else cluster


def _changes_matching_jobs(cluster: Cluster, before: Node, node: Node) -> bool:
    """Return whether a registration changes the features or Extra data by which jobs select the node."""
    has_new_extra = cluster.settings.has_extra_constraints and before.extra != node.extra
    return has_new_extra or (before.features, before.active_features) != (node.features, node.active_features)


@versioned
def handle_daemon_change(cluster: Cluster, name: str, now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Note that a node gained or lost support for fencing and stall detection, and evict the jobs that lost it."""
    node = cluster.nodes[name]
    evicted = tuple(
        job_id for job_id in node.jobs if node.lacks_supervision and cluster.jobs[job_id].spec.needs_supervision
    )
    return evict_jobs(cluster.with_(daemons_version=cluster.daemons_version + 1), name, evicted, now_s)


def _with_reported_facts(node: Node, command: RegisterNode) -> Node:
    """Mark a registering node as responding and powered up, and copy what its daemon reports.

    That is its hardware and daemon details, fields such as InstanceId, and a CLOUD node's address.
    """
    flags = node.flags & ~(NodeFlag.NO_RESPOND | NodeFlag.POWERED_DOWN)
    node = node.with_(facts=command.facts, flags=flags, displaced_from=None)
    node = power.mark_powered_up(node.with_(**command.labels) if command.labels else node, command.now_s)
    if command.reached_at is None:
        return node
    return node.with_(address=command.reached_at[0], hostname=command.reached_at[1], has_reported_address=True)


def _apply_valid_registration(cluster: Cluster, node: Node, command: RegisterNode) -> Node:
    """Update the state of a node that registered with all its configured resources."""
    if node.flags & NodeFlag.INVALID_REG:
        node = clear_invalid(cluster, node)
    if reboots.is_awaiting_boot(node, command.facts.boot_s):
        return node  # it has not rebooted yet
    if node.flags & NodeFlag.REBOOT_ISSUED:
        return reboots.complete_reboot(cluster, node, command.now_s)
    is_clean = node.state is not NodeState.DOWN or set(command.jobs) <= set(node.jobs)
    return return_to_service(cluster, node) if is_clean else node


def _store_and_reconcile(
    cluster: Cluster, before: Node | None, node: Node, command: RegisterNode, has_powered_up: bool
) -> Outcome:
    """Store a registered node, and reconcile its jobs and steps with those that the daemon reports."""
    lost, died = (
        step_lifecycle.find_lost_steps(cluster, node, command),
        step_lifecycle.jobs_with_dead_steps(cluster, node, command),
    )
    if node == before and not command.startup and set(node.jobs) == set(command.jobs) and not (lost or died):
        return Outcome(cluster)
    cluster = put_node(cluster, node).with_(nodes_changed_s=command.now_s)
    if before is not None and before.facts is not None and before.facts.daemon_start_s != command.facts.daemon_start_s:
        cluster = _reset_prolog_requests(cluster, node)
    cluster, eviction_effects = (
        _handle_power_up(cluster, node, command)
        if has_powered_up
        else _fail_jobs_after_restart(cluster, node, died, command)
    )
    cluster, effects = _reconcile_jobs(cluster, cluster.nodes[node.name], command)
    for step in (end for end in lost if end.job_id not in died):
        outcome = step_lifecycle.handle_ended(cluster, step, is_lost=True)
        cluster, effects = outcome.cluster, (*effects, *outcome.effects)
    return Outcome(cluster, effects=(*eviction_effects, *effects, ScheduleSoon()))


def _reset_prolog_requests(cluster: Cluster, node: Node) -> Cluster:
    """Mark a node's Prolog requests as not accepted, because a restarted daemon has lost them."""
    for job in (cluster.jobs[job_id] for job_id in node.jobs):
        if job.prolog_accepted >> node.index & 1:
            cluster = put_job(cluster, job.with_(prolog_accepted=job.prolog_accepted & ~(1 << node.index)))
    return cluster


def _handle_power_up(cluster: Cluster, node: Node, command: RegisterNode) -> tuple[Cluster, tuple[Effect, ...]]:
    """Evict waiting jobs from a newly powered node that lacks their resources or still has an earlier run."""
    if node.flags & NodeFlag.INVALID_REG:
        return evict_jobs(cluster, node.name, node.jobs, command.now_s)
    cluster, lacking_devices = power_jobs.assign_detected_devices(cluster, node)
    evicted = tuple(job_id for job_id in node.jobs if job_id in lacking_devices or job_id in command.jobs)
    return evict_jobs(cluster, node.name, evicted, command.now_s)


def _fail_jobs_after_restart(
    cluster: Cluster, node: Node, job_ids: tuple[int, ...], command: RegisterNode
) -> tuple[Cluster, tuple[Effect, ...]]:
    """Handle jobs whose steps died in a node restart as if the node had been set DOWN."""
    effects: list[Effect] = []
    for job_id in job_ids:
        if not (job := cluster.jobs[job_id]).is_completing:
            lost_s = _lost_at_s(job, command.last_alive_s, command.now_s)
            cluster, _, new_effects = _handle_node_failure(cluster, job, cluster.nodes[node.name], lost_s)
            effects += new_effects
    return cluster, tuple(effects)


def _lost_at_s(job: Job, last_alive_s: int, now_s: int) -> int:
    """Return when a run that a node has lost ended. An outage that began after `last_alive_s` is not run time."""
    return max(last_alive_s, job.queued_s, job.suspension.since_s) if 0 < job.start_s <= last_alive_s else now_s


def _complete_backdating(outcome: Outcome, command: RegisterNode | NodesMissing) -> Outcome:
    """End the other hetjob components of runs that ended in an outage, and date the change for polling clients."""
    if not command.last_alive_s:
        return outcome
    outcome = hetjob.propagate_changes(outcome, command.last_alive_s)
    return outcome._replace(cluster=outcome.cluster.with_(jobs_changed_s=command.now_s, nodes_changed_s=command.now_s))


def evict_jobs(cluster: Cluster, name: str, job_ids: tuple[int, ...], now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Requeue the given jobs of a node, or fail those that cannot be requeued, without setting it DOWN."""
    effects: list[Effect] = []
    for job in (cluster.jobs[job_id] for job_id in job_ids if not cluster.jobs[job_id].is_completing):
        cluster, _, new_effects = requeue_or_fail(cluster, job, (name,), now_s)
        effects += (*interactive.notify_client(job, SrunEvent.NODE_LOST, name), *new_effects)
    return cluster, tuple(effects)


def _check_resources(cluster: Cluster, node: Node, command: RegisterNode) -> str | None:
    """Return a drain reason if a node reports less CPU, memory, disk or GRES than configured, else None."""
    facts = command.facts
    if facts.cpus < node.cpus:
        return f"Low socket*core*thread count, Low CPUs (reported:{facts.cpus} < configured:{node.cpus})"
    if 100 * facts.real_memory_mib < (min_percent := command.min_memory_percent) * node.real_memory_mib:
        return (
            f"Low RealMemory (reported:{facts.real_memory_mib} < {min_percent:.2f}% of "
            f"configured:{node.real_memory_mib})"
        )
    if 100 * facts.tmp_disk_mib < min_tmp_disk_percent(cluster, command) * node.tmp_disk_mib:
        return f"Low TmpDisk (reported:{facts.tmp_disk_mib} < configured:{node.tmp_disk_mib})"
    return None if command.reported_gres is None else gres_validation.validate(node, command.reported_gres)


@versioned
def min_tmp_disk_percent(cluster: Cluster, command: RegisterNode) -> float:
    """Return the percentage of its TmpDisk that a node must have. The size of a tmpfs follows that of the memory."""
    return command.min_memory_percent if cluster.settings.has_lab_defaults else 100


@versioned
def mark_invalid(cluster: Cluster, node: Node, fault: str, now_s: int) -> Node:
    """Drain a node with INVALID_REG, remembering whether it was already drained."""
    was_drained = node.flags & NodeFlag.DRAIN and (node.stays_drained or not node.flags & NodeFlag.INVALID_REG)
    return node.with_(
        state=NodeState.IDLE if node.state is NodeState.UNKNOWN else node.state,
        flags=node.flags | NodeFlag.DRAIN | NodeFlag.INVALID_REG,
        stays_drained=bool(was_drained) and not is_quarantined(cluster, node),
        reason=fault, reason_s=now_s, reason_uid=cluster.settings.slurm_user_id,
    )  # fmt: skip


@versioned
def clear_invalid(cluster: Cluster, node: Node) -> Node:
    """Clear INVALID_REG and the drain that it caused. A node that stays out of service keeps its reason."""
    cleared = NodeFlag.INVALID_REG | (NodeFlag.NONE if node.stays_drained else NodeFlag.DRAIN)
    node = node.with_(flags=node.flags & ~cleared, stays_drained=False)
    return node if node.is_out_of_service else node.with_(reason=None, reason_s=0)


@versioned
def return_to_service(cluster: Cluster, node: Node) -> Node:
    """Make a registered node IDLE if it is UNKNOWN or FUTURE, or DOWN and ReturnToService allows it."""
    if node.state in (NodeState.UNKNOWN, NodeState.FUTURE):
        return node.with_(state=NodeState.IDLE)
    if node.state is NodeState.DOWN:
        policy = cluster.settings.return_to_service
        if policy == 2 or (policy == 1 and node.reason in AUTOMATIC_DOWN_REASONS):
            keep_reason = is_drained_or_failing(cluster, node)
            return node.with_(
                state=NodeState.IDLE,
                reason=node.reason if keep_reason else None,
                reason_s=node.reason_s if keep_reason else 0,
            )
    return node


@versioned
def clear_configured_reason(cluster: Cluster, node: Node) -> Node:
    """Clear a node's configured reason on its first registration, unless it stays out of service."""
    return node if node.is_out_of_service or node.reboot is not None else node.with_(reason=None)


def _reconcile_jobs(cluster: Cluster, node: Node, command: RegisterNode) -> tuple[Cluster, tuple[Effect, ...]]:
    """Compare the daemon's jobs with the state, and relaunch, requeue or terminate jobs where they differ."""
    effects: list[Effect] = []
    reported = set(command.jobs)
    recheck_s = 0
    for job_id in node.jobs:
        job = cluster.jobs[job_id]
        node_bit = 1 << node.index
        if job.prolog_nodes & node_bit and job.launch != "prolog":
            effects.append(LaunchBatch(job_id))  # a restarted daemon would never report the Prolog
        if job.completing & node_bit:
            effects.append(TerminateJob(job_id, (node.name,)))
        elif job.launch == "wanted" and job.batch_host == node.name:
            effects.append(LaunchBatch(job_id))
        elif job.launch == "prolog":
            continue
        elif job_id not in reported and job.launch == "sent" and job.batch_host == node.name:
            # The batch host must know a launched batch job. Other jobs have nothing on their nodes between steps.
            if job.start_s < command.since_s:
                outcome = requeue_or_fail(
                    cluster, job, (node.name,), _lost_at_s(job, command.last_alive_s, command.now_s)
                )
                cluster = outcome.cluster
                effects.extend(outcome.effects)
            else:
                recheck_s = max(recheck_s, job.start_s - command.since_s + 1)
    allocated = set(node.jobs)
    for job_id in sorted((reported | set(node.lost)) - allocated):
        effects.append(TerminateJob(job_id, (node.name,)))
    if step_lifecycle.jobs_unknown_to_flurmd(
        cluster, node, command, command.now_s
    ):  # their launches may still be in flight
        recheck_s = max(recheck_s, command.facts.daemon_start_s - command.since_s + 1)
    if recheck_s:
        effects.append(RequestRegistrationLater(node.name, min(recheck_s, _MAX_RECHECK_DELAY_S)))
    return cluster, tuple(effects)


def _handle_node_failure(cluster: Cluster, job: Job, node: Node, now_s: int, *, may_requeue: bool = True) -> Outcome:
    """Notify a job's sruns of a failed node, then shrink the job if allowed, or else requeue or fail it."""
    notifications = (
        *completion.notify_node_failure(cluster, job.id, node.name),
        *interactive.notify_client(job, SrunEvent.NODE_LOST, node.name),
    )
    if resize.survives_node_failure(cluster, job, node.name):
        outcome = resize.remove_failed_nodes(cluster, job, (node.name,), now_s)
    else:
        outcome = requeue_or_fail(cluster, job, (node.name,), now_s, may_requeue=may_requeue)
    return outcome._replace(effects=(*notifications, *outcome.effects))


def requeue_or_fail(
    cluster: Cluster, job: Job, names: tuple[str, ...], now_s: int, *, may_requeue: bool = True
) -> Outcome:
    """Retry or requeue a job that lost the named nodes if allowed, or else end it as NODE_FAIL."""
    cluster = leases.revoke(cluster, job.id)
    if may_requeue and retries.should_retry(cluster, job, RunCause.NODE_FAILURE):
        return lifecycle.retry(cluster, job, RunCause.NODE_FAILURE, now_s, names)
    power_saving = cluster.settings.power
    never_launched = (
        power_saving is not None
        and power_saving.requeues_always
        and job.awaits_power_up
        and any(cluster.nodes[name].sleep for name in names)
        and not job.is_interactive
    )
    if (job.can_requeue or never_launched) and may_requeue and not retries.covers(cluster, job, RunCause.NODE_FAILURE):
        cluster = cluster if job.awaits_power_up else mail.notify_run_failed(cluster, job, JobState.NODE_FAIL, now_s)
        return requeue_for_lost_node(cluster, job, names, now_s)
    return lifecycle.finish(cluster, job, "lose node", now_s, reason=Reason.NODE_DOWN, failed_nodes=names)


@versioned
def requeue_for_lost_node(cluster: Cluster, job: Job, names: tuple[str, ...], now_s: int) -> Outcome:
    """Requeue a job that lost a node. It shows the reason NodeDown while it is COMPLETING."""
    return lifecycle.requeue(
        cluster,
        job,
        now_s,
        reason=Reason.NODE_DOWN,
        delay=retries.needs_requeue_delay(cluster, job),
        cause=RunCause.NODE_FAILURE,
        failed_nodes=names,
    )


def handle_responding(cluster: Cluster, command: NodesResponded) -> Outcome:
    """Clear NO_RESPOND on nodes. A node that was set DOWN must still register before it is used."""
    changed = False
    for name in command.names:
        node = cluster.nodes.get(name)
        if node is not None and node.flags & NodeFlag.NO_RESPOND:
            cluster = put_node(cluster, node.with_(flags=node.flags & ~NodeFlag.NO_RESPOND))
            changed = True
    if not changed:
        return Outcome(cluster)
    return Outcome(cluster.with_(nodes_changed_s=command.now_s), effects=(PingNodes(command.names), ScheduleSoon()))


def handle_not_responding(cluster: Cluster, command: NodesMissing) -> Outcome:
    """Mark nodes as not responding, and set them DOWN if requested. A drained node keeps its reason."""
    effects: list[Effect] = []
    for name in command.names:
        node = cluster.nodes.get(name)
        if node is None or node.state is NodeState.DOWN or node.sleep or node.is_powered_off or node.is_booting_for_job:
            continue
        cluster, job_effects = mark_not_responding(cluster, node, command)
        effects.extend(job_effects)
    outcome = Outcome(cluster.with_(nodes_changed_s=command.now_s), effects=(*effects, ScheduleSoon()))
    return _complete_backdating(outcome, command)


@versioned
def mark_not_responding(cluster: Cluster, node: Node, command: NodesMissing) -> tuple[Cluster, tuple[Effect, ...]]:
    """Set NO_RESPOND on one node, and set it DOWN if requested. A FUTURE node is not expected to respond."""
    if node.state is NodeState.FUTURE:
        return cluster, ()
    node = node.with_(flags=node.flags | NodeFlag.NO_RESPOND)
    cluster = put_node(cluster, node)
    if not command.down:
        return cluster, ()
    keep_reason = is_drained_or_failing(cluster, node) and node.reason
    reason = None if keep_reason else command.reason
    return set_down(cluster, node, reason, 0, command.now_s, last_alive_s=command.last_alive_s)


def set_down(
    cluster: Cluster,
    node: Node,
    reason: str | None,
    user_id: int,
    now_s: int,
    *,
    may_requeue: bool = True,
    last_alive_s: int = 0,
) -> tuple[Cluster, tuple[Effect, ...]]:
    """Set a node DOWN and free its resources. Its jobs shrink, are requeued or fail."""
    node = node.with_(
        state=NodeState.DOWN, reason=reason or node.reason, reason_s=now_s if reason else node.reason_s,
        reason_uid=user_id if reason else node.reason_uid,
    )  # fmt: skip
    cluster = put_node(cluster, node)
    effects: list[Effect] = []
    for job_id in node.jobs:
        cluster, _, job_effects = lose_node(
            cluster, job_id, node, now_s, may_requeue=may_requeue, last_alive_s=last_alive_s
        )
        effects += job_effects
    return cluster, tuple(effects)


def lose_node(
    cluster: Cluster, job_id: int, node: Node, now_s: int, *, may_requeue: bool = True, last_alive_s: int = 0
) -> Outcome:
    """Take a job off a failed node without waiting for its cleanup. The job shrinks, is requeued or fails."""
    job, outcome = cluster.jobs[job_id], Outcome(cluster)
    if not job.completing:
        lost_s = _lost_at_s(job, last_alive_s, now_s)
        outcome = _handle_node_failure(cluster, job, node, lost_s, may_requeue=may_requeue)
        if resize.survives_node_failure(cluster, job, node.name):
            return outcome
        cluster = outcome.cluster
    was_launched = job.launch != "prolog"
    released = release_dead_node(cluster, cluster.jobs[job_id], cluster.nodes[node.name], now_s, was_launched)
    return released._replace(effects=(*outcome.effects, *released.effects))


def release_dead_node(cluster: Cluster, job: Job, node: Node, now_s: int, was_launched: bool = True) -> Outcome:
    """Release a dead node from a completing job. The node must still clean up the job before it is reused."""
    cluster = vacate_node(cluster, job, node.with_(lost=(*node.lost, job.id)), now_s)
    job = lost_runs.with_lost_node(cluster, job, node) if was_launched else job
    job = expedite.release_after_node_fault(cluster, job)
    job = lifecycle.clear_completing_if_done(cluster, job.with_(completing=job.completing & ~(1 << node.index)), now_s)
    return Outcome(put_job(cluster, job))
