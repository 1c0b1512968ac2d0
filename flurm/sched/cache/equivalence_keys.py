"""Keys that identify equivalent jobs and are fast to compare.

Reading about forty spec fields per job would dominate a cycle that starts without a cache. The keys depend only on the
spec, so they are cached, for at most twice as many specs as there are pending jobs.
"""

import marshal
from operator import attrgetter

import msgspec

from flurm.core.records.jobs import JobSpec
from flurm.core.records.text_budget import MAX_UNCOUNTED_CHARS
from flurm.core.select.placement import ResourceRequest

NO_GROUP = b""
_REQUEST_FIELDS = attrgetter(*ResourceRequest._fields, "licenses", "prefer", "time_min_min", "buffer_bytes")
_OTHER_FIELDS = attrgetter("qos_choices", "reservation", "mcs_label", "batch_features", "warn_flags", "warn_time_s")
_LIMIT_FIELDS = attrgetter("user_id", "user_name", "account", "qos", "partitions", "limit_overrides")
_MARSHAL_VERSION = 2
"""This `marshal` format encodes equal values identically, regardless of object identity."""


class EquivalenceKeys(msgspec.Struct, frozen=True, gc=False):
    """Three keys by which the scheduler groups job specs.

    `request` is equal for the same resource request, `limit_key` for jobs under the same limits, and `group` for jobs
    that differ in nothing that decides whether they can start.
    """

    request: bytes
    limit_key: bytes
    group: bytes
    """NO_GROUP if the job must be evaluated individually."""


class EquivalenceKeyCache(dict[JobSpec, EquivalenceKeys]):
    """A dictionary that computes, on first lookup, the keys by which the scheduler groups equal jobs."""

    def __init__(self) -> None:
        """Start empty, with a table through which job specs with equal fields share their keys."""
        self._shared: dict[bytes, EquivalenceKeys] = {}

    def __missing__(self, spec: JobSpec) -> EquivalenceKeys:
        """Compute and store the keys that identify jobs with the same request or the same limits."""
        request = marshal.dumps(_REQUEST_FIELDS(spec), _MARSHAL_VERSION)
        limit_key = marshal.dumps(_LIMIT_FIELDS(spec), _MARSHAL_VERSION)
        if len(request) > MAX_UNCOUNTED_CHARS or _needs_individual_check(spec):
            keys = EquivalenceKeys(request, limit_key, NO_GROUP)
        else:
            directory_nodes = msgspec.structs.astuple(spec.directory_nodes) if spec.directory_nodes else None
            others = *_OTHER_FIELDS(spec), not spec.code, not spec.inputs, directory_nodes
            group = request + limit_key + marshal.dumps(others, _MARSHAL_VERSION)
            keys = self._shared.setdefault(group, EquivalenceKeys(request, limit_key, group))
        self[spec] = keys
        return keys


def _needs_individual_check(spec: JobSpec) -> bool:
    """Return whether a job's age, deadline or burst buffer decides whether it can start."""
    shrinks = spec.deadline_s and spec.has_implicit_time_limit  # The time limit shrinks as the deadline nears.
    return bool(shrinks or spec.req_switch or spec.buffer_bytes is not None or not spec.partitions)


_cache = EquivalenceKeyCache()


def get_key_cache(pending_count: int) -> EquivalenceKeyCache:
    """Return the process-wide cache of the keys by which the scheduler groups equivalent jobs.

    It is reset if it is too large for the number of pending jobs.
    """
    global _cache
    if len(_cache) > 2 * pending_count:
        _cache = EquivalenceKeyCache()
    return _cache
