"""Reading the jobs of a snapshot, in which each has all of its request written out.

Thousands ask for the same, in the same bytes. So requests and scripts are first taken as bytes, and decoded only where
they are new: that is half the time, and the memory is never taken that `flurm.core.records.sharing` would give back.
"""

from collections import deque
from collections.abc import Sequence
from itertools import repeat, starmap
from operator import attrgetter
from typing import Any

import msgspec
from msgspec.structs import astuple, force_setattr

from flurm.core.records import encoding, sharing
from flurm.core.records.jobs import Job, JobSpec, Script

__all__ = ["JobReader"]

_MOST = 16_384
"""Requests, scripts and other values that are remembered, of each."""
_COMMON = ("partition", "hold", "scheduled_by", "node_names", "submit_s", "eligible_s")
_FIELDS: dict[str, Any] = {
    each.name: (each.name, each.type) if each.required else (each.name, each.type, each.default)
    for each in msgspec.structs.fields(Job)
} | {"spec": ("spec", msgspec.Raw), "script": ("script", msgspec.Raw, msgspec.Raw())}
_Stored = msgspec.defstruct("Job", _FIELDS.values(), forbid_unknown_fields=True, gc=False)
"""A job whose request and script are still bytes."""

_NO_SCRIPT = Job(0, JobSpec()).script
_rows: msgspec.msgpack.Decoder[Any] = encoding.decoder(list[tuple[int, _Stored]])  # type: ignore[valid-type]
_specs: msgspec.msgpack.Decoder[JobSpec] = encoding.decoder(JobSpec)
_scripts: msgspec.msgpack.Decoder[Script] = encoding.decoder(Script)


class JobReader:
    """For the parts of one snapshot."""

    def __init__(self) -> None:
        self._specs: dict[bytes, JobSpec] = {}
        self._scripts: dict[bytes, Script] = {}
        self._values: dict[object, object] = {}

    def read(self, rows: bytes | msgspec.Raw) -> list[Job]:
        """The jobs of a part. Raises msgspec.DecodeError, ValidationError."""
        specs, scripts, new = self._specs, self._scripts, []
        stored = [job for _, job in _rows.decode(rows)]
        for job in stored:
            asked, own = bytes(job.spec), bytes(job.script)
            if asked not in specs:
                specs[asked] = sharing.shared(_specs.decode(asked))
            if own not in scripts:
                scripts[own] = _scripts.decode(own) if own else _NO_SCRIPT
                new.append(scripts[own])
            job.spec, job.script = specs[asked], scripts[own]
        self._share(new, sharing.TEXTS)
        self._share(stored, _COMMON)
        for table in (specs, scripts, self._values):
            if len(table) > _MOST:
                table.clear()
        return list(starmap(Job, map(astuple, stored)))

    def _share(self, records: Sequence[msgspec.Struct], names: Sequence[str]) -> None:
        """Give these fields values that were read before, where there are equal ones; a field at a time, so that the
        loops run in C."""
        for name in names:
            values = list(map(attrgetter(name), records))
            if any(values):
                deque(map(force_setattr, records, repeat(name), map(self._values.setdefault, values, values)), 0)
