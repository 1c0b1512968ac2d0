"""Cluster-wide budget for the user-supplied strings of jobs, which stay in memory and in snapshots.

A job may have megabytes of arguments, like any command line. Thousands of such jobs would exhaust the memory of one
controller after another, so large jobs count against a shared limit.
"""

from collections.abc import Callable
from itertools import chain
from operator import attrgetter
from typing import Any

import msgspec

from flurm.core import pools
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.records.record import Record

MAX_UNCOUNTED_CHARS = 16 * 1024
"""A job whose strings total at most this many characters does not count against the budget."""
MAX_TOTAL_CHARS = 1 << 30
"""The budget for all large jobs together."""


FieldGetter = Callable[[Record], tuple[Any, ...]]


def _string_getters(record_type: type[Record]) -> tuple[FieldGetter, FieldGetter]:
    """Return getters for a record type's string fields and for its tuple-of-string fields."""
    field_types = {
        field.name: repr(field.type) for field in msgspec.structs.fields(record_type) if "str" in repr(field.type)
    }
    tuple_fields = [name for name, type_repr in field_types.items() if "tuple" in type_repr]
    get_strings = attrgetter(*(name for name in field_types if name not in tuple_fields))
    if len(tuple_fields) > 1:
        return get_strings, attrgetter(*tuple_fields)
    return get_strings, lambda record: tuple([getattr(record, name) for name in tuple_fields])


_SPEC_GETTERS, _SCRIPT_GETTERS = _string_getters(JobSpec), _string_getters(Script)


_MAX_CACHED_SIZES = 1024
_spec_sizes: dict[JobSpec, int] = {}
"""The sizes of recent small specs, each of which is needed several times for each of its jobs."""


def job_text_size(spec: JobSpec, script: Script) -> int:
    """Return the total length of all strings in a job's spec and script record."""
    return spec_text_size(spec) + _text_size(script, *_SCRIPT_GETTERS)


def spec_text_size(spec: JobSpec) -> int:
    """Return the total length of the strings in a spec, which jobs may share."""
    if (known := _spec_sizes.get(spec)) is not None:
        return known
    if (size := _text_size(spec, *_SPEC_GETTERS)) <= MAX_UNCOUNTED_CHARS:
        if len(_spec_sizes) >= _MAX_CACHED_SIZES:
            _spec_sizes.clear()
        _spec_sizes[spec] = size
    return size


def _text_size(record: Record, get_strings: FieldGetter, get_tuples: FieldGetter) -> int:
    """Return the total length of the strings, single and in tuples, that the getters find in a record."""
    return sum(map(len, filter(None, chain(get_strings(record), *get_tuples(record)))))


def budgeted_text_size(job: Job) -> int | None:
    """Return the total length of a job's strings, or None if too small for the cluster-wide cap.

    The result is the job's entry in `Cluster.text_sizes`.
    """
    size = job_text_size(job.spec, job.script)
    return size if size > MAX_UNCOUNTED_CHARS else None


def fits_text_budget(cluster: Cluster, size: int, uid: int | None) -> bool:
    """Return whether a job with `size` characters of strings fits the cluster-wide cap on job text.

    With a `uid`, the extra reserve for users who hold little may be used too.
    """
    if size <= MAX_UNCOUNTED_CHARS or sum(cluster.text_sizes.values()) + size <= MAX_TOTAL_CHARS:
        return True
    return pools.admits_job(cluster, MAX_TOTAL_CHARS, cluster.text_sizes, uid, size)
