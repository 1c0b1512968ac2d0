"""The resource usage of a step's tasks, as measured on the nodes."""

import msgspec

from flurm.core.records.record import Record

Extreme = tuple[int, int, int]
"""A minimum or maximum as (amount, node position in the step, task ID)."""


class TresUsage(Record, frozen=True, array_like=True):
    """The total, maximum and minimum usage of one TRES over a set of tasks.

    The direction is in (memory held, bytes read) or out.
    """

    tres: int
    direction: str = msgspec.field(name="way")
    total: int
    maximum: Extreme = msgspec.field(name="most")
    minimum: Extreme = msgspec.field(name="least")


class StepUsage(Record, frozen=True):
    """The CPU time and TRES usage of a step. Values from several nodes can be added."""

    user_us: int = 0
    system_us: int = 0
    gauges: tuple[TresUsage, ...] = ()

    def __add__(self, other: StepUsage) -> StepUsage:
        """Combine the usage of two sets of tasks: add times and totals, and keep each TRES's extremes."""
        merged = {(gauge.tres, gauge.direction): gauge for gauge in self.gauges}
        for new in other.gauges:
            old = merged.get((new.tres, new.direction), new.with_(total=0))
            merged[new.tres, new.direction] = new.with_(
                total=_capped_sum(old.total, new.total),
                maximum=max(old.maximum, new.maximum),
                minimum=min(old.minimum, new.minimum),
            )
        return StepUsage(
            _capped_sum(self.user_us, other.user_us),
            _capped_sum(self.system_us, other.system_us),
            tuple(merged.values()),
        )


NO_USAGE = StepUsage()
MAX_USAGE = 1 << 62
"""The cap on any reported amount, so that it fits into snapshots and databases."""


def _capped_sum(left: int, right: int) -> int:
    """Add two usage amounts, capped at 2**62 so that the sum fits into snapshots and databases."""
    return min(left + right, MAX_USAGE)
