"""Interning of values that jobs have in common, to save memory.

Users often submit thousands of jobs that differ only in a name or an argument. A new or updated job reuses an equal
`JobSpec`, equal `Script` strings, and the previous job's script record and times. `flurm.core.records.snapshot_jobs`
does the same for snapshots. Records are compared by value, so interning has no visible effect.
"""

import sys

from msgspec.structs import force_setattr

from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.text_budget import MAX_UNCOUNTED_CHARS, spec_text_size

MAX_CACHED_SPECS = 1024
"""The size of each of the two cache generations. Always-unique requests gain nothing from the cache."""

_new_specs: dict[JobSpec, JobSpec] = {}
_old_specs: dict[JobSpec, JobSpec] = {}
_last_job = Job(0, JobSpec())
INTERNED_FIELDS = ("name", "digest", "environment_digest", "work_dir", "std_in", "std_out", "std_err")


def intern_job(job: Job) -> Job:
    """Replace a job's values with equal shared objects, in place, and return the job.

    The job record must not have been published yet.
    """
    global _last_job
    last, script = _last_job, job.script
    force_setattr(job, "spec", intern_spec(job.spec))
    if job.submit_s == last.submit_s:
        force_setattr(job, "submit_s", last.submit_s)
    if job.eligible_s == last.eligible_s:
        force_setattr(job, "eligible_s", last.eligible_s)
    if script.digest is not None and script == last.script:
        force_setattr(job, "script", last.script)
    else:
        for name in INTERNED_FIELDS:
            if text := getattr(script, name):
                force_setattr(script, name, sys.intern(text))
    _last_job = job
    return job


def intern_spec(spec: JobSpec) -> JobSpec:
    """Return a cached spec equal to this one, or the spec itself."""
    global _new_specs, _old_specs
    cached = _new_specs.get(spec)
    if cached is None:
        # Cache entries outlive their jobs, so large specs would escape the text budget.
        if spec_text_size(spec) > MAX_UNCOUNTED_CHARS:
            return spec
        if len(_new_specs) >= MAX_CACHED_SPECS:
            _new_specs, _old_specs = {}, _new_specs
        cached = _new_specs[spec] = _old_specs.get(spec, spec)
    return cached
