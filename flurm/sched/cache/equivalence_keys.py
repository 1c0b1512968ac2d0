"""Keys that identify equivalent jobs and are fast to compare.

Reading about forty spec fields per job would dominate a cycle that starts without a cache. The keys depend only on the
spec, so they are cached, for at most twice as many specs as there are pending jobs.
"""

import marshal
from operator import attrgetter

import msgspec

from flurm.core.records.jobs import JobSpec
from flurm.core.records.text_budget import MAX_UNCOUNTED_CHARS
from flurm.core.select.exclusive_user import EXCLUSIVE_USER
from flurm.core.select.placement import ResourceRequest

NO_CLASS = b""
_CONTEXT_FIELDS = "partitions", "qos", "reservation", "req_switch", "limit_overrides", "mcs_label"
_REQUEST_FIELDS = attrgetter(
    *_CONTEXT_FIELDS, *ResourceRequest._fields, "licenses", "prefer", "time_min_min", "buffer_bytes"
)
_LIMIT_FIELDS = attrgetter("user_id", "user_name", "account", "qos", "partitions", "limit_overrides")
_MARSHAL_VERSION = 2
"""This `marshal` format encodes equal values identically, regardless of object identity."""


class EquivalenceKeys(msgspec.Struct, frozen=True, gc=False):
    """Three keys by which the scheduler groups job specs.

    `request` is equal for the same resource request, `job_class` for the same request in the same partition and QOS,
    and `limit_key` for jobs under the same limits.
    """

    request: bytes
    job_class: bytes
    """NO_CLASS unless the job has a single partition and needs nothing but free node resources."""
    limit_key: bytes


class EquivalenceKeyCache(dict[JobSpec, EquivalenceKeys]):
    """A dictionary that computes, on first lookup, the keys by which the scheduler groups equal jobs."""

    def __init__(self) -> None:
        """Start empty, with tables through which job specs with equal fields share their keys."""
        self._requests: dict[tuple[object, ...], tuple[bytes, bytes]] = {}
        self._limit_keys: dict[tuple[object, ...], bytes] = {}

    def __missing__(self, spec: JobSpec) -> EquivalenceKeys:
        """Compute and store the keys that identify jobs with the same request or the same limits."""
        if (request := self._requests.get(fields := _REQUEST_FIELDS(spec))) is None:
            request_key = marshal.dumps(fields[len(_CONTEXT_FIELDS) :], _MARSHAL_VERSION)
            is_simple = (
                len(request_key) <= MAX_UNCOUNTED_CHARS
                and len(spec.partitions) == 1
                and not _needs_individual_check(spec)
            )
            request = self._requests[fields] = (
                request_key,
                marshal.dumps(fields, _MARSHAL_VERSION) if is_simple else NO_CLASS,
            )
        if (limit_key := self._limit_keys.get(fields := _LIMIT_FIELDS(spec))) is None:
            limit_key = self._limit_keys[fields] = marshal.dumps(fields, _MARSHAL_VERSION)
        shrinks = spec.deadline_s and spec.has_implicit_time_limit  # The time limit shrinks as the deadline nears.
        keys = self[spec] = EquivalenceKeys(request[0], NO_CLASS if shrinks else request[1], limit_key)
        return keys


def _needs_individual_check(spec: JobSpec) -> bool:
    """Return whether needs such as licenses keep a job from sharing scheduling results with others."""
    needs_more = spec.licenses or spec.buffer_bytes is not None or spec.time_min_min
    return bool(spec.reservation or spec.req_switch or needs_more or spec.exclusive == EXCLUSIVE_USER)


_cache = EquivalenceKeyCache()


def get_key_cache(pending_count: int) -> EquivalenceKeyCache:
    """Return the process-wide cache of the keys by which the scheduler groups equivalent jobs.

    It is reset if it is too large for the number of pending jobs.
    """
    global _cache
    if len(_cache) > 2 * pending_count:
        _cache = EquivalenceKeyCache()
    return _cache
