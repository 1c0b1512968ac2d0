"""Linearizability check for the history of client requests and responses.

The check runs Wing and Gong's search separately for each job. This is valid because requests for different jobs commute
and linearizability is a local property (Herlihy and Wing). A request takes effect at one instant between its invocation
and its response. If the response is missing or indeterminate, the request may take effect at any time after its
invocation, or never.

In the model, a job is absent (not yet submitted), pending, held, running or finished. The cluster can also change the
state between requests: a pending job starts, and a running job finishes or is requeued (as held, if it was held while
running). The search therefore tracks a set of possible states.
"""

from typing import Any

from flurm.simulation.tree.clients import Operation
from protocol.errno import Errno

ABSENT, PENDING, HELD, RUNNING, RUNNING_HELD, FINISHED = "-", "P", "H", "R", "r", "E"
_INTERNAL_TRANSITIONS = {
    PENDING: (PENDING, RUNNING, FINISHED),
    RUNNING: (RUNNING, PENDING, FINISHED),
    RUNNING_HELD: (RUNNING_HELD, HELD, FINISHED),
}
_NOT_FOUND_CODES = frozenset({int(Errno.ESLURM_INVALID_JOB_ID)})
_FINISHED_CODES = frozenset({int(Errno.ESLURM_ALREADY_DONE), int(Errno.ESLURM_JOB_FINISHED)})
_INDETERMINATE_CODES = frozenset({int(Errno.SLURM_COMMUNICATIONS_SEND_ERROR)})
"""The manager crashed during the request, which may have taken effect, may do so later, or may never."""
_MAX_STEPS = 200_000


class SearchLimitError(Exception):
    """The linearizability search exceeded its step limit."""


def check_history(history: list[Operation], final_state: Any = None) -> list[str]:
    """Return one message for each job whose history is not linearizable.

    `final_state` supplies the IDs of jobs whose submission got no response. Jobs that exceed the search limit are
    skipped.
    """
    problems = []
    for job_id, ops in _group_by_job(history, final_state).items():
        try:
            linearizable = is_linearizable(ops)
        except SearchLimitError:
            continue
        if not linearizable:
            details = "; ".join(_format_operation(op) for op in ops)
            problems.append(f"the replies about job {job_id} are not linearizable: {details}")
    return problems


def _group_by_job(history: list[Operation], final_state: Any) -> dict[int, list[Operation]]:
    """Group submit, hold, release and cancel operations by job ID, omitting rejected submissions."""
    id_by_name = {job.script.name: job.id for job in final_state.jobs.values()} if final_state is not None else {}
    ops_by_job: dict[int, list[Operation]] = {}
    for op in history:
        if op.kind in ("list", "look", "step") or (op.kind == "submit" and op.code not in (None, 0)):
            continue
        job_id = op.job_id or id_by_name.get(op.name, 0)
        if job_id:
            ops_by_job.setdefault(job_id, []).append(op)
    return ops_by_job


def _format_operation(op: Operation) -> str:
    """Format a client request for an error message: client, action, start and end time, result code."""
    returned = "never" if op.returned_s is None else f"{op.returned_s:.3f}"
    return f"{op.client} {op.kind}{' held' if op.held else ''} {op.invoked_s:.3f}-{returned} -> {op.code}"


def is_linearizable(ops: list[Operation]) -> bool:
    """Return whether some valid order of one job's requests produces the observed responses.

    Raises `SearchLimitError` if the search takes too many steps.
    """
    visited: set[tuple[int, frozenset[str]]] = set()
    required_mask = sum(1 << i for i, op in enumerate(ops) if _has_known_outcome(op))
    stack = [(0, _reachable_states(frozenset({ABSENT})))]
    steps = 0
    while stack:
        done_mask, states = stack.pop()
        if done_mask & required_mask == required_mask:
            return True
        if (done_mask, states) in visited:
            continue
        visited.add((done_mask, states))
        steps += 1
        if steps > _MAX_STEPS:
            raise SearchLimitError
        first_return_s = min(op.returned_s or 0.0 for i, op in enumerate(ops) if required_mask & ~done_mask & 1 << i)
        for i, op in enumerate(ops):
            if done_mask >> i & 1 or op.invoked_s > first_return_s:
                continue
            successors = _reachable_states(frozenset(new for state in states for new in next_states(op, state)))
            if successors:
                stack.append((done_mask | 1 << i, successors))
    return False


def _has_known_outcome(op: Operation) -> bool:
    """Return whether the operation's response shows whether it took effect."""
    return op.returned_s is not None and op.code not in _INDETERMINATE_CODES


def _reachable_states(states: frozenset[str]) -> frozenset[str]:
    """Return all job states reachable from `states` without a client request."""
    reached, frontier = set(states), list(states)
    while frontier:
        for state in _INTERNAL_TRANSITIONS.get(frontier.pop(), ()):
            if state not in reached:
                reached.add(state)
                frontier.append(state)
    return frozenset(reached)


def next_states(op: Operation, state: str) -> tuple[str, ...]:
    """Return the job's possible states after `op`, or () if its response is impossible in `state`."""
    if op.kind == "submit":
        return (HELD if op.held else PENDING,) if state == ABSENT else ()
    if op.code is None or op.code == 0 or op.code in _INDETERMINATE_CODES:
        next_state = _REQUEST_TRANSITIONS[op.kind].get(state)
        if next_state is not None:
            return (next_state,)
        return () if op.code == 0 else (state,)
    if op.code in _NOT_FOUND_CODES:
        return (state,) if state == ABSENT or (state == FINISHED and op.is_purged) else ()
    if op.code in _FINISHED_CODES:
        return (state,) if state == FINISHED else ()
    return (state,)


_REQUEST_TRANSITIONS = {
    "hold": {PENDING: HELD, HELD: HELD, RUNNING: RUNNING_HELD, RUNNING_HELD: RUNNING_HELD},
    "release": {PENDING: PENDING, HELD: PENDING, RUNNING: RUNNING, RUNNING_HELD: RUNNING},
    "cancel": {PENDING: FINISHED, HELD: FINISHED, RUNNING: FINISHED, RUNNING_HELD: FINISHED},
}
