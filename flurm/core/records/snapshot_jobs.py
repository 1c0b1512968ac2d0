"""Decoding of the jobs in a snapshot, where each job is stored with its full request.

Thousands of jobs have byte-identical specs and scripts, so these are read as raw bytes and decoded only once. This
halves the load time and avoids allocating duplicates that interning would discard.
"""

from collections import deque
from collections.abc import Sequence
from itertools import repeat, starmap
from operator import attrgetter
from typing import Any

import msgspec
from msgspec.structs import astuple, force_setattr

from flurm.core.records import encoding, interning
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.records.record import stored_names

_MAX_CACHE_SIZE = 16_384
"""The size limit of each cache: specs, scripts and other values."""
_INTERNED_JOB_FIELDS = ("partition", "hold", "scheduled_by", "node_names", "submit_s", "eligible_s")
_FIELDS: dict[str, Any] = {
    field.name: (field.name, field.type) if field.required else (field.name, field.type, field.default)
    for field in msgspec.structs.fields(Job)
} | {"spec": ("spec", msgspec.Raw), "script": ("script", msgspec.Raw, msgspec.Raw())}
_RawJob = msgspec.defstruct("Job", _FIELDS.values(), rename=stored_names(Job), forbid_unknown_fields=True, gc=False)
"""A job whose request and script are still bytes."""

_NO_SCRIPT = Job(0, JobSpec()).script
_row_decoder: msgspec.msgpack.Decoder[Any] = encoding.make_decoder(list[tuple[int, _RawJob]])  # type: ignore[valid-type]
_spec_decoder: msgspec.msgpack.Decoder[JobSpec] = encoding.make_decoder(JobSpec)
_script_decoder: msgspec.msgpack.Decoder[Script] = encoding.make_decoder(Script)


class JobReader:
    """Decoder for the job chunks of one snapshot, which shares equal values between jobs."""

    def __init__(self) -> None:
        """Create the empty caches through which the jobs of one snapshot share equal values."""
        self._specs: dict[bytes, JobSpec] = {}
        self._scripts: dict[bytes, Script] = {}
        self._values: dict[object, object] = {}

    def read(self, rows: bytes | msgspec.Raw) -> list[Job]:
        """Decode one snapshot section of jobs. Raises msgspec.DecodeError or msgspec.ValidationError."""
        specs, scripts, new_scripts = self._specs, self._scripts, []
        stored = [job for _, job in _row_decoder.decode(rows)]
        for job in stored:
            raw_spec, raw_script = bytes(job.spec), bytes(job.script)
            if raw_spec not in specs:
                specs[raw_spec] = interning.intern_spec(_spec_decoder.decode(raw_spec))
            if raw_script not in scripts:
                scripts[raw_script] = _script_decoder.decode(raw_script) if raw_script else _NO_SCRIPT
                new_scripts.append(scripts[raw_script])
            job.spec, job.script = specs[raw_spec], scripts[raw_script]
        self._intern_fields(new_scripts, interning.INTERNED_FIELDS)
        self._intern_fields(stored, _INTERNED_JOB_FIELDS)
        for table in (specs, scripts, self._values):
            if len(table) > _MAX_CACHE_SIZE:
                table.clear()
        return list(starmap(Job, map(astuple, stored)))

    def _intern_fields(self, records: Sequence[msgspec.Struct], names: Sequence[str]) -> None:
        """Replace the named fields of the records with equal values that were read earlier."""
        # Process one field at a time so that the inner loops run in C.
        for name in names:
            values = list(map(attrgetter(name), records))
            if any(values):
                deque(map(force_setattr, records, repeat(name), map(self._values.setdefault, values, values)), 0)
