"""FLURM extensions to the completion messages between flurmd and the controller.

They let a job complete when its batch script exits, without a terminate request, and they identify the run (restart
count) to which a completed script or step belongs. They use fields that other daemons ignore, so slurmd, slurmctld and
earlier FLURM releases follow the standard protocol. The exception is a report's delay, which only FLURM's controller
may get.
"""

from typing import NamedTuple

from msgspec.structs import replace

from protocol.messages.steps import JobAccounting

FAST_COMPLETION_PROFILE = 0x464C524D
"""Value of a batch launch's `profile` field, which flurmd does not otherwise use.

It announces that the controller understands `BatchCompletionInfo.is_cleaned_up`.
"""
_CLEANED_UP, _RUN_MASK = 0x10000, 0xFFFF
_MAGIC_BY_CAUSE = {None: 0xFFFC0000, "stall": 0xFFFA0000, "timeout": 0xFFF80000}
_CAUSE_BY_MAGIC = {magic: cause for cause, magic in _MAGIC_BY_CAUSE.items()}
_HAS_RUN_MARKER = 0x80


def encode_run_marker(restart_count: int) -> int:
    """Encode a job's restart count in the "usage present" byte of a step completion message.

    Slurm writes 1 in that byte and accepts any non-zero value.
    """
    return _HAS_RUN_MARKER | restart_count % _HAS_RUN_MARKER


def is_run_marker(marker: int) -> bool:
    """Return whether a step completion's "usage present" byte holds a restart count from flurmd."""
    return bool(marker & _HAS_RUN_MARKER)


def is_from_other_run(marker: int, restart_count: int) -> bool:
    """Return whether a step completion belongs to a run of the job with a different restart count.

    `marker` is the message's "usage present" byte, in which flurmd encodes that count. Without one, the result is
    False.
    """
    return is_run_marker(marker) and marker != encode_run_marker(restart_count)


def with_report_delay(usage: JobAccounting, delay_s: int) -> JobAccounting:
    """Encode how long ago a script or step ended in the CPU frequency of its usage, which flurmd does not measure.

    Unlike a time, a delay does not depend on the difference between the clocks of node and controller.
    """
    return replace(usage, act_cpufreq=delay_s)


def report_delay_s(usage: JobAccounting) -> int:
    """Return how long before flurmd sent a completion message the script or step ended, or 0 if it was prompt."""
    return usage.act_cpufreq


class BatchCompletionInfo(NamedTuple):
    """Extra data that flurmd encodes in the `user_id` field of a batch script completion message."""

    restart_count: int | None = None
    """The job's restart count, or None if it was not sent or is too large for a launch request."""
    is_cleaned_up: bool = False
    """Whether nothing of the job remains on the node, so that no terminate request is needed."""
    cause: str | None = None
    """Why the node itself ended the run, if it did: "stall" or "timeout"."""

    @property
    def wire_value(self) -> int:
        """These values, encoded for the `user_id` field of a batch completion."""
        return (
            _MAGIC_BY_CAUSE[self.cause]
            | _CLEANED_UP * self.is_cleaned_up
            | (_RUN_MASK if self.restart_count is None else min(self.restart_count, _RUN_MASK))
        )

    @classmethod
    def from_wire(cls, value: int) -> BatchCompletionInfo:
        """Decode a `user_id` field. An ordinary uid gives the default values."""
        if (magic := value & ~(_CLEANED_UP | _RUN_MASK)) not in _CAUSE_BY_MAGIC:
            return cls()
        run = value & _RUN_MASK
        return cls(None if run == _RUN_MASK else run, bool(value & _CLEANED_UP), _CAUSE_BY_MAGIC[magic])


_OTHER_HOMES = "flurm-homes:"


def encode_other_homes(homes: list[str]) -> str:
    """Return the GECOS field of a launch credential that lists the user's home directories on other hosts."""
    return _OTHER_HOMES + ":".join(homes) if homes else ""


def decode_other_homes(gecos: str | None) -> list[str]:
    """Return the directories of `encode_other_homes`. No user can forge them, since a passwd field has no colon."""
    return gecos.removeprefix(_OTHER_HOMES).split(":") if gecos and gecos.startswith(_OTHER_HOMES) else []
