"""In what jobs are alike, as keys that are quick to compare.

A pass asks that of every job in the queue, and reading it off some forty fields would take most of its time. It follows
from the spec alone, so it is kept from one pass to the next, for no more specs than twice the jobs that wait.
"""

import marshal
from operator import attrgetter

import msgspec

from flurm.core.places.placement import Wanted
from flurm.core.records.jobs import JobSpec

_ASKING = attrgetter(*Wanted._fields, "licenses", "prefer", "time_min_min")
_WHERE = attrgetter("partitions", "qos", "reservation", "req_switch")
_PAYER = attrgetter("user_id", "user_name", "account", "qos")
_BY_VALUE = 2
"""The version of `marshal` that does not tell equal values from the very same ones."""


class Likeness(msgspec.Struct, frozen=True, gc=False):
    """Each is equal for jobs that ask for the same; for that in the same places and QOS; on the same terms."""

    asking: bytes
    queue: bytes
    payer: bytes


class Likenesses(dict[JobSpec, Likeness]):
    """Of any spec that is looked up."""

    def __init__(self) -> None:
        self._keys: dict[bytes, bytes] = {}
        """Each once, so that they stay in the processor's cache."""

    def __missing__(self, spec: JobSpec) -> Likeness:
        asking = marshal.dumps(_ASKING(spec), _BY_VALUE)
        where, payer = marshal.dumps(_WHERE(spec), _BY_VALUE), marshal.dumps(_PAYER(spec), _BY_VALUE)
        found = self[spec] = Likeness(*map(self._keys.setdefault, keys := (asking, asking + where, payer), keys))
        return found


_known = Likenesses()


def likenesses(waiting: int) -> Likenesses:
    """For a pass over so many jobs."""
    global _known
    if len(_known) > 2 * waiting:
        _known = Likenesses()
    return _known
