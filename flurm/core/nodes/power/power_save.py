"""The power saving tick: find and perform the power transitions that are due.

`PowerSaveTick` is proposed when `is_tick_due` is true. A program is never started for a node while the previous one
still runs, because a late SuspendProgram would undo a ResumeProgram.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from flurm.core.commands import PowerSaveTick, SetSuspendExclusions
from flurm.core.effects import Effect, ScheduleSoon
from flurm.core.jobs import lifecycle
from flurm.core.nodes import job_boots, registration
from flurm.core.nodes.numbering import put_node_with_features
from flurm.core.nodes.power import idle, jobs, states
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Refusal, SleepState
from flurm.core.records.nodes import Node
from flurm.core.records.occupancy import vacate_node
from flurm.core.records.power import EXCLUDABLE_STATES, POWER_SAVING_OFF, PowerSaving, RecentPowerRuns
from flurm.core.records.tables import put_job, put_node
from flurm.core.scripts.prolog_epilog import RESUME, RESUME_FAIL, SUSPEND, queue_program, remove_program
from flurm.core.select.node_names import compress

TIMED_OUT = "ResumeTimeout reached"
_MINUTE_S = 60
_POWERED_DOWN, _POWERING_DOWN, _POWER_DOWN = (
    int(NodeFlag.POWERED_DOWN),
    int(NodeFlag.POWERING_DOWN),
    int(NodeFlag.POWER_DOWN),
)
_POWER_UP = int(NodeFlag.POWER_UP)


class PowerActions(NamedTuple):
    """The nodes that need a power saving action, grouped by action."""

    to_clean_up: list[Node]
    """Nodes that are not up but still have completing or lost jobs."""
    timed_out: list[Node]
    powered_down: list[Node]
    to_resume: list[Node]
    to_suspend: list[Node]


def is_tick_due(cluster: Cluster, now_s: int) -> bool:
    """Return whether a node's power saving transition is due, or a waiting job's nodes are now up."""
    power = cluster.settings.power
    return power is not None and (any(_plan_actions(cluster, power, now_s)) or bool(_jobs_ready_to_launch(cluster)))


def wakeup_times_s(cluster: Cluster) -> Iterator[int]:
    """Yield the times at which a node may power down or a rate limit may relax, for callers that skip time."""
    power = cluster.settings.power
    if power is None:
        return
    suspend_time, (_, suspend_timeout) = (
        idle.PowerTimeSetting(cluster, "suspend_time_s", power.suspend_time_s),
        _timeouts(cluster, power),
    )
    for node in cluster.nodes.values():
        if node.flags & NodeFlag.POWERING_DOWN:
            yield node.power_s + suspend_timeout.for_node(node)
        elif not (node.jobs or node.sleep):
            yield (node.last_busy_s or cluster.configured_s) + suspend_time.for_node(node)
    yield from (started_s + _MINUTE_S for started_s, _ in (*cluster.resumed, *cluster.suspended))


def _plan_actions(cluster: Cluster, power: PowerSaving, now_s: int) -> PowerActions:
    """Group the nodes by the power saving action that is due, applying ResumeRate and SuspendRate."""
    actions, unused = _classify_nodes(cluster, power, now_s)
    actions.to_resume.sort(key=lambda node: min(((cluster.jobs[i].start_s, i) for i in node.jobs), default=(now_s, 0)))
    to_suspend = idle.exclude_preemption_targets(
        cluster, actions.to_suspend + idle.select_idle_nodes(cluster, power, unused, now_s)
    )
    return actions._replace(
        to_resume=actions.to_resume[: _remaining_rate(power.resume_rate, cluster.resumed, now_s)],
        to_suspend=to_suspend[: _remaining_rate(power.suspend_rate, cluster.suspended, now_s)],
    )


def _classify_nodes(cluster: Cluster, power: PowerSaving, now_s: int) -> tuple[PowerActions, list[Node]]:
    """Return the power saving actions that each node's own state requires, and the unused nodes.

    The unused nodes are those that SuspendTime applies to.
    """
    resume_timeout, suspend_timeout = _timeouts(cluster, power)
    actions, unused = PowerActions([], [], [], [], []), []
    for node in map(cluster.nodes.__getitem__, cluster.node_order):
        flags = int(node.flags)
        if node.sleep and (node.completing_jobs or node.lost):
            actions.to_clean_up.append(node)
        elif node.sleep is SleepState.WAKING:
            if now_s > node.power_s + resume_timeout.for_node(node):
                actions.timed_out.append(node)
        elif node.power_run in cluster.programs or node.state is NodeState.FUTURE:
            continue
        elif flags & _POWERING_DOWN:
            if now_s >= node.power_s + suspend_timeout.for_node(node):
                actions.powered_down.append(node)
        elif flags & _POWERED_DOWN and not node.sleep:  # powered down before power saving was enabled
            actions.powered_down.append(node)
        elif node.sleep and (node.jobs or flags & _POWER_UP):
            actions.to_resume.append(node)
        elif node.jobs or node.reboot or node.job_boot:
            continue
        elif flags & _POWER_DOWN:
            actions.to_suspend.append(node)
        elif not node.sleep:
            unused.append(node)
    return actions, unused


def _timeouts(cluster: Cluster, power: PowerSaving) -> tuple[idle.PowerTimeSetting, idle.PowerTimeSetting]:
    """Return the ResumeTimeout and SuspendTimeout settings."""
    resume_timeout = idle.PowerTimeSetting(cluster, "resume_timeout_s", cluster.settings.resume_timeout_s)
    return resume_timeout, idle.PowerTimeSetting(cluster, "suspend_timeout_s", power.suspend_timeout_s)


def _remaining_rate(rate: int, history: RecentPowerRuns, now_s: int) -> int | None:
    """Return how many more nodes ResumeRate or SuspendRate allows now, or None if `rate` is 0."""
    return max(0, rate - sum(count for _, count in _within_last_minute(history, now_s))) if rate else None


def _within_last_minute(history: RecentPowerRuns, now_s: int) -> RecentPowerRuns:
    """Return the (time, node count) entries of the power saving program runs of the last minute."""
    return tuple(entry for entry in history if abs(now_s - entry[0]) < _MINUTE_S)


def _jobs_ready_to_launch(cluster: Cluster) -> list[int]:
    """Return the ids of jobs that were waiting for nodes that have now all powered up."""
    active = map(cluster.jobs.__getitem__, cluster.active)
    return sorted(job.id for job in active if job.awaits_power_up and jobs.are_nodes_up(cluster, job))


def tick(cluster: Cluster, command: PowerSaveTick) -> Outcome:
    """Perform the power transitions that are due. Any follow-up work waits for the next tick."""
    power, now_s = cluster.settings.power, command.now_s
    if power is None:
        return Outcome(cluster)
    if command.is_new_leader:
        return Outcome(_restart_resume_timeouts(cluster, now_s))
    actions = _plan_actions(cluster, power, now_s)
    timeout_s = max(1, *(timeout.max_s for timeout in _timeouts(cluster, power)))
    for node in actions.to_clean_up:
        cluster = _release_completing_jobs(cluster, node.name, now_s)
    for node in actions.powered_down:
        cluster = put_node_with_features(cluster, states.finish_power_down(node), now_s)
    if actions.to_resume:
        cluster = _power_up(cluster, power, actions.to_resume, now_s, timeout_s)
        cluster = cluster.with_(resumed=(*_within_last_minute(cluster.resumed, now_s), (now_s, len(actions.to_resume))))
    if actions.to_suspend:
        cluster, run_id = _queue_power_program(
            cluster, SUSPEND, power.suspend_program, actions.to_suspend, now_s, timeout_s
        )
        cluster = _put_nodes(
            cluster, (states.mark_powering_down(node, power, run_id, now_s) for node in actions.to_suspend)
        )
        cluster = cluster.with_(
            suspended=(*_within_last_minute(cluster.suspended, now_s), (now_s, len(actions.to_suspend)))
        )
    cluster, _, job_effects = _fail_timed_out_nodes(cluster, power, actions.timed_out, now_s, timeout_s)
    cluster = lifecycle.release_if_run_is_gone(cluster, cluster.active, now_s)
    cluster, _, launches = launch_ready_jobs(cluster, now_s)
    cluster = cluster.with_(nodes_changed_s=now_s, jobs_changed_s=now_s)
    return Outcome(cluster, effects=(*job_effects, *launches, ScheduleSoon()))


def _power_up(cluster: Cluster, power: PowerSaving, nodes: list[Node], now_s: int, timeout_s: int) -> Cluster:
    """Mark nodes as powering up, and queue one ResumeProgram run for each set of features that it must activate."""
    groups: dict[tuple[str, ...], list[Node]] = {}
    for node in nodes:
        groups.setdefault(job_boots.features_for_resume(cluster, node), []).append(node)
    for features, group in groups.items():
        cluster, run_id = _queue_power_program(cluster, RESUME, power.resume_program, group, now_s, timeout_s, features)
        cluster = _put_nodes(cluster, (states.mark_powering_up(node, run_id, now_s) for node in group))
    return cluster


def _restart_resume_timeouts(cluster: Cluster, now_s: int) -> Cluster:
    """Restart ResumeTimeout for nodes that are powering up, after a leader change.

    They could not register while there was no leader, and their ResumeProgram may be rerun.
    """
    return _put_nodes(
        cluster, (node.with_(power_s=now_s) for node in cluster.nodes.values() if node.sleep is SleepState.WAKING)
    )


def _put_nodes(cluster: Cluster, nodes: Iterable[Node]) -> Cluster:
    """Return the cluster with each of these node records stored."""
    for node in nodes:
        cluster = put_node(cluster, node)
    return cluster


def _queue_power_program(
    cluster: Cluster,
    kind: str,
    program: str,
    nodes: list[Node],
    now_s: int,
    timeout_s: int,
    features: tuple[str, ...] = (),
) -> tuple[Cluster, int]:
    """Queue a power saving program for the nodes and any features. Return the cluster and the run id."""
    names = compress([node.name for node in sorted(nodes, key=lambda node: node.index)])
    arguments = (names, ",".join(features)) if features else (names,)
    return queue_program(cluster, kind, (program,), now_s, arguments=arguments, limit_s=timeout_s), cluster.next_program


def _release_completing_jobs(cluster: Cluster, name: str, now_s: int) -> Cluster:
    """Release a powered-down node's completing and lost jobs without waiting for its cleanup report."""
    for job in map(cluster.jobs.__getitem__, cluster.nodes[name].completing_jobs):
        node = cluster.nodes[name]
        updated = job.with_(completing=job.completing & ~(1 << node.index))
        cluster = vacate_node(cluster, job, node, now_s)
        cluster = put_job(cluster, lifecycle.clear_completing_if_done(cluster, updated, now_s))
    return put_node(cluster, cluster.nodes[name].with_(lost=()))


def _fail_timed_out_nodes(
    cluster: Cluster, power: PowerSaving, timed_out: list[Node], now_s: int, timeout_s: int
) -> Outcome:
    """Set nodes DOWN that exceeded ResumeTimeout, run ResumeFailProgram and kill unneeded ResumePrograms."""
    if not timed_out:
        return Outcome(cluster)
    effects: list[Effect] = []
    run_id = 0
    if power.resume_fail_program is not None:
        cluster, run_id = _queue_power_program(
            cluster, RESUME_FAIL, power.resume_fail_program, timed_out, now_s, timeout_s
        )
    for name in (node.name for node in timed_out):
        node = states.cancel_power_down(cluster.nodes[name])
        reason = None if node.state is NodeState.DOWN and node.reason else TIMED_OUT
        cluster, job_effects = registration.set_down(cluster, node, reason, cluster.settings.slurm_user_id, now_s)
        cluster = put_node_with_features(
            cluster, states.without_instance(cluster.nodes[name]).with_(power_run=run_id), now_s
        )
        effects += job_effects
    needed_runs = {node.power_run for node in cluster.nodes.values() if node.sleep is SleepState.WAKING}
    for stale_id in sorted({node.power_run for node in timed_out} - needed_runs):
        cluster = remove_program(cluster, stale_id)
    return Outcome(cluster, effects=tuple(effects))


def launch_ready_jobs(cluster: Cluster, now_s: int) -> Outcome:
    """Restart the clocks of the jobs whose nodes have all powered up, and launch those that are ready."""
    effects: list[Effect] = []
    for job_id in _jobs_ready_to_launch(cluster):
        cluster, _, new_effects = jobs.launch_after_power_up(cluster, cluster.jobs[job_id], now_s)
        effects += new_effects
    return Outcome(cluster, effects=tuple(effects))


def set_exclusions(cluster: Cluster, command: SetSuspendExclusions) -> Outcome:
    """Set SuspendExcNodes, SuspendExcParts or SuspendExcStates. Requires an administrator."""
    power = cluster.settings.power
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.PERMISSION)
    if power is None:
        return rejected(cluster, Refusal.DISABLED, POWER_SAVING_OFF)
    if command.kind == "nodes" and not all(map(idle.parse_node_exclusion, command.values)):
        return rejected(cluster, Refusal.INVALID_NODE_NAME)
    if command.kind == "states" and not {state.upper() for state in command.values} <= set(EXCLUDABLE_STATES):
        return rejected(cluster, Refusal.INVALID_NODE_STATE)
    power = power.with_(exclusions=power.exclusions.with_(**{command.kind: command.values}))
    return Outcome(cluster.with_(settings=cluster.settings.with_(power=power)))


def on_reconfigure(
    cluster: Cluster, before: PowerSaving | None, configured: tuple[Node, ...], now_s: int, *, is_new: bool
) -> Outcome:
    """Apply the power saving configuration, marking CLOUD nodes that never registered as powered down.

    Exclusions set at run time are kept unless the configuration `is_new`, which it is not on a plain restart.
    """
    power = cluster.settings.power
    if power is None:
        return Outcome(cluster) if before is None else _disable_power_saving(cluster, now_s)
    if before is not None and (power.keeps_changes or not is_new):
        cluster = cluster.with_(settings=cluster.settings.with_(power=power.with_(exclusions=before.exclusions)))
    for definition in configured:
        node, cloud = cluster.nodes[definition.name], definition.flags & NodeFlag.CLOUD
        node = node.with_(flags=node.flags & ~NodeFlag.CLOUD | cloud)
        is_unseen = node.state is NodeState.UNKNOWN and node.facts is None
        cluster = put_node(cluster, states.mark_powered_down(node) if cloud and is_unseen else node)
    return Outcome(cluster)


def _disable_power_saving(cluster: Cluster, now_s: int) -> Outcome:
    """Clear all power saving state, and evict jobs from nodes that will now never be powered up."""
    effects: list[Effect] = []
    for name in cluster.node_order:
        if cluster.nodes[name].sleep:
            cluster, job_effects = registration.evict_jobs(cluster, name, cluster.nodes[name].jobs, now_s)
            cluster = _release_completing_jobs(cluster, name, now_s)
            effects += job_effects
        cluster = put_node(cluster, states.without_power_saving(cluster.nodes[name]))
    cluster, _, launches = launch_ready_jobs(cluster, now_s)
    return Outcome(cluster, effects=(*effects, *launches))
