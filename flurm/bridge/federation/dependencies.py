"""Dependencies between controllers: asked for as a text, answered as a list."""

from __future__ import annotations

from flurm.core.jobs import dependencies
from flurm.core.jobs.dependencies import FAILED, FULFILLED, UNFULFILLED
from flurm.core.records.awaiting import SINGLETON
from flurm.core.records.jobs import Dependency
from flurm.core.records.ties import bit
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, DependencyState, DependencyType
from protocol.siblings import OF_ANOTHER_CLUSTER, ONE_IS_ENOUGH

__all__ = ["asked_in", "listed", "verdicts_in"]

_KINDS = {
    "after": DependencyType.AFTER,
    "afterany": DependencyType.AFTER_ANY,
    "afternotok": DependencyType.AFTER_NOT_OK,
    "afterok": DependencyType.AFTER_OK,
    "aftercorr": DependencyType.AFTER_CORRESPOND,
    "afterburstbuffer": DependencyType.BURST_BUFFER,
    SINGLETON: DependencyType.SINGLETON,
}
_STATES = {
    UNFULFILLED: DependencyState.NOT_FULFILLED,
    FULFILLED: DependencyState.FULFILLED,
    FAILED: DependencyState.FAILED,
}
_KIND_OF, _STATE_OF = ({int(number): name for name, number in each.items()} for each in (_KINDS, _STATES))


def asked_in(text: str | None) -> tuple[Dependency, ...]:
    """Those of a text as `dependencies.describe` makes it; none where it is not one."""
    return (text and dependencies.parse(text)) or ()


def listed(verdicts: tuple[Dependency, ...], own: int) -> wire.DependencyList:
    """This cluster's verdicts."""
    records = [
        wire.Dependency(
            array_task_id=task,
            parsed_array_task_id=task,
            depend_type=_KINDS[each.kind],
            depend_flags=ONE_IS_ENOUGH * each.any_of,
            depend_state=_STATES[each.state],
            depend_time=60 * each.delay_min,
            job_id=each.job_id,
            singleton_bits=bit(own) if each.kind == SINGLETON and each.state == FULFILLED else 0,
        )
        for each in verdicts
        for task in _tasks(each)
    ]
    return wire.DependencyList(len(records), records)


def _tasks(dependency: Dependency) -> tuple[int, ...]:
    """A whole array stands twice, as who asks may not know that it is one."""
    if dependency.whole_array:
        return NO_VAL, INFINITE
    return (0 if dependency.kind == SINGLETON else NO_VAL if dependency.task_id is None else dependency.task_id,)


def verdicts_in(told: wire.DependencyList) -> tuple[Dependency, ...]:
    """Those that are its sender's own."""
    return tuple(
        Dependency(
            kind=_KIND_OF[each.depend_type],
            job_id=each.job_id,
            task_id=None if each.array_task_id in (NO_VAL, INFINITE) or not each.job_id else each.array_task_id,
            delay_min=each.depend_time // 60,
            state=_STATE_OF.get(each.depend_state, UNFULFILLED),
        )
        for each in told.dependencies
        if each.depend_type in _KIND_OF and not each.depend_flags & OF_ANOTHER_CLUSTER
    )
