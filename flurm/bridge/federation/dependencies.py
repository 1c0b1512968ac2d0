"""Remote job dependencies, which a sibling requests as a string and gets back as a list with states."""

from flurm.core.jobs import dependencies
from flurm.core.jobs.dependencies import FAILED, FULFILLED, UNFULFILLED
from flurm.core.records.dependency_index import SINGLETON
from flurm.core.records.federation import cluster_bit
from flurm.core.records.jobs import Dependency
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, DependencyState, DependencyType
from protocol.siblings import DEPEND_FLAG_OR, DEPEND_FLAG_REMOTE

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
_KIND_OF, _STATE_OF = ({int(number): name for name, number in dep.items()} for dep in (_KINDS, _STATES))


def parse_remote_dependencies(text: str | None) -> tuple[Dependency, ...]:
    """Parse a dependency string from a sibling. Return an empty tuple if it is missing or invalid."""
    return (text and dependencies.parse(text)) or ()


def dependencies_to_wire(evaluated: tuple[Dependency, ...], cluster_id: int) -> wire.DependencyList:
    """Convert job dependencies evaluated here to the list that is sent to a federation sibling.

    `cluster_id` is this cluster's ID in the federation.
    """
    records = [
        wire.Dependency(
            array_task_id=task,
            parsed_array_task_id=task,
            depend_type=_KINDS[dep.kind],
            depend_flags=DEPEND_FLAG_OR * dep.any_of,
            depend_state=_STATES[dep.state],
            depend_time=60 * dep.delay_min,
            job_id=dep.job_id,
            singleton_bits=cluster_bit(cluster_id) if dep.kind == SINGLETON and dep.state == FULFILLED else 0,
        )
        for dep in evaluated
        for task in _wire_task_ids(dep)
    ]
    return wire.DependencyList(len(records), records)


def _wire_task_ids(dependency: Dependency) -> tuple[int, ...]:
    """Return the `array_task_id` values to send for a dependency.

    A whole array is listed twice, because the requester may not know that the job is an array.
    """
    if dependency.whole_array:
        return NO_VAL, INFINITE
    return (0 if dependency.kind == SINGLETON else NO_VAL if dependency.task_id is None else dependency.task_id,)


def dependencies_from_wire(received: wire.DependencyList) -> tuple[Dependency, ...]:
    """Convert the job dependencies in a federation sibling's list that it evaluated itself."""
    return tuple(
        Dependency(
            kind=_KIND_OF[dep.depend_type],
            job_id=dep.job_id,
            task_id=None if dep.array_task_id in (NO_VAL, INFINITE) or not dep.job_id else dep.array_task_id,
            delay_min=dep.depend_time // 60,
            state=_STATE_OF.get(dep.depend_state, UNFULFILLED),
        )
        for dep in received.dependencies
        if dep.depend_type in _KIND_OF and not dep.depend_flags & DEPEND_FLAG_REMOTE
    )
