"""Room for long texts: what users write of their jobs is kept in memory and in every snapshot.

A job may have megabytes of arguments, as a command line may. But thousands of such jobs would take all memory of a
controller, and then of the next one. So large ones are counted, and have a bound together.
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

SMALL = 16 * 1024
"""Characters of all texts of a job; one with no more is not counted."""
MOST = 1 << 30
"""Characters of all large jobs together."""


Texts = Callable[[Record], tuple[Any, ...]]


def _getters(kind: type[Record]) -> tuple[Texts, Texts]:
    """What gives the texts of a record, and its lists of texts."""
    named = {field.name: repr(field.type) for field in msgspec.structs.fields(kind) if "str" in repr(field.type)}
    lists = [name for name, written in named.items() if "tuple" in written]
    texts = attrgetter(*(name for name in named if name not in lists))
    return texts, lambda record: tuple([getattr(record, name) for name in lists])


_OF_SPEC, _OF_SCRIPT = _getters(JobSpec), _getters(Script)


def size_of(spec: JobSpec, script: Script) -> int:
    """The characters of all texts."""
    return size_of_spec(spec) + _size(script, *_OF_SCRIPT)


def size_of_spec(spec: JobSpec) -> int:
    """The characters of those texts that jobs may share."""
    return _size(spec, *_OF_SPEC)


def _size(record: Record, texts: Texts, lists: Texts) -> int:
    return sum(map(len, filter(None, chain(texts(record), *lists(record)))))


def counted(job: Job) -> int | None:
    """What `Cluster.bulky` says of a job; None where it is small."""
    size = size_of(job.spec, job.script)
    return size if size > SMALL else None


def has_room(cluster: Cluster, size: int, uid: int | None) -> bool:
    """Return whether `size` more characters fit into the pool. Without a `uid`, the pool's reserve is not used."""
    if size <= SMALL or sum(cluster.bulky.values()) + size <= MOST:
        return True
    return pools.admits_job(cluster, MOST, cluster.bulky, uid, size)
