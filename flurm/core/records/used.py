"""What the tasks of a step have used, as their nodes have measured it."""

from flurm.core.records.record import Record

Extreme = tuple[int, int, int]
"""An amount, and where it was: the node's place in the step, and the task."""


class Gauge(Record, frozen=True, array_like=True):
    """One thing that is measured, over some tasks: a TRES, taken in (memory held, bytes read) or put out."""

    tres: int
    way: str
    total: int
    most: Extreme
    least: Extreme


class Used(Record, frozen=True):
    """It adds up over nodes."""

    user_us: int = 0
    system_us: int = 0
    gauges: tuple[Gauge, ...] = ()

    def __add__(self, other: "Used") -> "Used":
        both = {(each.tres, each.way): each for each in self.gauges}
        for new in other.gauges:
            old = both.get((new.tres, new.way), new.with_(total=0))
            both[new.tres, new.way] = new.with_(
                total=_sum(old.total, new.total), most=max(old.most, new.most), least=min(old.least, new.least)
            )
        return Used(_sum(self.user_us, other.user_us), _sum(self.system_us, other.system_us), tuple(both.values()))


NOTHING_USED = Used()
MOST = 1 << 62
"""No amount is larger, whatever a node says: all of them have to fit into snapshots and databases."""


def _sum(one: int, other: int) -> int:
    return min(one + other, MOST)
