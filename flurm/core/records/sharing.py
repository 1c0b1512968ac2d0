"""What jobs have in common is kept once.

Users submit in loops: thousands of jobs that ask for the same, differ in a name or an argument, and repeat the rest.
So a job that is taken or changed gets the `JobSpec` of an earlier one where it is the same, those texts of its `Script`
that others have too, and the whole script and the times of the job before it; `stored_jobs` does as much for those of a
snapshot. Nothing else can tell: records are compared by value.

What is remembered outlives its jobs, so but for the last job nothing with long texts is: nobody could count those.
"""

from sys import intern

from msgspec.structs import force_setattr

from flurm.core.records.bulk import SMALL, size_of_spec
from flurm.core.records.jobs import Job, JobSpec

MOST = 1024
"""Specs that are remembered, and as many from before: who asks for something new each time shares nothing."""

_newer: dict[JobSpec, JobSpec] = {}
_older: dict[JobSpec, JobSpec] = {}
_last = Job(0, JobSpec())
TEXTS = ("name", "digest", "environment_digest", "work_dir", "std_in", "std_out", "std_err")


def keep_once(job: Job) -> Job:
    """The same job, which nobody else has seen yet, with what others have in common with it."""
    global _last
    last, script = _last, job.script
    force_setattr(job, "spec", shared(job.spec))
    if job.submit_s == last.submit_s:
        force_setattr(job, "submit_s", last.submit_s)
    if job.eligible_s == last.eligible_s:
        force_setattr(job, "eligible_s", last.eligible_s)
    if script.digest is not None and script == last.script:
        force_setattr(job, "script", last.script)
    else:
        for name in TEXTS:
            if text := getattr(script, name):
                force_setattr(script, name, intern(text))
    _last = job
    return job


def shared(spec: JobSpec) -> JobSpec:
    """An equal one that others have already, or this one."""
    global _newer, _older
    known = _newer.get(spec)
    if known is None:
        if size_of_spec(spec) > SMALL:
            return spec
        if len(_newer) >= MOST:
            _newer, _older = {}, _newer
        known = _newer[spec] = _older.get(spec, spec)
    return known
