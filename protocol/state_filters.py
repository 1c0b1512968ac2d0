"""The filters by job state that a request for a listing can name in its `ShowFlag.STATES`.

The four bits hold 0 for all jobs, a base state plus 1, or one of the constants below. Slurm ignores them, and a filter
may cover more states than the client wants, so a client also filters the reply.
"""

from collections.abc import Collection

from protocol.constants import JOB_STATE_BASE, JobState, JobStateFlag

_SHIFT = 8
UNFINISHED, UNSUCCESSFUL, ACTIVE = (number << _SHIFT for number in (13, 14, 15))
_COMPLETING, _LAST_STATE = int(JobStateFlag.COMPLETING), int(JobState.OOM)
_PENDING, _SUSPENDED, _COMPLETE = int(JobState.PENDING), int(JobState.SUSPENDED), int(JobState.COMPLETE)


def is_listed(state_flags: int, state: int) -> bool:
    """Return whether a filter selects a job with this state and its flags."""
    base = state & JOB_STATE_BASE
    if state_flags == UNFINISHED:
        return base <= _SUSPENDED or bool(state & _COMPLETING)
    if state_flags == UNSUCCESSFUL:
        return base > _COMPLETE
    if state_flags == ACTIVE:
        return _PENDING < base <= _SUSPENDED or bool(state & _COMPLETING)
    return state_flags in (0, (base + 1) << _SHIFT)


def flags_for(states: Collection[int]) -> int:
    """Return the narrowest filter that selects the jobs with any of these base states or state flags."""
    if not states or any(state > _LAST_STATE and state != _COMPLETING for state in states):
        return 0
    single = [(state + 1) << _SHIFT for state in states if len(states) == 1 and state != _COMPLETING]
    candidates = (*single, ACTIVE, UNFINISHED, UNSUCCESSFUL, 0)
    return next(flags for flags in candidates if all(is_listed(flags, state) for state in states))
