"""What FLURM's controller and flurmd tell each other beyond Slurm's words: that a job may end with its script, without
a further request, and of which run of the job a script or a step has ended.

Each stands in a field that no other daemon reads, so slurmd, slurmctld and earlier releases go the long way.
"""

from typing import NamedTuple

__all__ = ["ENDS_AT_ONCE", "ScriptEnd", "is_of_another_run", "mark_of_run", "names_a_run"]

ENDS_AT_ONCE = 0x464C524D
"""As the profile of a batch launch, of which FLURM's daemon gathers none: its controller understands `nothing_left`."""
_MARK, _NOTHING_LEFT, _LAST_RUN = 0xFFFC0000, 0x10000, 0xFFFF
_TELLS_RUN = 0x80


def mark_of_run(restarts: int) -> int:
    """For the byte which says that the end of a step tells what it has used: Slurm writes 1, and takes all but 0."""
    return _TELLS_RUN | restarts % _TELLS_RUN


def names_a_run(mark: int) -> bool:
    """Whether that byte is flurmd's."""
    return bool(mark & _TELLS_RUN)


def is_of_another_run(mark: int, restarts: int) -> bool:
    """Whether that byte names a run, and not the one with this restart count."""
    return names_a_run(mark) and mark != mark_of_run(restarts)


class ScriptEnd(NamedTuple):
    """In place of the user where a script has ended."""

    run: int | None = None
    """The job's restart count; None where it is not said, or more than a launch can tell."""
    nothing_left: bool = False
    """Whether nobody need come to end its job."""

    @property
    def number(self) -> int:
        """As the wire has it."""
        return _MARK | _NOTHING_LEFT * self.nothing_left | (_LAST_RUN if self.run is None else min(self.run, _LAST_RUN))

    @classmethod
    def of(cls, number: int) -> "ScriptEnd":
        """What a number says; that of a user says nothing."""
        if number & ~(_NOTHING_LEFT | _LAST_RUN) != _MARK:
            return cls()
        run = number & _LAST_RUN
        return cls(None if run == _LAST_RUN else run, bool(number & _NOTHING_LEFT))
