"""In what jobs are alike, as keys that are quick to compare.

Reading that off some forty fields would take most of the time of a pass that begins anew. It follows from the spec
alone, so it is kept, for no more specs than twice the jobs that wait.
"""

import marshal
from operator import attrgetter

import msgspec

from flurm.core.places.placement import Wanted
from flurm.core.places.tenancy import WITH_ITS_USER
from flurm.core.records.bulk import SMALL
from flurm.core.records.jobs import JobSpec

NO_LINE = b""
_WHERE = "partitions", "qos", "reservation", "req_switch", "waivers", "mcs_label"
_REQUEST = attrgetter(*_WHERE, *Wanted._fields, "licenses", "prefer", "time_min_min", "buffer_bytes")
_PAYER = attrgetter("user_id", "user_name", "account", "qos", "partitions", "waivers")
_BY_VALUE = 2
"""The version of `marshal` that does not tell equal values from the very same ones."""


class Likeness(msgspec.Struct, frozen=True, gc=False):
    """Each is equal for jobs that ask for the same; for that in the same places and QOS; on the same terms there."""

    asking: bytes
    line: bytes
    """NO_LINE unless it is plain: with one partition to try, and no need but room on its nodes."""
    payer: bytes


class Likenesses(dict[JobSpec, Likeness]):
    """Of any spec that is looked up."""

    def __init__(self) -> None:
        self._requests: dict[tuple[object, ...], tuple[bytes, bytes]] = {}
        self._payers: dict[tuple[object, ...], bytes] = {}

    def __missing__(self, spec: JobSpec) -> Likeness:
        if (request := self._requests.get(fields := _REQUEST(spec))) is None:
            asking = marshal.dumps(fields[len(_WHERE) :], _BY_VALUE)
            is_plain = len(asking) <= SMALL and len(spec.partitions) == 1 and not _is_special(spec)
            request = self._requests[fields] = asking, marshal.dumps(fields, _BY_VALUE) if is_plain else NO_LINE
        if (payer := self._payers.get(fields := _PAYER(spec))) is None:
            payer = self._payers[fields] = marshal.dumps(fields, _BY_VALUE)
        shrinks = spec.deadline_s and spec.has_open_time  # its time is what is left until then
        found = self[spec] = Likeness(request[0], NO_LINE if shrinks else request[1], payer)
        return found


def _is_special(spec: JobSpec) -> bool:
    needs_more = spec.licenses or spec.buffer_bytes is not None or spec.time_min_min
    return bool(spec.reservation or spec.req_switch or needs_more or spec.exclusive == WITH_ITS_USER)


_known = Likenesses()


def likenesses(waiting: int) -> Likenesses:
    """For a pass over so many jobs."""
    global _known
    if len(_known) > 2 * waiting:
        _known = Likenesses()
    return _known
