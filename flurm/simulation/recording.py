"""Step-by-step traces of the Raft simulation, in the format that `specs.traces` reads.

The first record describes the cluster, and the second holds each member's initial state. Every later record is one step
of one member: the event, its time, and the new state of each member that changed.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from flurm.raft import events as v
from flurm.raft.records import Configuration, Entry, EntryKind, HardState, Role
from flurm.simulation.raft_world import RaftWorld, SimMember


class RaftTraceRecorder:
    """Converts each step of a Raft simulation to a dictionary of plain values for `write`."""

    def __init__(self, write: Callable[[dict[str, Any]], object]) -> None:
        """Start a trace of a Raft simulation. `write` receives each record as a JSON-compatible dict."""
        self._write = write
        self._logs: dict[str, list[Entry]] = {}
        self._states: dict[str, dict[str, Any]] = {}

    def record_start(self, world: RaftWorld) -> None:
        """Record the initial state of the cluster, before any member starts."""
        plan = world.plan
        self._write({"members": plan.all_members, "voters": plan.voters, "seed": plan.seed})
        self._write({"action": "begin", "step": 0, "at_ms": 0.0, "members": self._collect_changes(world)})

    def record_step(self, world: RaftWorld, member: SimMember, event: v.Event | None) -> None:
        """Record that a member handled an event, or that it crashed if `event` is None."""
        kind, fields = _describe_event(event)
        self._write(
            {
                "action": f"{member.name}: {kind}",
                "step": world.steps,
                "at_ms": round(world.now, 3),
                "event": fields,
                "members": self._collect_changes(world),
            }
        )

    def _collect_changes(self, world: RaftWorld) -> dict[str, dict[str, Any]]:
        """Return the state and log changes of each member that changed since the previous call."""
        changed = {}
        for name, member in world.members.items():
            log = _durable_log(world, member)
            old_log = self._logs.get(name, [])
            state = _member_state(member)
            if state == self._states.get(name) and log == old_log:
                continue
            prefix_length = _common_prefix_length(old_log, log)
            self._states[name], self._logs[name] = state, log
            changed[name] = {
                **state,
                "kept": prefix_length,
                "log": [_summarize_entry(entry) for entry in log[prefix_length:]],
            }
        return changed


def _member_state(member: SimMember) -> dict[str, Any]:
    """Return a member's in-memory Raft state together with its persisted term and vote.

    A member that is still recovering from its disk counts as down.
    """
    server, saved = member.server, member.disk.hard_state
    alive = server is not None and server.role is not Role.RECOVERING
    return {
        "alive": alive,
        "role": server.role.value if server is not None and alive else "follower",
        "term": server.term if server is not None and alive else saved.term,
        "voted_for": server.hard_state.voted_for if server is not None and alive else saved.voted_for,
        "saved_term": saved.term,
        "saved_vote": saved.voted_for,
        "commit": server.commit_index if server is not None and alive else 0,
    }


def _durable_log(world: RaftWorld, member: SimMember) -> list[Entry]:
    """Return the Raft log that a simulated member would find on its disk after a restart.

    Entries that its snapshot covers are filled in from the committed history.
    """
    disk = member.disk
    if disk.continues_snapshot:
        return world.history.committed[: disk.base_index] + disk.entries
    return world.history.committed[: disk.snapshot.index]


def _common_prefix_length(old: list[Entry], new: list[Entry]) -> int:
    """Return how many leading entries two versions of a Raft log have in common."""
    max_length = min(len(old), len(new))
    if old[:max_length] == new[:max_length]:
        return max_length
    return next(index for index in range(max_length) if old[index] != new[index])


def _summarize_entry(entry: Entry) -> tuple[Any, ...]:
    """Return an entry's term and kind, followed by the voter sets for a configuration entry."""
    if entry.kind is EntryKind.CONFIGURATION:
        configuration = Configuration.decode(entry.payload)
        return entry.term, "configuration", configuration.voters, configuration.outgoing
    return entry.term, entry.kind.name.lower()


def _describe_event(event: v.Event | None) -> tuple[str, dict[str, Any]]:
    """Return an event's type name and a compact, readable form of its fields. None is a crash."""
    if event is None:
        return "crash", {}
    payload: Any = event.message if isinstance(event, v.Received) else event
    return type(payload).__name__, {
        name: _to_json_value(value) for name, value in msgspec.structs.asdict(payload).items()
    }


def _to_json_value(value: Any) -> Any:
    """Convert a Raft event's field to a JSON-compatible value, omitting the payloads of log entries."""
    match value:
        case tuple():
            return [_to_json_value(item) for item in value]
        case Entry():
            return {"index": value.index, "term": value.term, "kind": value.kind.name}
        case Configuration():
            return {"voters": value.voters, "learners": value.learners, "outgoing": value.outgoing}
        case HardState():
            return {"term": value.term, "voted_for": value.voted_for}
        case bytes():
            return value.decode("latin-1")
    return getattr(value, "value", value)
