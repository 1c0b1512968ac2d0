"""The rules of nodes: registration, silence, and what happens to the jobs on a node that is lost."""

from flurm.core.around import mail
from flurm.core.commands import NodesMissing, NodesResponded, RegisterNode
from flurm.core.effects import (
    AskAgain,
    Effect,
    LaunchBatch,
    News,
    PingNodes,
    ScheduleSoon,
    TerminateJob,
)
from flurm.core.jobs import allocators, lifecycle, shrinking, step_ends, steps
from flurm.core.nodes import dynamic as dynamic_nodes
from flurm.core.nodes import equipment, reboots
from flurm.core.nodes.barred import is_barred
from flurm.core.nodes.power import jobs as power_jobs
from flurm.core.nodes.power import states as power
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Reason, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.occupancy import vacate
from flurm.core.records.tables import put, put_node

NOT_RESPONDING = "Not responding"
LOST_REASONS = (NOT_RESPONDING, "Node unexpectedly rebooted")
"""Those that nobody has given, and that pass when the node is back."""
_ASK_AGAIN_S = 60
"""A node is asked again within this time, whatever its clock says."""


def register(cluster: Cluster, command: RegisterNode) -> Outcome:
    """A node daemon has told who it is: the node is up if it has what was configured.

    A node that was set down and still runs jobs that it lost stays down until it is clean of them: a job that was put
    back in the queue must not meet its former self there. One that is powering down is not listened to.
    """
    if command.name in cluster.nodes and cluster.nodes[command.name].flags & NodeFlag.POWERING_DOWN:
        return Outcome(cluster)
    joined = dynamic_nodes.join(cluster, command.joins, command.now_s) if command.joins is not None else cluster
    node = joined.nodes.get(command.name) if joined is not None else None
    if joined is None or node is None:
        return rejected(cluster, Refusal.NO_SUCH_NODE)
    before, cluster = cluster.nodes.get(command.name), joined
    has_come, node = bool(node.sleep), _as_it_tells(node, command)
    fault, drain_reason = _fault(node.with_(used_gres=()) if has_come else node, command), command.drain_reason
    if fault is None and command.found not in (None, node.found) and (command.found or node.found or node.gres):
        drain_reason = drain_reason or equipment.loss(node, command.found or ())
        node, cluster = node.with_(found=command.found), cluster.with_(shape_version=cluster.shape_version + 1)
    node = _sound(cluster, node, command) if fault is None else _invalid(cluster, node, fault, command.now_s)
    if before is not None and before.facts is None and cluster.machine_version >= 2:
        node = _arrived(node)
    if drain_reason is not None:
        node = lifecycle.drained(cluster, node, drain_reason, command.now_s)
    if not node.last_busy_s:
        node = node.with_(last_busy_s=command.now_s)
    return _keep(cluster, before, node, command, has_come)


def _as_it_tells(node: Node, command: RegisterNode) -> Node:
    """The node awake, with its daemon's facts, labels and address."""
    node = node.with_(facts=command.facts, flags=node.flags & ~(NodeFlag.NO_RESPOND | NodeFlag.POWERED_DOWN))
    node = power.awake(node.with_(**command.labels) if command.labels else node, command.now_s)
    if command.reached_at is None:
        return node
    return node.with_(address=command.reached_at[0], hostname=command.reached_at[1], has_told_address=True)


def _sound(cluster: Cluster, node: Node, command: RegisterNode) -> Node:
    """The state of a node that has all that is configured."""
    if node.flags & NodeFlag.INVALID_REG and cluster.machine_version >= 2:
        node = _valid_again(node)
    if reboots.is_away(node, command.facts.boot_s):
        return node  # it has not gone down yet
    if node.flags & NodeFlag.REBOOT_ISSUED:
        return reboots.come_back(cluster, node, command.now_s)
    is_clean = node.state is not NodeState.DOWN or set(command.jobs) <= set(node.jobs)
    return _revived(cluster, node) if is_clean else node


def _keep(cluster: Cluster, before: Node | None, node: Node, command: RegisterNode, has_come: bool) -> Outcome:
    """Store the node, and square the cluster's jobs and steps there with those that its daemon knows."""
    lost, died = steps.lost_on(cluster, node, command), steps.died_on(cluster, node, command)
    if node == before and not command.startup and set(node.jobs) == set(command.jobs) and not (lost or died):
        return Outcome(cluster)
    cluster = put_node(cluster, node).with_(nodes_changed_s=command.now_s)
    if before is not None and before.facts is not None and before.facts.daemon_start_s != command.facts.daemon_start_s:
        cluster = _without_prolog_orders(cluster, node)
    cluster, unserved = _take_in(cluster, node, command) if has_come else _bury(cluster, node, died, command.now_s)
    cluster, effects = _reconcile(cluster, cluster.nodes[node.name], command)
    for step in (each for each in lost if each.job_id not in died):
        ended = steps.ended(cluster, step, is_lost=True)
        cluster, effects = ended.cluster, (*effects, *ended.effects)
    return Outcome(cluster, effects=(*unserved, *effects, ScheduleSoon()))


def _without_prolog_orders(cluster: Cluster, node: Node) -> Cluster:
    """A daemon that was started anew has none of those that the last one had taken."""
    for job in (cluster.jobs[job_id] for job_id in node.jobs):
        if job.prolog_taken >> node.index & 1:
            cluster = put(cluster, job.with_(prolog_taken=job.prolog_taken & ~(1 << node.index)))
    return cluster


def _take_in(cluster: Cluster, node: Node, command: RegisterNode) -> tuple[Cluster, tuple[Effect, ...]]:
    """A node that was powered down has come. Jobs that have waited for it lose it where it is not what they were
    promised, or still has an earlier run of theirs."""
    if node.flags & NodeFlag.INVALID_REG:
        return clear(cluster, node.name, node.jobs, command.now_s)
    cluster, short = power_jobs.with_real_devices(cluster, node)
    unserved = tuple(job_id for job_id in node.jobs if job_id in short or job_id in command.jobs)
    return clear(cluster, node.name, unserved, command.now_s)


def _bury(cluster: Cluster, node: Node, job_ids: tuple[int, ...], now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Steps of these jobs have died with a node that is back: the jobs fare as if it had been set down."""
    effects: list[Effect] = []
    for job_id in job_ids:
        if not cluster.jobs[job_id].is_completing:
            cluster, _, more = _fail(cluster, cluster.jobs[job_id], cluster.nodes[node.name], now_s)
            effects += more
    return cluster, tuple(effects)


def clear(cluster: Cluster, name: str, job_ids: tuple[int, ...], now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """These jobs lose a node that stays in service: they are requeued, where that may be, or fail."""
    effects: list[Effect] = []
    for job in (cluster.jobs[job_id] for job_id in job_ids if not cluster.jobs[job_id].is_completing):
        cluster, _, more = _lose(cluster, job, cluster.nodes[name], now_s)
        effects += (*allocators.told(job, News.NODE_LOST, name), *more)
    return cluster, tuple(effects)


def _fault(node: Node, command: RegisterNode) -> str | None:
    facts = command.facts
    if facts.cpus < node.cpus:
        return f"Low socket*core*thread count, Low CPUs (reported:{facts.cpus} < configured:{node.cpus})"
    if 100 * facts.real_memory_mib < (share := command.least_memory_percent) * node.real_memory_mib:
        return f"Low RealMemory (reported:{facts.real_memory_mib} < {share:.2f}% of configured:{node.real_memory_mib})"
    if facts.tmp_disk_mib < node.tmp_disk_mib:
        return f"Low TmpDisk (reported:{facts.tmp_disk_mib} < configured:{node.tmp_disk_mib})"
    return None if command.found is None else equipment.fault(node, command.found)


def _invalid(cluster: Cluster, node: Node, fault: str, now_s: int) -> Node:
    """A node that is drained for what it lacks."""
    was_drained = node.flags & NodeFlag.DRAIN and (node.stays_drained or not node.flags & NodeFlag.INVALID_REG)
    return node.with_(
        state=NodeState.IDLE if node.state is NodeState.UNKNOWN else node.state,
        flags=node.flags | NodeFlag.DRAIN | NodeFlag.INVALID_REG,
        stays_drained=bool(was_drained) and cluster.machine_version >= 2,
        reason=fault, reason_s=now_s, reason_uid=cluster.settings.slurm_user_id,
    )  # fmt: skip


def _valid_again(node: Node) -> Node:
    """It lacks nothing any more. Whatever else keeps it out of service goes on, and so does its last reason."""
    over = NodeFlag.INVALID_REG | (NodeFlag.NONE if node.stays_drained else NodeFlag.DRAIN)
    node = node.with_(flags=node.flags & ~over, stays_drained=False)
    return node if node.is_out else node.with_(reason=None, reason_s=0)


def _revived(cluster: Cluster, node: Node) -> Node:
    if node.flags & NodeFlag.INVALID_REG:  # in version 1
        node = node.with_(flags=node.flags & ~(NodeFlag.INVALID_REG | NodeFlag.DRAIN), reason=None, reason_s=0)
    if node.state is NodeState.UNKNOWN or (node.state is NodeState.FUTURE and cluster.machine_version >= 2):
        return node.with_(state=NodeState.IDLE)
    if node.state is NodeState.DOWN:
        back = cluster.settings.return_to_service
        if back == 2 or (back == 1 and node.reason in LOST_REASONS):
            kept = is_barred(cluster, node)
            return node.with_(
                state=NodeState.IDLE, reason=node.reason if kept else None, reason_s=node.reason_s if kept else 0
            )
    return node


def _arrived(node: Node) -> Node:
    """The reason that a node was declared with has said why it was not there."""
    return node if node.is_out or node.reboot is not None else node.with_(reason=None)


def _reconcile(cluster: Cluster, node: Node, command: RegisterNode) -> tuple[Cluster, tuple[Effect, ...]]:
    """Compare what the daemon knows with what the cluster believes, and act on every difference."""
    effects: list[Effect] = []
    known = set(command.jobs)
    too_soon_s = 0
    for job_id in node.jobs:
        job = cluster.jobs[job_id]
        here = 1 << node.index
        if job.preparing & here and job.launch != "prolog":
            effects.append(LaunchBatch(job_id))  # a daemon that was started anew has forgotten that it is to tell
        if job.completing & here:
            effects.append(TerminateJob(job_id, (node.name,)))
        elif job.launch == "wanted" and job.batch_host == node.name:
            effects.append(LaunchBatch(job_id))
        elif job.launch == "prolog":
            continue
        elif job_id not in known and job.launch == "sent" and job.batch_host == node.name:
            # Its daemon must know a job whose script it has; one without has nothing on its nodes between two steps.
            if job.start_s < command.since_s:
                outcome = _lose(cluster, job, node, command.now_s)
                cluster = outcome.cluster
                effects.extend(outcome.effects)
            else:
                too_soon_s = max(too_soon_s, job.start_s - command.since_s + 1)
    held = set(node.jobs)
    for job_id in sorted((known | set(node.lost)) - held):
        effects.append(TerminateJob(job_id, (node.name,)))
    if steps.forgotten_on(cluster, node, command, command.now_s):  # their launches may be on the way
        too_soon_s = max(too_soon_s, command.facts.daemon_start_s - command.since_s + 1)
    if too_soon_s:
        effects.append(AskAgain(node.name, min(too_soon_s, _ASK_AGAIN_S)))
    return cluster, tuple(effects)


def _fail(cluster: Cluster, job: Job, node: Node, now_s: int, *, may_requeue: bool = True) -> Outcome:
    """A node of a job has failed: its sruns are told, and it goes on without that node where it may."""
    told = (*step_ends.of_lost_node(cluster, job.id, node.name), *allocators.told(job, News.NODE_LOST, node.name))
    if shrinking.outlives(cluster, job, node.name):
        outcome = shrinking.leave(cluster, job, (node.name,), now_s)
    else:
        outcome = _lose(cluster, job, node, now_s, may_requeue=may_requeue)
    return outcome._replace(effects=(*told, *outcome.effects))


def _lose(cluster: Cluster, job: Job, node: Node, now_s: int, *, may_requeue: bool = True) -> Outcome:
    """A job's node is gone, or has forgotten the job: requeue it where it may be, else it has failed."""
    saving = cluster.settings.power
    never_began = (
        saving is not None and saving.requeues_always and job.awaits_nodes and node.sleep and not job.is_awaited
    )
    if (job.may_begin_anew or never_began) and may_requeue:
        cluster = cluster if job.awaits_nodes else mail.run_failed(cluster, job, JobState.NODE_FAIL, now_s)
        reason = Reason.NODE_DOWN if cluster.machine_version >= 2 else Reason.NONE  # until its other nodes are clean
        return lifecycle.requeue(cluster, job, now_s, reason=reason, delay=_may_miss_its_prolog(cluster, job))
    return lifecycle.finish(cluster, job, "lose node", now_s, reason=Reason.NODE_DOWN)


def _may_miss_its_prolog(cluster: Cluster, job: Job) -> bool:
    """Whether one of its nodes would take a run that follows at once for the one before."""
    if cluster.machine_version < 2 or job.awaits_nodes:
        return False
    daemons = filter(None, (cluster.nodes[name].facts for name in job.node_names if name in cluster.nodes))
    return any(not each.is_flurm and each.protocol_version < cluster.settings.prolog_repeats_from for each in daemons)


def responded(cluster: Cluster, command: NodesResponded) -> Outcome:
    """These nodes answer again; a node that was set down for its silence must register before it is used."""
    revived = False
    for name in command.names:
        node = cluster.nodes.get(name)
        if node is not None and node.flags & NodeFlag.NO_RESPOND:
            cluster = put_node(cluster, node.with_(flags=node.flags & ~NodeFlag.NO_RESPOND))
            revived = True
    if not revived:
        return Outcome(cluster)
    return Outcome(cluster.with_(nodes_changed_s=command.now_s), effects=(PingNodes(command.names), ScheduleSoon()))


def missing(cluster: Cluster, command: NodesMissing) -> Outcome:
    """These nodes are silent: marked so first, set down with their jobs lost when it lasts; a drain keeps its text."""
    effects: list[Effect] = []
    for name in command.names:
        node = cluster.nodes.get(name)
        if node is None or node.state is NodeState.DOWN or node.sleep or node.is_off:
            continue
        if node.state is NodeState.FUTURE and cluster.machine_version >= 2:
            continue
        node = node.with_(flags=node.flags | NodeFlag.NO_RESPOND)
        cluster = put_node(cluster, node)
        if command.down:
            is_explained = is_barred(cluster, node) and node.reason and cluster.machine_version >= 2
            cluster, lost = set_down(cluster, node, None if is_explained else command.reason, 0, command.now_s)
            effects.extend(lost)
    return Outcome(cluster.with_(nodes_changed_s=command.now_s), effects=(*effects, ScheduleSoon()))


def set_down(
    cluster: Cluster, node: Node, reason: str | None, user_id: int, now_s: int, *, may_requeue: bool = True
) -> tuple[Cluster, tuple[Effect, ...]]:
    """Take a node out of service; its jobs go on without it or are requeued, where that may be, or fail, and hold
    nothing of it any more."""
    node = node.with_(
        state=NodeState.DOWN, reason=reason or node.reason, reason_s=now_s if reason else node.reason_s,
        reason_uid=user_id if reason else node.reason_uid,
    )  # fmt: skip
    cluster = put_node(cluster, node)
    effects: list[Effect] = []
    for job_id in node.jobs:
        job = cluster.jobs[job_id]
        if not job.completing:
            goes_on = shrinking.outlives(cluster, job, node.name)
            cluster, _, more = _fail(cluster, job, node, now_s, may_requeue=may_requeue)
            effects.extend(more)
            if goes_on:
                continue
            job = cluster.jobs[job_id]
        outcome = _give_up(cluster, job, cluster.nodes[node.name], now_s)
        cluster = outcome.cluster
        effects.extend(outcome.effects)
    return cluster, tuple(effects)


def _give_up(cluster: Cluster, job: Job, node: Node, now_s: int) -> Outcome:
    """Have the job wait no longer for a dead node to be clean of it; the node does, before it is used again."""
    cluster = vacate(cluster, job, node.with_(lost=(*node.lost, job.id)), now_s)
    job = lifecycle.settled(cluster, job.with_(completing=job.completing & ~(1 << node.index)), now_s)
    return Outcome(put(cluster, job))
