"""Triggers (strigger(1)): programs that run on job, node or controller events.

Node and controller events are recorded as they occur (`flurm.core.scripts.trigger_events`), while jobs are polled.
`is_tick_due` is checked once a second, and `RunTriggers` then matches events to triggers. Node events are batched for
`BATCH_WINDOW_S`, so that one program run covers nodes that fail together. Slurm polls every 15 seconds.

A trigger is deleted after it fires unless it is permanent. Its program runs as the trigger's owner, with the nodes, job
id or event name as its last argument.
"""

from collections import Counter

from flurm.core import pools
from flurm.core.commands import ClearTriggers, ControllerEvent, RunTriggers, SetTrigger
from flurm.core.compat.dispatch import versioned
from flurm.core.outcome import Outcome, is_super_user, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, NodeState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.triggers import EVENT_ARGUMENTS, Trigger, TriggerEvents, TriggerKind, TriggerResource
from flurm.core.scripts.prolog_epilog import TRIGGER, queue_program
from flurm.core.scripts.trigger_events import record_trigger_event
from flurm.core.select.node_names import NodeListError, compress, expand

BATCH_WINDOW_S = 5
TIMEOUT_S = 300
"""A program that takes longer is killed (strigger(1), --program)."""
MAX_TRIGGERS = 10_000
_NODE_EVENTS = TriggerKind.UP | TriggerKind.DOWN | TriggerKind.FAIL | TriggerKind.DRAINED | TriggerKind.DRAINING
_NODE_EVENTS |= TriggerKind.RESUME
_ONE_SHOT_EVENTS = TriggerKind.TIME | TriggerKind.FINI


def can_set_trigger(cluster: Cluster, user_id: int) -> bool:
    """Return whether a user may set triggers: root, SlurmUser, or anyone with allow_user_triggers."""
    return is_super_user(cluster, user_id) or cluster.settings.user_triggers


def armed_triggers(cluster: Cluster) -> list[Trigger]:
    """Return the triggers that can still match an event, sorted by id.

    One-shot triggers that have matched and are only waiting for their offset are excluded.
    """
    ordered = (cluster.triggers[trigger_id] for trigger_id in sorted(cluster.triggers))
    return [trigger for trigger in ordered if not trigger.due_s or _is_repeating(trigger)]


def _is_repeating(trigger: Trigger) -> bool:
    """Return whether a trigger is rearmed after it fires."""
    return trigger.permanent and not trigger.kind & _ONE_SHOT_EVENTS


def set_trigger(cluster: Cluster, command: SetTrigger) -> Outcome:
    """Validate and add a trigger."""
    new = command.trigger.with_(user_id=command.user_id)
    if not can_set_trigger(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if len(cluster.triggers) >= MAX_TRIGGERS and not fits_trigger_reserve(cluster, command.user_id):
        return rejected(cluster, Refusal.MAX_JOBS)
    refusal = _validate_trigger(cluster, new)
    if refusal is not None:
        return rejected(cluster, refusal)
    if has_duplicate(cluster, new):
        return rejected(cluster, Refusal.TRIGGER_DUPLICATE)
    trigger_id = cluster.next_trigger
    return Outcome(
        cluster.with_(triggers=cluster.triggers.set(trigger_id, new.with_(id=trigger_id)), next_trigger=trigger_id + 1)
    )


@versioned
def has_duplicate(cluster: Cluster, new: Trigger) -> bool:
    """Return whether an equal trigger is already armed."""
    return any(is_duplicate(new, existing) for existing in armed_triggers(cluster))


@versioned
def fits_trigger_reserve(cluster: Cluster, uid: int) -> bool:
    """Return whether a user has few enough triggers to add one from the reserve above the total limit."""
    usage = Counter(trigger.user_id for trigger in cluster.triggers.values())
    return pools.admits(MAX_TRIGGERS, usage, uid)


def _validate_trigger(cluster: Cluster, new: Trigger) -> Refusal | None:
    """Return the error code for an invalid trigger, or None if it is valid."""
    if not new.program.startswith("/") or not new.kind:
        return Refusal.INVALID_ARGUMENT
    if new.resource == TriggerResource.JOB:
        job = _find_trigger_job(cluster, new)
        if job is None:
            return Refusal.INVALID_JOB_ID
        return Refusal.ALREADY_DONE if _is_fully_finished(job) else None
    try:
        node_names = _parse_trigger_nodes(new)
    except NodeListError:
        return Refusal.INVALID_NODE_NAME
    if new.resource == TriggerResource.NODE and any(name not in cluster.nodes for name in node_names or ()):
        return Refusal.INVALID_NODE_NAME
    return None


def is_duplicate(new: Trigger, existing: Trigger) -> bool:
    """Return whether two triggers are equal apart from their id and firing state."""
    return new == existing.with_(id=new.id, due_s=0, argument="", fired_s=0)


def clear_triggers(cluster: Cluster, command: ClearTriggers) -> Outcome:
    """Delete the matching triggers that the user owns. Root and SlurmUser may delete any."""
    matching = [trigger for trigger in cluster.triggers.values() if _matches_filter(trigger, command)]
    allowed = [t for t in matching if is_super_user(cluster, command.user_id) or t.user_id == command.user_id]
    if not allowed:
        return rejected(cluster, Refusal.ACCESS_DENIED if matching else Refusal.NO_SUCH_PROCESS)
    triggers = cluster.triggers
    for trigger in allowed:
        triggers = triggers.delete(trigger.id)
    return Outcome(cluster.with_(triggers=triggers))


def _matches_filter(trigger: Trigger, command: ClearTriggers) -> bool:
    """Return whether a trigger has the id, job id and owner that `strigger --clear` gave, if any."""
    if command.job_id is not None:
        matches_job = trigger.resource == TriggerResource.JOB and trigger.resource_id == str(command.job_id)
        if not matches_job:
            return False
    if command.id is not None and trigger.id != command.id:
        return False
    return command.owner is None or trigger.user_id == command.owner


def record_controller_event(cluster: Cluster, command: ControllerEvent) -> Outcome:
    """Record a trigger event of a controller or a related daemon."""
    return Outcome(record_trigger_event(cluster, command.kinds))


def is_tick_due(cluster: Cluster, now_s: int) -> bool:
    """Return whether there are trigger events to match, or triggers to fire or delete."""
    if not cluster.triggers:
        return False
    events = cluster.trigger_events
    if events is not None and (events.other or not events.since_s or now_s >= events.since_s + BATCH_WINDOW_S):
        return True
    check_idle = now_s % BATCH_WINDOW_S == 0
    for trigger in cluster.triggers.values():
        if trigger.due_s and trigger.due_s <= now_s:
            return True
        if trigger.resource == TriggerResource.JOB and (
            _match_job_trigger(cluster, trigger, TriggerEvents(), now_s) is not None
        ):
            return True
        if trigger.resource == TriggerResource.JOB and _is_obsolete(cluster, trigger):
            return True
        if check_idle and trigger.kind & TriggerKind.IDLE and _newly_idle_nodes(cluster, trigger, now_s):
            return True
    return False


def run_triggers(cluster: Cluster, command: RunTriggers) -> Outcome:
    """Match events to triggers, fire the triggers that are due and delete obsolete ones."""
    now_s = command.now_s
    cluster, events = _pop_due_events(cluster, now_s)
    for trigger_id in sorted(cluster.triggers):
        trigger = cluster.triggers[trigger_id]
        if not trigger.due_s:
            argument = _match_trigger(cluster, trigger, events, now_s)
            if argument is not None:
                delay_s = 0 if trigger.kind & (TriggerKind.TIME | TriggerKind.IDLE) else max(trigger.offset_s, 0)
                trigger = trigger.with_(due_s=now_s + delay_s, argument=argument)
            elif trigger.resource == TriggerResource.JOB and _is_obsolete(cluster, trigger):
                cluster = cluster.with_(triggers=cluster.triggers.delete(trigger_id))
                continue
        if trigger.due_s and trigger.due_s <= now_s:
            cluster = _fire(cluster, trigger, now_s)
        else:
            cluster = cluster.with_(triggers=cluster.triggers.set(trigger_id, trigger))
    return Outcome(cluster)


def _pop_due_events(cluster: Cluster, now_s: int) -> tuple[Cluster, TriggerEvents]:
    """Remove and return the recorded trigger events.

    Node events stay for a few seconds, so that one program run covers nodes that change together.
    """
    events = cluster.trigger_events or TriggerEvents()
    since_s = events.since_s or now_s
    if not events.nodes or since_s + BATCH_WINDOW_S <= now_s:
        return cluster.with_(trigger_events=None), events
    return cluster.with_(trigger_events=TriggerEvents(since_s, events.nodes)), TriggerEvents(other=events.other)


def _fire(cluster: Cluster, trigger: Trigger, now_s: int) -> Cluster:
    """Queue a trigger's program, then rearm or delete the trigger."""
    cluster = queue_program(
        cluster, TRIGGER, (trigger.program,), now_s,
        arguments=(trigger.argument,), user_id=trigger.user_id, limit_s=TIMEOUT_S,
    )  # fmt: skip
    if _is_repeating(trigger):
        rearmed = trigger.with_(due_s=0, argument="", fired_s=now_s)
        return cluster.with_(triggers=cluster.triggers.set(trigger.id, rearmed))
    return cluster.with_(triggers=cluster.triggers.delete(trigger.id))


def _match_trigger(cluster: Cluster, trigger: Trigger, events: TriggerEvents, now_s: int) -> str | None:
    """Return the argument for the trigger's program, or None if its event has not occurred."""
    if trigger.resource == TriggerResource.JOB:
        return _match_job_trigger(cluster, trigger, events, now_s)
    for kind, event_name in EVENT_ARGUMENTS.items():
        if trigger.kind & events.other & kind:
            return event_name
    if trigger.kind & TriggerKind.IDLE and (idle := _newly_idle_nodes(cluster, trigger, now_s)):
        return format_hostlist(cluster, idle)
    return _match_node_events(cluster, trigger, events, _watched_nodes(trigger))


def _match_node_events(
    cluster: Cluster, trigger: Trigger, events: TriggerEvents, watched: set[str] | None
) -> str | None:
    """Return the hostlist of watched nodes with a matching event, or None. `watched=None` means all nodes."""
    names = [
        name
        for name in (events.nodes if watched is None else watched)
        if events.nodes.get(name, 0) & trigger.kind & _NODE_EVENTS and name in cluster.nodes
    ]
    return format_hostlist(cluster, sorted(names, key=lambda name: cluster.nodes[name].index)) if names else None


@versioned
def format_hostlist(cluster: Cluster, names: list[str]) -> str:
    """Compress node names to the hostlist that a trigger program receives."""
    return compress(names)


def _parse_trigger_nodes(trigger: Trigger) -> set[str] | None:
    """Return the nodes that a trigger names, or None for all nodes. Raises `NodeListError`."""
    return None if trigger.resource_id in (None, "", "*") else set(expand(trigger.resource_id or ""))


def _watched_nodes(trigger: Trigger) -> set[str] | None:
    """Return the nodes that a stored trigger watches, or None for all nodes.

    An invalid hostlist, which the first release accepted, matches no nodes.
    """
    try:
        return _parse_trigger_nodes(trigger)
    except NodeListError:
        return set()


def _match_job_trigger(cluster: Cluster, trigger: Trigger, events: TriggerEvents, now_s: int) -> str | None:
    """Return the program argument (job id or hostlist) if a job trigger's event has occurred, else None."""
    job = _find_trigger_job(cluster, trigger)
    if trigger.kind & TriggerKind.FINI and (job is None or _is_fully_finished(job)):
        return trigger.resource_id
    if job is None:
        return None
    if trigger.kind & TriggerKind.TIME and job.state is JobState.RUNNING:
        limited = job.time_limit_min not in (None, UNLIMITED)
        return trigger.resource_id if limited and now_s >= job.end_s + trigger.offset_s else None
    return _match_node_events(cluster, trigger, events, set(job.node_names))


def _is_obsolete(cluster: Cluster, trigger: Trigger) -> bool:
    """Return whether a job trigger's event can no longer occur."""
    job = _find_trigger_job(cluster, trigger)
    return not trigger.due_s and not trigger.kind & TriggerKind.FINI and (job is None or _is_fully_finished(job))


def _is_fully_finished(job: Job) -> bool:
    """Return whether the job has finished and is no longer COMPLETING."""
    return job.state.is_finished and not job.flags & JobFlag.COMPLETING


def _find_trigger_job(cluster: Cluster, trigger: Trigger) -> Job | None:
    """Return the job that a trigger watches, or None if its id is invalid or unknown."""
    text = trigger.resource_id or ""
    return cluster.jobs.get(int(text)) if text.isdecimal() and len(text) <= 10 else None


def _newly_idle_nodes(cluster: Cluster, trigger: Trigger, now_s: int) -> list[str]:
    """Return the watched nodes whose idle time has reached the trigger's offset since it last fired."""
    watched = _watched_nodes(trigger)
    return [
        name
        for name in cluster.node_order
        if (watched is None or name in watched)
        and (node := cluster.nodes[name]).is_schedulable
        and node.state is NodeState.IDLE
        and not node.jobs
        and trigger.fired_s < node.last_busy_s + max(trigger.offset_s, 0) <= now_s
    ]
